//! Delays messages briefly, so that several can be sent in one frame.

use muster_proto::limits::{LINGER, LINGER_BATCH_MIN, LINGER_MAX};
use muster_proto::machine::Deadline;
use muster_proto::{Span, Time};

/// A batching timer. It waits for [`LINGER`], or for [`LINGER_MAX`] if at least
/// [`LINGER_BATCH_MIN`] messages have accumulated by then. A high rate extends the wait because
/// that is when batching saves the most frames.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Linger {
    delay: Option<Delay>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Delay {
    /// The time at which the first message came.
    since: Time,
    until: Time,
}

impl Linger {
    /// Returns whether a batch of `message_count` messages has waited long enough. The first call starts
    /// the timer.
    pub fn is_over(&mut self, now: Time, message_count: usize) -> bool {
        self.is_over_after(now, message_count, Span::ZERO)
    }

    /// Like [`Linger::is_over`], but waits at least for `min_delay`, which may change between calls.
    pub fn is_over_after(&mut self, now: Time, message_count: usize, min_delay: Span) -> bool {
        let delay = self.delay.get_or_insert(Delay { since: now, until: now + LINGER });
        let is_high_rate = now >= delay.since + LINGER && message_count >= LINGER_BATCH_MIN;
        delay.until = delay.since + min_delay.max(if is_high_rate { LINGER_MAX } else { LINGER });
        now >= delay.until
    }

    /// Resets the delay, because the batch was sent or is empty.
    pub fn end(&mut self) {
        self.delay = None;
    }

    /// Returns when to call [`Linger::is_over`] again.
    pub fn deadline(&self) -> Option<Deadline> {
        self.delay.map(|delay| Deadline { at: delay.until, why: LINGER_DEADLINE })
    }
}

/// The label of the deadline at which a batch is sent.
pub const LINGER_DEADLINE: &str = "a batch of messages is due";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_batches_linger_longer_than_small_batches() {
        let start = Time(1_000);
        let mut small_batch = Linger::default();
        assert!(!small_batch.is_over(start, 1));
        assert_eq!(small_batch.deadline().map(|deadline| deadline.at), Some(start + LINGER));
        assert!(small_batch.is_over(start + LINGER, LINGER_BATCH_MIN - 1));

        let mut large_batch = Linger::default();
        assert!(!large_batch.is_over(start, 1));
        assert!(!large_batch.is_over(start + LINGER, LINGER_BATCH_MIN));
        assert_eq!(large_batch.deadline().map(|deadline| deadline.at), Some(start + LINGER_MAX));
        assert!(large_batch.is_over(start + LINGER_MAX, LINGER_BATCH_MIN));
        large_batch.end();
        assert_eq!(large_batch.deadline(), None);
    }
}
