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
    /// The finished transfers. Both sums decay, so that recent transfers count most.
    finished: RateSample,
    /// The transfers that were abandoned since a transfer last finished.
    abandoned: RateSample,
}

/// The size of some transfers, and the time for which they kept the link busy.
#[derive(Clone, Copy, Debug, Default)]
struct RateSample {
    bytes: u64,
    time: Span,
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
        let Span(old_micros) = self.finished.time;
        // The old sums decay in proportion to the new busy time, by at most a quarter. For example,
        // adding 10 s to a recorded 100 s shrinks both sums by a tenth. Transfers that end together
        // cause only one decay, because the first of them gets all the new busy time.
        let decay = |sum: u64| sum - scale(sum, new_busy_micros, old_micros).min(sum / 4);
        self.finished = RateSample {
            bytes: decay(self.finished.bytes).saturating_add(bytes),
            time: Span(decay(old_micros)) + self.busy_time(now),
        };
        self.pending_bytes = self.pending_bytes.saturating_sub(bytes);
        (self.busy_since, self.abandoned) = (now, RateSample::default());
    }

    pub fn abandon(&mut self, now: Time, bytes: u64) {
        self.abandoned.bytes = self.abandoned.bytes.saturating_add(bytes);
        // The link becomes idle, so save the length of this busy period.
        if bytes >= self.pending_bytes {
            self.abandoned.time += self.busy_time(now);
        }
        self.pending_bytes = self.pending_bytes.saturating_sub(bytes);
    }

    /// Discards the measurements. Called after an outage, which would distort them.
    pub fn restart(&mut self, now: Time) {
        *self =
            LinkRate { pending_bytes: self.pending_bytes, busy_since: now, ..LinkRate::default() };
    }

    /// Whether there is no basis for predicting a transfer of `bytes`: the link has carried too
    /// little data, and has no pending or abandoned transfer.
    pub fn is_untried_for(&self, bytes: u64) -> bool {
        !self.is_measured_for(bytes) && self.pending_bytes == 0 && self.abandoned.bytes == 0
    }

    /// Whether the link has carried enough data to predict a transfer of `bytes`. Transfers that
    /// are much smaller (1/64 or less) show only the latency, not the bandwidth.
    pub fn is_measured_for(&self, bytes: u64) -> bool {
        self.finished.bytes > bytes / 64
    }

    /// Returns the time that the link needs for `bytes`, in files of about `file_bytes`.
    pub fn time_for(&self, now: Time, bytes: u64, file_bytes: u64) -> Span {
        if bytes == 0 {
            return Span::ZERO;
        }
        let unfinished_time = self.abandoned.time + self.busy_time(now);
        let unfinished_bytes =
            self.abandoned.bytes.saturating_add(self.pending_bytes).max(file_bytes);
        // If 1 GB is still not delivered after 10 s, the link is no faster than 0.1 GB/s, whatever
        // was measured earlier.
        let time_min = Span(scale(unfinished_time.0, bytes, unfinished_bytes));
        self.time_at_measured_rate(bytes, file_bytes).max(time_min).min(TIME_MAX)
    }

    /// Estimates the time until all pending transfers have ended, with a 25 % margin. If the
    /// transfers are already late, assumes that they need as much time again as they have taken so
    /// far.
    pub fn remaining(&self, now: Time, file_bytes: u64) -> Span {
        let expected = self.time_at_measured_rate(self.pending_bytes, file_bytes).min(TIME_MAX);
        let allowed = expected + Span(expected.0 / 4);
        let spent = self.busy_time(now);
        if spent < allowed { allowed - spent } else { spent }
    }

    fn time_at_measured_rate(&self, bytes: u64, file_bytes: u64) -> Span {
        let sample = if self.is_measured_for(file_bytes) { self.finished } else { DEFAULT_RATE };
        Span(scale(sample.time.0, bytes, sample.bytes))
    }

    fn busy_time(&self, now: Time) -> Span {
        if self.pending_bytes > 0 { now.since(self.busy_since) } else { Span::ZERO }
    }
}

/// Returns `value * numerator / denominator` without overflow.
pub(in crate::scheduler) fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

/// The rate that is assumed until a link is measured: 1 Gbit/s.
const DEFAULT_RATE: RateSample = RateSample { bytes: 125_000_000, time: Span::secs(1) };
/// Limits estimates to a year, so that their sums cannot overflow.
const TIME_MAX: Span = Span::secs(365 * 86_400);
