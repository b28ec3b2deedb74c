//! Effects that wait for the journal.
//!
//! Some effects are unsafe until a journal record is durable. If an acknowledgement were sent too
//! early, a crash could lose what was acknowledged. If a file were deleted too early, the journal
//! could still refer to the file after a crash.
//!
//! A state machine therefore tags such an effect with the record's log sequence number (`Lsn`). The
//! event loop queues the effect here until the journal is synced up to that record, both locally
//! and at the standby master, if there is one.

use std::collections::VecDeque;

use muster_proto::{Digest, LinkId, Lsn};

/// A queue of effects, ordered by the record that each waits for and then by arrival.
#[derive(Debug)]
pub(crate) struct PendingEffects<E> {
    waiting: VecDeque<(Lsn, E)>,
}

impl<E> Default for PendingEffects<E> {
    fn default() -> PendingEffects<E> {
        let waiting = VecDeque::new();
        PendingEffects { waiting }
    }
}

/// An effect that must not happen before a record is durable.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// Send an encoded frame.
    Frame {
        link: LinkId,
        /// Header and payload.
        bytes: Vec<u8>,
    },
    /// Delete a file from the store.
    Delete(Digest),
}

impl PendingEffects<Effect> {
    /// Cancels the pending deletion of files that are needed again. Takes linear time.
    pub(super) fn cancel_deletions(&mut self, is_wanted: impl Fn(&Digest) -> bool) {
        self.waiting.retain(|(_, effect)| !matches!(effect, Effect::Delete(old) if is_wanted(old)));
    }
}

impl<E> PendingEffects<E> {
    /// Queues `effect` until `lsn` is durable.
    ///
    /// Takes constant time if `lsn` never decreases, which is the usual case.
    pub(crate) fn push(&mut self, lsn: Lsn, effect: E) {
        let index = match self.waiting.back() {
            Some((last, _)) if *last > lsn => {
                // Insert after other effects that wait for the same record, to preserve their
                // order.
                self.waiting.partition_point(|(queued_lsn, _)| *queued_lsn <= lsn)
            }
            Some(_) | None => self.waiting.len(),
        };
        self.waiting.insert(index, (lsn, effect));
    }

    /// Returns whether an effect that waits for the record `lsn` may bypass the queue. The record
    /// must be durable, and no queued effect may wait for the same or an earlier record.
    pub(super) fn may_bypass_queue(&self, lsn: Lsn, durable: Lsn) -> bool {
        lsn <= durable && self.waiting.front().is_none_or(|(first, _)| lsn < *first)
    }

    /// Removes the next effect that may happen when the journal is durable up to `durable`.
    pub(crate) fn pop_durable(&mut self, durable: Lsn) -> Option<E> {
        let is_durable = self.waiting.front().is_some_and(|(first, _)| *first <= durable);
        let first = if is_durable { self.waiting.pop_front() } else { None };
        first.map(|(_, effect)| effect)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn effects_are_ordered_by_record_then_arrival() {
        let frame = |link: u32| Effect::Frame { link: LinkId(link), bytes: Vec::new() };
        let mut pending = PendingEffects::<Effect>::default();
        for (lsn, link) in [(3, 1), (5, 2), (3, 3), (4, 4), (5, 5)] {
            pending.push(Lsn(lsn), frame(link));
        }
        assert_eq!(
            pending.pop_durable(Lsn(2)),
            None,
            "no effect is released before its record is durable"
        );
        for link in [1, 3, 4] {
            assert_eq!(pending.pop_durable(Lsn(4)), Some(frame(link)));
        }
        assert_eq!(pending.pop_durable(Lsn(4)), None);
        assert!(!pending.is_empty());
        for link in [2, 5] {
            assert_eq!(pending.pop_durable(Lsn(5)), Some(frame(link)));
        }
        assert!(pending.is_empty());
    }

    /// A record can become durable while effects for it are still queued. New effects must then
    /// queue too. Otherwise, a frame that assigns a task could overtake an earlier frame with
    /// settings that the task needs.
    #[test]
    fn new_effect_does_not_overtake_queued_effects() {
        let mut pending = PendingEffects::<u8>::default();
        pending.push(Lsn(3), 1);

        // Records up to 4 are durable, but only record 2 precedes the queued effect's record 3.
        let may_bypass = [2, 3, 4].map(|lsn| pending.may_bypass_queue(Lsn(lsn), Lsn(4)));

        assert_eq!(may_bypass, [true, false, false]);
        assert_eq!(pending.pop_durable(Lsn(4)), Some(1));
        assert!(
            pending.may_bypass_queue(Lsn(4), Lsn(4)) && !pending.may_bypass_queue(Lsn(5), Lsn(4))
        );
    }

    #[test]
    fn refetching_a_file_cancels_its_deletion() {
        let delete = |n: u8| Effect::Delete(Digest([n; 32]));
        let mut pending = PendingEffects::<Effect>::default();
        for (lsn, n) in [(3, 1), (3, 2), (4, 1)] {
            pending.push(Lsn(lsn), delete(n));
        }
        pending.cancel_deletions(|digest| *digest == Digest([1; 32]));
        assert_eq!(pending.pop_durable(Lsn(4)), Some(delete(2)));
        assert!(pending.is_empty());
    }
}
