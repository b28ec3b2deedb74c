//! The load of a project over time, in a bounded number of samples.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::phase::PhaseCounts;

/// A project's load during one time span.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadSample {
    /// The end of the span, in milliseconds since 1970.
    pub at_ms: u64,
    /// The length of the span.
    pub span_ms: u64,
    /// The number of tasks in each phase at the end of the span.
    pub phases: PhaseCounts,
    /// The total run time of tasks within the span, by site.
    pub run_ms: BTreeMap<String, u64>,
}

impl LoadSample {
    /// Returns the beginning of the span.
    pub fn begin_ms(&self) -> u64 {
        self.at_ms.saturating_sub(self.span_ms)
    }

    /// Adds `ms` to a site's run time.
    pub fn add_run_time(&mut self, site: &str, ms: u64) {
        if ms > 0 {
            let sum = self.run_ms.entry(site.to_owned()).or_default();
            *sum = sum.saturating_add(ms);
        }
    }

    /// Merges all but the busiest sites into `OTHER_SITES`.
    pub fn limit_sites(&mut self) {
        if self.run_ms.len() > SITES_MAX {
            let mut sites = Vec::from_iter(std::mem::take(&mut self.run_ms));
            sites.sort_by_key(|(_, ms)| Reverse(*ms));
            for (rank, (site, ms)) in sites.iter().enumerate() {
                self.add_run_time(if rank < SITES_MAX - 1 { site } else { OTHER_SITES }, *ms);
            }
        }
    }

    /// Extends the span to the end of the next sample. No run time is lost.
    fn merge(&mut self, next: &LoadSample) {
        self.span_ms = next.at_ms.saturating_sub(self.begin_ms());
        (self.at_ms, self.phases) = (next.at_ms, next.phases);
        for (site, ms) in &next.run_ms {
            self.add_run_time(site, *ms);
        }
        self.limit_sites();
    }
}

/// Load samples in time order. Older samples are merged into longer intervals.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadHistory {
    samples: Vec<LoadSample>,
}

impl LoadHistory {
    /// Returns the samples, the oldest first.
    pub fn samples(&self) -> &[LoadSample] {
        &self.samples
    }

    /// Adds a sample. If the clock was set back, the sample is placed just after the previous
    /// sample.
    pub fn add(&mut self, mut sample: LoadSample) {
        if let Some(last) = self.samples.last() {
            sample.at_ms = sample.at_ms.max(last.at_ms.saturating_add(1));
            sample.span_ms = sample.span_ms.min(sample.at_ms - last.at_ms);
        }
        sample.limit_sites();
        self.samples.push(sample);
        if self.samples.len() > SAMPLES_MAX {
            self.downsample();
        }
    }

    /// Merges adjacent samples until a quarter of the capacity is free.
    fn downsample(&mut self) {
        let begin_ms = self.samples.first().map_or(0, LoadSample::begin_ms);
        let end_ms = self.samples.last().map_or(0, |last| last.at_ms);
        let mut age_divisor = AGE_DIVISOR;
        while self.samples.len() > SAMPLES_MAX / 4 * 3 {
            // In the first pass, a merged sample may span at most:
            // - 1/400 of the whole history, so that a chart of the history stays detailed;
            // - 1/100 of the sample's age, for example one minute if it is 100 minutes old.
            // Each further pass doubles both limits, until a divisor of 0 removes them.
            let longest_ms = (end_ms - begin_ms) / (4 * age_divisor).max(1);
            self.samples.dedup_by(|next, previous| {
                let span_max_ms = longest_ms.min((end_ms - next.at_ms) / age_divisor.max(1));
                let can_merge = age_divisor == 0 || next.at_ms - previous.begin_ms() <= span_max_ms;
                if can_merge {
                    previous.merge(next);
                }
                can_merge
            });
            age_divisor /= 2;
        }
    }
}

/// The name under which sites beyond `SITES_MAX` are summed.
pub const OTHER_SITES: &str = "(others)";
/// The maximum number of separate sites in one sample.
pub const SITES_MAX: usize = 16;
/// Maximum number of samples in a history: enough for a month at the resolution that `AGE_DIVISOR` sets.
pub const SAMPLES_MAX: usize = 3_000;
/// A merged sample spans at most its age divided by this number.
const AGE_DIVISOR: u64 = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downsampling_preserves_total_run_time_and_recent_samples() {
        let mut history = LoadHistory::default();
        // `(at_ms, span_ms)` of 30 days of one-minute samples, then of 4 000 one-second samples.
        let minutes = (1..=43_200).map(|minute| (minute * 60_000, 60_000));
        let seconds = (1..=4_000).map(|second| (43_200 * 60_000 + second * 1_000, 1_000));
        let mut run_ms = 0;
        for (number, (at_ms, span_ms)) in minutes.chain(seconds).enumerate() {
            let mut sample = LoadSample { at_ms, span_ms, ..LoadSample::default() };
            // Three tasks run all the time. The 40 sites are more than `SITES_MAX`.
            sample.add_run_time(&format!("site{}", number % 40), 3 * span_ms);
            run_ms += 3 * span_ms;
            history.add(sample);
        }

        let samples = history.samples();
        assert!(samples.len() <= SAMPLES_MAX);
        assert_eq!(samples[0].begin_ms(), 0);
        let kept = samples.iter().flat_map(|sample| sample.run_ms.values());
        assert_eq!(kept.sum::<u64>(), run_ms);
        assert!(samples.iter().all(|sample| sample.run_ms.len() <= SITES_MAX));
        // No sample spans more than two hours, and the last 60 samples are not merged.
        assert!(samples.iter().all(|sample| sample.span_ms <= 2 * 3_600_000));
        assert!(samples.iter().rev().take(60).all(|sample| sample.span_ms == 1_000));
    }
}
