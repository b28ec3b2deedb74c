//! Estimates the bandwidth of one direction of a site's link, from the times at which transfers
//! begin and end.

use muster_proto::{Span, Time};

/// A bandwidth estimate: the bytes of finished transfers, divided by the time during which the link
/// was busy. A transfer that has not finished yet puts an upper bound on the bandwidth.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::scheduler) struct LinkRate {
    /// The bytes of the transfers that are under way.
    pub pending_bytes: u64,
    /// The later of the time at which the link became busy, and the end of the last transfer.
    busy_since: Time,
    /// `(bytes, busy time)` of the finished transfers. Both sums decay, so that recent transfers
    /// count most.
    finished: (u64, Span),
    /// `(bytes, busy time)` of the transfers that were abandoned since a transfer last finished.
    abandoned: (u64, Span),
}

impl LinkRate {
    pub fn begin(&mut self, now: Time, bytes: u64) {
        if self.pending_bytes == 0 {
            self.busy_since = now;
        }
        self.pending_bytes = self.pending_bytes.saturating_add(bytes);
    }

    pub fn finish(&mut self, now: Time, bytes: u64) {
        let new_busy_micros = self.busy_time(now).0;
        let (old_bytes, Span(old_micros)) = self.finished;
        // The old sums decay in proportion to the new busy time, by at most a quarter. For example,
        // adding 10 s to a recorded 100 s shrinks both sums by a tenth. Transfers that end together
        // cause only one decay, because the first of them gets all the new busy time.
        let decay = |sum: u64| sum - scale(sum, new_busy_micros, old_micros).min(sum / 4);
        self.finished = (
            decay(old_bytes).saturating_add(bytes),
            Span(decay(old_micros)) + self.busy_time(now),
        );
        self.pending_bytes = self.pending_bytes.saturating_sub(bytes);
        (self.busy_since, self.abandoned) = (now, Default::default());
    }

    pub fn abandon(&mut self, now: Time, bytes: u64) {
        self.abandoned.0 = self.abandoned.0.saturating_add(bytes);
        // The link becomes idle, so save the length of this busy period.
        if bytes >= self.pending_bytes {
            self.abandoned.1 += self.busy_time(now);
        }
        self.pending_bytes = self.pending_bytes.saturating_sub(bytes);
    }

    /// Discards the measurements. Called after an outage, which would distort them.
    pub fn restart(&mut self, now: Time) {
        *self = LinkRate {
            pending_bytes: self.pending_bytes,
            busy_since: now,
            ..LinkRate::default()
        };
    }

    /// Whether there is no basis for predicting a transfer of `bytes`: the link has carried too
    /// little data, and has no pending or abandoned transfer.
    pub fn is_untried_for(&self, bytes: u64) -> bool {
        !self.is_measured_for(bytes) && self.pending_bytes == 0 && self.abandoned.0 == 0
    }

    /// Whether the link has carried enough data to predict a transfer of `bytes`. Transfers that
    /// are much smaller (1/64 or less) show only the latency, not the bandwidth.
    pub fn is_measured_for(&self, bytes: u64) -> bool {
        self.finished.0 > bytes / 64
    }

    /// Returns the time that the link needs for `bytes`, in files of about `file_bytes`.
    pub fn time_for(&self, now: Time, bytes: u64, file_bytes: u64) -> Span {
        if bytes == 0 {
            return Span::ZERO;
        }
        let unfinished_time = self.abandoned.1 + self.busy_time(now);
        let unfinished_bytes = self
            .abandoned
            .0
            .saturating_add(self.pending_bytes)
            .max(file_bytes);
        // If 1 GB is still not delivered after 10 s, the link is no faster than 0.1 GB/s, whatever
        // was measured earlier.
        let time_min = Span(scale(unfinished_time.0, bytes, unfinished_bytes));
        self.time_at_measured_rate(bytes, file_bytes)
            .max(time_min)
            .min(TIME_MAX)
    }

    /// Estimates the time until all pending transfers have ended, with a 25 % margin. If the
    /// transfers are already late, assumes that they need as much time again as they have taken so
    /// far.
    pub fn remaining(&self, now: Time, file_bytes: u64) -> Span {
        let expected = self
            .time_at_measured_rate(self.pending_bytes, file_bytes)
            .min(TIME_MAX);
        let (allowed, spent) = (expected + Span(expected.0 / 4), self.busy_time(now));
        if spent < allowed {
            allowed - spent
        } else {
            spent
        }
    }

    fn time_at_measured_rate(&self, bytes: u64, file_bytes: u64) -> Span {
        let (sample_bytes, time) = if self.is_measured_for(file_bytes) {
            self.finished
        } else {
            DEFAULT_RATE
        };
        Span(scale(time.0, bytes, sample_bytes))
    }

    fn busy_time(&self, now: Time) -> Span {
        if self.pending_bytes > 0 {
            now.since(self.busy_since)
        } else {
            Span::ZERO
        }
    }
}

/// Returns `value * numerator / denominator` without overflow.
pub(in crate::scheduler) fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

/// The rate that is assumed until a link is measured: 1 Gbit/s.
const DEFAULT_RATE: (u64, Span) = (125_000_000, Span::secs(1));
/// Limits estimates to a year, so that their sums cannot overflow.
const TIME_MAX: Span = Span::secs(365 * 86_400);
