//! The queue of future events, in order of time.
//!
//! Most events in a large simulation are either milliseconds away (packets, fsyncs and wake-ups) or
//! about an hour away (attempts finishing). In a single heap, the distant events would slow down
//! the near events, so only the current second is kept in a heap. The rest of the current minute
//! uses one unsorted bucket per second, and later events use one bucket per minute. Both
//! units are rounded to powers of two.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use muster_proto::Time;

/// A priority queue of events, ordered by time and then by insertion.
#[derive(Debug)]
pub struct EventQueue<E> {
    /// Events of the current second or before. Empty only if the whole queue is.
    current: BinaryHeap<Reverse<Entry<E>>>,
    current_second: u64,
    /// Later events of the current minute, by second.
    second_buckets: Buckets<E>,
    current_minute: u64,
    /// Events after the current minute, by minute.
    minute_buckets: Buckets<E>,
    scheduled_count: u64,
}

type Buckets<E> = BTreeMap<u64, Vec<Reverse<Entry<E>>>>;

/// A second here is 2^20 microseconds.
const BUCKET_SECOND_BITS: u32 = 20;
/// A minute here is 2^6 seconds.
const BUCKET_MINUTE_BITS: u32 = 6;

impl<E> EventQueue<E> {
    pub fn new() -> Self {
        Self {
            current: BinaryHeap::new(),
            current_second: 0,
            second_buckets: BTreeMap::new(),
            current_minute: 0,
            minute_buckets: BTreeMap::new(),
            scheduled_count: 0,
        }
    }

    pub fn schedule(&mut self, at: Time, event: E) {
        self.scheduled_count += 1;
        let entry = Reverse(Entry { due: (at, self.scheduled_count), event });
        let second = at.0 >> BUCKET_SECOND_BITS;
        let minute = second >> BUCKET_MINUTE_BITS;
        if self.current.is_empty() {
            (self.current_second, self.current_minute) = (second, minute);
        }
        if second <= self.current_second {
            self.current.push(entry);
        } else if minute <= self.current_minute {
            self.second_buckets.entry(second).or_default().push(entry);
        } else {
            self.minute_buckets.entry(minute).or_default().push(entry);
        }
    }

    /// Returns when the next event is due.
    pub fn next_at(&self) -> Option<Time> {
        self.current.peek().map(|Reverse(entry)| entry.due.0)
    }

    /// Removes the next event.
    pub fn pop(&mut self) -> Option<(Time, E)> {
        let Reverse(entry) = self.current.pop()?;
        if self.current.is_empty() {
            self.load_next_second();
        }
        Some((entry.due.0, entry.event))
    }

    /// Loads the next second that has events.
    fn load_next_second(&mut self) {
        if self.second_buckets.is_empty()
            && let Some((minute, bucket)) = self.minute_buckets.pop_first()
        {
            self.current_minute = minute;
            for entry in bucket {
                // Unwrap `Reverse`, and take the microseconds of the entry's time.
                let second = entry.0.due.0.0 >> BUCKET_SECOND_BITS;
                self.second_buckets.entry(second).or_default().push(entry);
            }
        }
        if let Some((second, bucket)) = self.second_buckets.pop_first() {
            self.current_second = second;
            self.current = BinaryHeap::from(bucket);
        }
    }
}

impl<E> Default for EventQueue<E> {
    fn default() -> Self {
        Self::new()
    }
}

#[derive(Debug)]
struct Entry<E> {
    /// The event's time, and its insertion number to break ties.
    due: (Time, u64),
    event: E,
}

impl<E> PartialEq for Entry<E> {
    fn eq(&self, other: &Self) -> bool {
        self.due == other.due
    }
}

impl<E> Eq for Entry<E> {}

impl<E> PartialOrd for Entry<E> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl<E> Ord for Entry<E> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.due.cmp(&other.due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_then_insertion() {
        let mut queue = EventQueue::new();
        for (at, name) in [(5, "late"), (1, "first"), (5, "later"), (1, "second")] {
            queue.schedule(Time(at), name);
        }
        assert_eq!(queue.next_at(), Some(Time(1)));
        let order: Vec<_> = std::iter::from_fn(|| queue.pop()).map(|(_, name)| name).collect();
        assert_eq!(order, ["first", "second", "late", "later"]);
    }

    #[test]
    fn no_near_or_distant_event_is_lost() {
        let mut rng = muster_proto::rng::Rng::new(5);
        let mut queue = EventQueue::new();
        let mut expected = Vec::new();
        let mut popped = Vec::new();
        let mut now = 0;
        for n in 0..5_000_u64 {
            let max_delay_us = *rng.pick(&[0, 300, 900_000, 40_000_000, 4_000_000_000]);
            let at = now + rng.below(max_delay_us + 1);
            queue.schedule(Time(at), n);
            expected.push((at, n));
            if rng.permille(600)
                && let Some((at, n)) = queue.pop()
            {
                now = at.0;
                popped.push((at.0, n));
            }
        }
        popped.extend(std::iter::from_fn(|| queue.pop()).map(|(at, n)| (at.0, n)));
        expected.sort_unstable();
        popped.sort_unstable_by_key(|(at, n)| (*at, *n));
        assert_eq!(popped, expected, "nothing is lost");
    }

    #[test]
    fn time_never_runs_backwards() {
        let mut rng = muster_proto::rng::Rng::new(6);
        let mut queue = EventQueue::new();
        queue.schedule(Time(0), 0_u64);
        let mut last = (Time(0), 0);
        for n in 1..20_000 {
            let Some((at, sequence)) = queue.pop() else {
                break;
            };
            assert!((at, sequence) >= last, "{at:?} comes after {last:?}");
            last = (at, sequence);
            for step in 0..rng.between(1, 2) {
                let max_delay_us = *rng.pick(&[0, 500, 2_000_000, 90_000_000]);
                queue.schedule(Time(at.0 + rng.below(max_delay_us + 1)), 2 * n + step);
            }
        }
    }
}
