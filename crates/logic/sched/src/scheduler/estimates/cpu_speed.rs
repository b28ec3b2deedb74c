//! Decides whether a site's CPUs are slower than those at other sites.
//!
//! Run times are compared between sites. For example, a site is slow if its tasks take 8 s while
//! the same kind of task takes 1 s elsewhere. The scheduler may then *skip* the site, and keep
//! tasks queued for a faster site.
//!
//! The verdict can be wrong, because the site may just have got the long tasks. A skipped site
//! produces no new run times to correct it. The measured slowdown therefore expires after the site
//! has been skipped for a while.

use std::collections::BTreeSet;

use muster_proto::{Resources, Span, Time};

use super::log_mean::{DOUBLING, LogMean, log_of};

#[derive(Debug, Default)]
pub(in crate::scheduler) struct CpuSpeed {
    /// The log ratio of run times here to concurrent run times at another site.
    pub(super) run_time_ratio: LogMean,
    /// The logarithm of the factor by which the site is slower, or 0 if the difference is not
    /// statistically significant. `DOUBLING` stands for a factor of two.
    slowdown: i64,
    /// The total time for which the site has been skipped since its last measurement.
    skipped_for: Span,
    /// The moment up to which `skipped_for` is counted.
    skipped_until: Time,
    /// The number of queued tasks when the site was last skipped.
    queued_at_last_skip: u64,
    /// The cores and GPUs of each kind of worker that the site has had.
    worker_kinds: BTreeSet<(u32, u32)>,
}

impl CpuSpeed {
    /// Returns the slowdown to expect for one kind of task, of which `compared_runs` runs at this
    /// site were compared with other sites. Returns 0 until there is enough evidence: either two
    /// runs of that kind, or `GENERAL_SAMPLES_MIN` runs of any kind.
    pub(super) fn slowdown(&self, compared_runs: u8) -> i64 {
        if compared_runs > 1 || self.run_time_ratio.count >= GENERAL_SAMPLES_MIN {
            self.slowdown
        } else {
            0
        }
    }

    /// Compares a run time at this site with the `reference` run times at other sites.
    ///
    /// `own` has all runs of the same category at this site. They must support the verdict too,
    /// because the compared runs are not a fair sample: short runs often end before another site
    /// can serve as a reference.
    pub(super) fn add(&mut self, run_time: Span, own: LogMean, reference: LogMean) {
        self.run_time_ratio.add(log_of(run_time.0) - reference.mean);
        let ratio = self.run_time_ratio;
        let slowdown = ratio.mean.min(own.mean - reference.mean);
        let variance = ratio.variance.max(own.variance).max(reference.variance).max(0);
        let standard_error = (variance / ratio.count.min(reference.count)).isqrt();
        // The site must be slower by a third of a doubling (about 26%), plus three standard errors.
        let is_significant = ratio.count > 1 && slowdown > DOUBLING / 3 + 3 * standard_error;
        self.slowdown = if is_significant { slowdown } else { 0 };
        self.skipped_for = Span::ZERO;
    }

    /// Records that the site is skipped until `until`. `turnaround` is how long a task would take
    /// at the site.
    ///
    /// Once the site has been skipped for one to four turnarounds (more samples mean a longer
    /// wait), the measurements are reset so that the site is tried again. The reset waits for a new
    /// batch of tasks, because a slow task does most harm at the end of a batch.
    pub fn record_skip(&mut self, now: Time, until: Time, turnaround: Span, queued: u64) {
        let turnarounds_to_skip =
            (self.run_time_ratio.count as u64 / 2).clamp(1, SKIPPED_TURNAROUNDS_MAX);
        // Assume a new batch if the queue has doubled, or if the last skip ended more than a
        // turnaround ago.
        let is_new_batch =
            queued >= 2 * self.queued_at_last_skip.max(1) || now > self.skipped_until + turnaround;
        let has_expired = self.skipped_for.0 / turnarounds_to_skip > turnaround.0;
        if is_new_batch && has_expired && self.slowdown > 0 {
            self.reset_measurements();
        }
        self.skipped_for += until.since(now.max(self.skipped_until));
        self.skipped_until = until.max(self.skipped_until);
        self.queued_at_last_skip = queued;
    }

    /// Resets the measurements if the site has a new kind of worker.
    pub fn note_workers(&mut self, shapes: &[(Resources, u32)]) {
        for (shape, _) in shapes {
            if self.worker_kinds.insert((shape.cores_milli, shape.gpus)) {
                self.reset_measurements();
            }
        }
    }

    fn reset_measurements(&mut self) {
        (self.run_time_ratio, self.slowdown) = (LogMean::default(), 0);
    }
}

/// The number of runs after which a slowdown also applies to categories that the site has not run.
const GENERAL_SAMPLES_MIN: i64 = 4;
/// The maximum time for which a site is skipped, in turnarounds. Trying a slow site again wastes
/// one turnaround, so this value limits the waste to a fifth of the time.
const SKIPPED_TURNAROUNDS_MAX: u64 = 4;

#[cfg(test)]
mod tests {
    use super::*;

    /// A site with 2-core workers that twice took 8 s for a task that takes 1 s elsewhere.
    fn slow_site() -> CpuSpeed {
        let mut speed = CpuSpeed::default();
        let [mut own, mut reference] = [LogMean::default(); 2];
        speed.note_workers(&[(Resources::cores(2), 1)]);
        for _ in 0..2 {
            reference.add(log_of(Span::secs(1).0));
            own.add(log_of(Span::secs(8).0));
            speed.add(Span::secs(8), own, reference);
        }
        speed
    }

    #[test]
    fn slowdown_expires_at_the_next_batch_after_one_skipped_turnaround() {
        let mut speed = slow_site();
        // A category with no runs here is unaffected. With two runs, the slowdown is three
        // doublings, a factor of 8.
        assert_eq!((speed.slowdown(0), speed.slowdown(2)), (0, 3 * DOUBLING));
        let at = |second| Time(0) + Span::secs(second);
        // A batch of six tasks arrives every 6 s, so the queue lengths are 6, 5, ..., 1, 6, 5, ...
        // The first batch after the 8 s turnaround arrives at 12 s.
        let expiry = (0..60).find(|second| {
            speed.record_skip(at(*second), at(second + 1), Span::secs(8), 6 - second % 6);
            speed.slowdown(2) == 0
        });
        assert_eq!(expiry, Some(12));
    }

    #[test]
    fn only_a_new_kind_of_worker_resets_the_slowdown() {
        let mut speed = slow_site();
        for (cores, is_slow) in [(2, true), (16, false)] {
            speed.note_workers(&[(Resources::cores(cores), 5)]);
            assert_eq!(speed.slowdown(2) > 0, is_slow);
        }
    }
}
