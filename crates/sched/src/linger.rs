//! Delays messages briefly, so that several can be sent in one frame.

use muster_proto::limits::{LINGER, LINGER_BATCH_MIN, LINGER_MAX};
use muster_proto::machine::Deadline;
use muster_proto::{Span, Time};

/// The delay of a batch: [`LINGER`], or [`LINGER_MAX`] if at least [`LINGER_BATCH_MIN`] messages have gathered by then.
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
    /// Whether a batch of `gathered` messages has waited long enough. Begins the delay with the first call.
    pub fn is_over(&mut self, now: Time, gathered: usize) -> bool {
        self.is_over_after(now, gathered, Span::ZERO)
    }

    /// Like [`Linger::is_over`], but waits at least for `least`, which may change between calls.
    pub fn is_over_after(&mut self, now: Time, gathered: usize, least: Span) -> bool {
        let delay = self.delay.get_or_insert(Delay {
            since: now,
            until: now + LINGER,
        });
        let is_fast = now >= delay.since + LINGER && gathered >= LINGER_BATCH_MIN;
        delay.until = delay.since + least.max(if is_fast { LINGER_MAX } else { LINGER });
        now >= delay.until
    }

    /// Resets the delay, because the batch was sent or is empty.
    pub fn end(&mut self) {
        self.delay = None;
    }

    /// Returns when to call [`Linger::is_over`] again.
    pub fn deadline(&self) -> Option<Deadline> {
        self.delay.map(|delay| Deadline {
            at: delay.until,
            why: LINGER_DEADLINE,
        })
    }
}

/// The `why` text of the deadline at which a batch is sent.
pub const LINGER_DEADLINE: &str = "a batch of messages is due";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_batches_linger_longer_than_small_batches() {
        let begun = Time(1_000);
        let mut few = Linger::default();
        assert!(!few.is_over(begun, 1));
        assert_eq!(
            few.deadline().map(|deadline| deadline.at),
            Some(begun + LINGER)
        );
        assert!(few.is_over(begun + LINGER, LINGER_BATCH_MIN - 1));

        let mut many = Linger::default();
        assert!(!many.is_over(begun, 1));
        assert!(!many.is_over(begun + LINGER, LINGER_BATCH_MIN));
        assert_eq!(
            many.deadline().map(|deadline| deadline.at),
            Some(begun + LINGER_MAX)
        );
        assert!(many.is_over(begun + LINGER_MAX, LINGER_BATCH_MIN));
        many.end();
        assert_eq!(many.deadline(), None);
    }
}
