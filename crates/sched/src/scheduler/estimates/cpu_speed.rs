//! Decides whether a site's CPUs are slower than the CPUs of other sites.
//!
//! Long run times may also mean that the site happened to get the long tasks. A site that gets no
//! more tasks could never disprove that, so the verdict expires while it keeps the site idle.

use std::collections::BTreeSet;

use muster_proto::{Resources, Span, Time};

use super::log_mean::{DOUBLING, LogMean, log_of};

#[derive(Debug, Default)]
pub(in crate::scheduler) struct CpuSpeed {
    /// Run times here, relative to tasks that another site has run at the same time.
    pub(super) relative: LogMean,
    /// The logarithm of the factor by which the site is slower. It is 0 unless that is significant.
    slowdown: i64,
    /// How long the site has been passed over since its last comparison, and up to which time.
    held: (Span, Time),
    /// The number of queued tasks when the site was last passed over.
    queued: u64,
    /// The cores and GPUs of each kind of worker that the site has had.
    worker_kinds: BTreeSet<(u32, u32)>,
}

impl CpuSpeed {
    /// Returns the slowdown for a category that has had `compared_runs` runs compared at this site.
    pub(super) fn slowdown(&self, compared_runs: u8) -> i64 {
        if compared_runs > 1 || self.relative.count >= GENERAL_SAMPLES_MIN {
            self.slowdown
        } else {
            0
        }
    }

    /// Compares a run with the `reference` runs of a site whose relative run time is `other_mean`.
    pub(super) fn add(&mut self, wall: Span, reference: LogMean, other_mean: i64) {
        self.relative.add(log_of(wall.0) - reference.mean);
        let own = self.relative;
        // While the tasks get longer, all sites seem slower than the others.
        let slowdown = own.mean - other_mean.max(0);
        let standard_error =
            (own.variance.max(reference.variance).max(0) / own.count.min(reference.count)).isqrt();
        let is_significant = own.count > 1 && slowdown > DOUBLING / 3 + 3 * standard_error;
        self.slowdown = if is_significant { slowdown } else { 0 };
        self.held.0 = Span::ZERO;
    }

    /// Records that the site is skipped until `until`, for a task that would take `turnaround`.
    /// After one to four turnarounds, depending on the number of samples, the site is measured
    /// again. The measurement waits for the next batch, because a slow task costs most at the end
    /// of a batch.
    pub fn hold(&mut self, now: Time, until: Time, turnaround: Span, queued: u64) {
        let (total, counted_until) = self.held;
        self.held = (
            total + until.since(now.max(counted_until)),
            until.max(counted_until),
        );
        let turnarounds = (self.relative.count as u64 / 2).clamp(1, HELD_TURNAROUNDS_MAX);
        let is_new_batch = queued >= 2 * std::mem::replace(&mut self.queued, queued).max(1)
            || now > counted_until + turnaround;
        if is_new_batch && self.slowdown > 0 && total.0 / turnarounds > turnaround.0 {
            self.forget();
        }
    }

    /// Measures the site again if it has a new kind of worker.
    pub fn note_workers(&mut self, shapes: &[(Resources, u32)]) {
        for (shape, _) in shapes {
            if self.worker_kinds.insert((shape.cores_milli, shape.gpus)) {
                self.forget();
            }
        }
    }

    fn forget(&mut self) {
        (self.relative, self.slowdown) = (LogMean::default(), 0);
    }
}

/// The number of runs after which a slowdown also applies to categories that the site has not run.
const GENERAL_SAMPLES_MIN: i64 = 4;
/// Measuring a site again may cost one turnaround, so this limits that cost to a quarter of the time.
const HELD_TURNAROUNDS_MAX: u64 = 4;

#[cfg(test)]
mod tests {
    use super::*;

    fn slow_site() -> CpuSpeed {
        let (mut speed, mut reference) = (CpuSpeed::default(), LogMean::default());
        speed.note_workers(&[(Resources::cores(2), 1)]);
        for _ in 0..2 {
            reference.add(log_of(Span::secs(1).0));
            speed.add(Span::secs(8), reference, 0);
        }
        speed
    }

    #[test]
    fn a_verdict_from_two_runs_expires_with_the_first_batch_after_an_idle_turnaround() {
        let mut speed = slow_site();
        assert_eq!((speed.slowdown(0), speed.slowdown(2)), (0, 3 * DOUBLING));
        let at = |second| Time(0) + Span::secs(second);
        let expiry = (0..60).find(|second| {
            speed.hold(at(*second), at(second + 1), Span::secs(8), 6 - second % 6);
            speed.slowdown(2) == 0
        });
        assert_eq!(expiry, Some(12));
    }

    #[test]
    fn only_a_new_kind_of_worker_ends_a_verdict() {
        let mut speed = slow_site();
        for (cores, is_slow) in [(2, true), (16, false)] {
            speed.note_workers(&[(Resources::cores(cores), 5)]);
            assert_eq!(speed.slowdown(2) > 0, is_slow);
        }
    }
}
