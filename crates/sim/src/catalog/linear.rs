//! A linearizability checker: searches for an order of the calls on one key, each between its call
//! and its return, in which a plain register gives the same results.
//!
//! Implements the search of Wing and Gong with Lowe's cache of visited states. A call without a
//! return may take effect at any time after it was made, or never.

use std::collections::HashSet;

/// The state of a key: value and version.
pub type RegisterState = Option<(u64, u64)>;

/// An operation on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Reads the key.
    Get,
    /// Sets a value, if the version is the expected one (0 for none).
    Put {
        value: u64,
        /// The expected version, or `None` for an unconditional write.
        expect: Option<u64>,
    },
    /// Removes the key, if the version is the expected one.
    Delete {
        /// The expected version, or `None` for an unconditional delete.
        expect: Option<u64>,
    },
}

/// The result of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallResult {
    /// The state that was read.
    Got(RegisterState),
    /// The new version.
    Done(u64),
    /// There was nothing to remove.
    Absent,
    /// The version was not the expected one.
    Mismatch(u64),
}

/// A call with its times and result.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub operation: Operation,
    /// The time of the call.
    pub begun: u64,
    /// The time of the return, and the result.
    pub ended: Option<(u64, CallResult)>,
}

/// Applies an operation to a plain register.
fn run(state: RegisterState, operation: Operation) -> (RegisterState, CallResult) {
    let version = state.map_or(0, |(_, version)| version);
    let is_met = |expect: Option<u64>| expect.is_none_or(|wanted| wanted == version);
    match operation {
        Operation::Get => (state, CallResult::Got(state)),
        Operation::Put { value, expect } if is_met(expect) => {
            (Some((value, version + 1)), CallResult::Done(version + 1))
        }
        Operation::Delete { expect } if is_met(expect) => match state {
            Some(_) => (None, CallResult::Done(0)),
            None => (None, CallResult::Absent),
        },
        Operation::Put { .. } | Operation::Delete { .. } => (state, CallResult::Mismatch(version)),
    }
}

/// Returns whether the history is that of a register that starts empty.
pub fn is_linearizable(calls: &[Call]) -> bool {
    // Calls and returns by time; a missing return comes last.
    let mut events: Vec<(u64, usize, bool)> = Vec::new();
    for (number, call) in calls.iter().enumerate() {
        events.push((call.begun, number, true));
        events.push((call.ended.map_or(u64::MAX, |(at, _)| at), number, false));
    }
    events.sort_by_key(|(at, number, begins)| (*at, !begins, *number));
    Search::new(calls, &events).run()
}

struct Search<'a> {
    calls: &'a [Call],
    events: Vec<(usize, bool)>,
    /// The events that are not ordered yet, as a linked list with its head at the end.
    next: Vec<usize>,
    previous: Vec<usize>,
    return_of: Vec<usize>,
    ordered: Vec<u64>,
    seen: HashSet<(Vec<u64>, RegisterState)>,
}

impl<'a> Search<'a> {
    fn new(calls: &'a [Call], events: &[(u64, usize, bool)]) -> Self {
        let count = events.len();
        let mut return_of = vec![0; calls.len()];
        for (place, (_, call, begins)) in events.iter().enumerate() {
            if !begins {
                return_of[*call] = place;
            }
        }
        Self {
            calls,
            events: events
                .iter()
                .map(|(_, call, begins)| (*call, *begins))
                .collect(),
            next: (0..=count).map(|place| (place + 1) % (count + 1)).collect(),
            previous: (0..=count)
                .map(|place| (place + count) % (count + 1))
                .collect(),
            return_of,
            ordered: vec![0; calls.len().div_ceil(64)],
            seen: HashSet::new(),
        }
    }

    fn run(&mut self) -> bool {
        let head = self.events.len();
        let mut state: RegisterState = None;
        let mut taken: Vec<(usize, RegisterState)> = Vec::new();
        let mut at = self.next[head];
        loop {
            if at == head {
                return true;
            }
            let (call, begins) = self.events[at];
            if begins {
                let (after, outcome) = run(state, self.calls[call].operation);
                let fits = self.calls[call]
                    .ended
                    .is_none_or(|(_, wanted)| wanted == outcome);
                self.ordered[call / 64] ^= 1 << (call % 64);
                if fits && self.seen.insert((self.ordered.clone(), after)) {
                    taken.push((at, state));
                    state = after;
                    self.unlink(at);
                    self.unlink(self.return_of[call]);
                    at = self.next[head];
                    continue;
                }
                self.ordered[call / 64] ^= 1 << (call % 64);
                at = self.next[at];
                continue;
            }
            if self.calls[call].ended.is_none() {
                // The remaining calls may never have taken effect.
                return true;
            }
            // A return whose call is not ordered: the last choice was wrong.
            let Some((place, before)) = taken.pop() else {
                return false;
            };
            let (call, _) = self.events[place];
            state = before;
            self.ordered[call / 64] ^= 1 << (call % 64);
            self.link(self.return_of[call]);
            self.link(place);
            at = self.next[place];
        }
    }

    fn unlink(&mut self, at: usize) {
        let (previous, next) = (self.previous[at], self.next[at]);
        self.next[previous] = next;
        self.previous[next] = previous;
    }

    fn link(&mut self, at: usize) {
        let (previous, next) = (self.previous[at], self.next[at]);
        self.next[previous] = at;
        self.previous[next] = at;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(operation: Operation, begun: u64, ended: u64, outcome: CallResult) -> Call {
        let ended = Some((ended, outcome));
        Call {
            operation,
            begun,
            ended,
        }
    }

    const PUT_7: Operation = Operation::Put {
        value: 7,
        expect: None,
    };

    #[test]
    fn sequential_calls_see_earlier_writes() {
        let put = call(PUT_7, 1, 2, CallResult::Done(1));
        let seen = call(Operation::Get, 3, 4, CallResult::Got(Some((7, 1))));
        let missed = call(Operation::Get, 3, 4, CallResult::Got(None));
        assert!(is_linearizable(&[put, seen]));
        assert!(
            !is_linearizable(&[put, missed]),
            "a read after the write must see it"
        );
    }

    #[test]
    fn concurrent_calls_need_one_consistent_order() {
        let put = call(PUT_7, 1, 10, CallResult::Done(1));
        let early = call(Operation::Get, 2, 3, CallResult::Got(Some((7, 1))));
        let late = call(Operation::Get, 4, 5, CallResult::Got(None));
        assert!(is_linearizable(&[put, late]));
        assert!(is_linearizable(&[put, early]));
        assert!(
            !is_linearizable(&[put, early, late]),
            "what was seen is not unseen"
        );
    }

    #[test]
    fn a_call_without_a_return_may_have_happened_or_not() {
        let put = Call {
            operation: PUT_7,
            begun: 1,
            ended: None,
        };
        for got in [None, Some((7, 1))] {
            assert!(is_linearizable(&[
                put,
                call(Operation::Get, 5, 6, CallResult::Got(got))
            ]));
        }
        let before = call(Operation::Get, 5, 6, CallResult::Got(Some((7, 1))));
        let after = call(Operation::Get, 7, 8, CallResult::Got(None));
        assert!(!is_linearizable(&[put, before, after]));
    }

    #[test]
    fn command_applied_twice_is_detected() {
        let put = call(PUT_7, 1, 2, CallResult::Done(1));
        let twice = call(Operation::Get, 3, 4, CallResult::Got(Some((7, 2))));
        assert!(!is_linearizable(&[put, twice]));
        let swap = Operation::Put {
            value: 8,
            expect: Some(1),
        };
        let lost = call(swap, 3, 4, CallResult::Mismatch(1));
        assert!(!is_linearizable(&[put, lost]));
    }
}
