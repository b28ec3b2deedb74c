//! A running project: its status over the last minutes, as pages and as metrics.

pub mod metrics;
pub mod pages;
pub mod replay;
pub mod tables;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use muster_proto::wire::StatusReply;

use crate::amounts::{number, seconds};

/// The latest status of a master, and counts of those before.
#[derive(Clone, Debug, Default)]
pub struct LiveProject {
    /// The project.
    pub name: String,
    /// The latest status.
    pub status: StatusReply,
    /// The counts, the oldest first.
    pub samples: VecDeque<Sample>,
    /// Why the master does not answer, if it does not.
    pub trouble: Option<String>,
}

/// The counts of a status.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Sample {
    /// Seconds since the first one.
    pub at_s: f64,
    /// Tasks that ended.
    pub ended: u64,
    /// Tasks that children hold, as far as they have slots.
    pub running: u64,
    /// Tasks that wait, at the master or below.
    pub waiting: u64,
    /// Slots of all children.
    pub slots: u64,
}

impl LiveProject {
    /// Adds a status that came at this time.
    pub fn add(&mut self, at_s: f64, status: StatusReply) {
        let slots = status.links.iter().filter(|link| link.is_below);
        let ahead = slots
            .clone()
            .map(|link| u64::from(link.leased.saturating_sub(link.slots)));
        let ahead = ahead.sum::<u64>().min(status.tasks.leased);
        self.samples.push_back(Sample {
            at_s,
            ended: status.tasks.accounted,
            running: status.tasks.leased - ahead,
            waiting: status.tasks.waiting + ahead,
            slots: slots.map(|link| u64::from(link.slots)).sum(),
        });
        if self.samples.len() > SAMPLES_MAX {
            // Twice the time, half as dense.
            let mut number = 0;
            self.samples.retain(|_| {
                number += 1;
                number % 2 == 1
            });
        }
        self.status = status;
        self.trouble = None;
    }

    /// The latest counts.
    pub fn latest(&self) -> Sample {
        self.samples.back().copied().unwrap_or_default()
    }

    /// The time from one request for the status to the next. A request makes every link send a packet, so large projects get fewer.
    pub fn status_interval(&self) -> Duration {
        let below = self.status.sites.iter().map(|site| site.below);
        let links = below.fold(self.status.links.len() as u64, u64::saturating_add);
        Duration::from_millis(
            links
                .saturating_mul(INTERVAL_PER_LINK_MS)
                .clamp(INTERVAL_MIN_MS, INTERVAL_MAX_MS),
        )
    }

    /// Tasks that end in a second, over the last minute.
    pub fn rate(&self) -> Option<f64> {
        let last = self.samples.back()?;
        let mut recent = self.samples.iter();
        let first = recent.find(|sample| last.at_s - sample.at_s <= RATE_S)?;
        let seconds = last.at_s - first.at_s;
        (seconds > 0.0).then(|| last.ended.saturating_sub(first.ended) as f64 / seconds)
    }

    /// Says the rate and the expected end.
    pub fn progress(&self) -> String {
        let rate = self.rate().map_or_else(|| "-".to_owned(), number);
        let end = self
            .expected_s()
            .map(|left| format!(", done in {}", seconds(left)));
        format!("{rate} tasks a second{}", end.unwrap_or_default())
    }

    /// Seconds until all tasks have ended, if they go on ending as in the last minute.
    pub fn expected_s(&self) -> Option<f64> {
        let left = self.status.tasks.waiting + self.status.tasks.leased;
        match self.rate()? {
            rate if left > 0 && rate > 0.0 => Some(left as f64 / rate),
            _no_end => None,
        }
    }
}

/// A silent peer is noticed by the third request, which is within two seconds.
const INTERVAL_MIN_MS: u64 = 400;
const INTERVAL_PER_LINK_MS: u64 = 2;
const INTERVAL_MAX_MS: u64 = 10_000;
/// Samples that are kept: as many as a figure can show.
const SAMPLES_MAX: usize = 600;
/// The time over which the rate is measured.
const RATE_S: f64 = 60.0;
