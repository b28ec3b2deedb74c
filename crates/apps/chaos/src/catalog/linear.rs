//! A linearizability checker for the calls on one key. It searches for a sequential order that
//! respects each call's start and end time, and in which a plain register gives the same results.
//!
//! Implements the search of Wing and Gong with Lowe's cache of visited states. A call without a
//! return may take effect at any time after it was made, or never.

use std::collections::HashSet;

/// The state of a key: `(value, version)`, or `None` if the key is absent.
pub type RegisterState = Option<(u64, u64)>;

/// An operation on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Reads the key.
    Get,
    /// Sets a value if the version matches. Version 0 means that the key is absent.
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
    /// The version was not the expected one. Holds the actual version.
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
    let version_matches = |expect: Option<u64>| expect.is_none_or(|expected| expected == version);
    match operation {
        Operation::Get => (state, CallResult::Got(state)),
        Operation::Put { value, expect } if version_matches(expect) => {
            (Some((value, version + 1)), CallResult::Done(version + 1))
        }
        Operation::Delete { expect } if version_matches(expect) => match state {
            Some(_) => (None, CallResult::Done(0)),
            None => (None, CallResult::Absent),
        },
        Operation::Put { .. } | Operation::Delete { .. } => (state, CallResult::Mismatch(version)),
    }
}

/// Returns whether the history is linearizable for a register that starts empty.
pub fn is_linearizable(calls: &[Call]) -> bool {
    // Sort invocations and returns by time. A missing return sorts last.
    let mut events: Vec<(u64, CallEvent)> = Vec::new();
    for (call_index, call) in calls.iter().enumerate() {
        let event = |is_invocation| CallEvent { call: call_index, is_invocation };
        events.push((call.begun, event(true)));
        events.push((call.ended.map_or(u64::MAX, |(at, _)| at), event(false)));
    }
    events.sort_by_key(|(at, event)| (*at, !event.is_invocation, event.call));
    Search::new(calls, &events).run()
}

struct Search<'a> {
    calls: &'a [Call],
    /// Invocations and returns in time order.
    events: Vec<CallEvent>,
    /// `next` and `previous` form a circular doubly linked list of the events that are not yet
    /// linearized. The last index is the sentinel head.
    next: Vec<usize>,
    previous: Vec<usize>,
    /// For each call, the index of its return in `events`.
    return_of: Vec<usize>,
    /// A bit set of the calls that are linearized so far.
    linearized: Vec<u64>,
    /// The combinations of linearized calls and register state that the search has already tried.
    seen: HashSet<(Vec<u64>, RegisterState)>,
}

/// The invocation or the return of a call.
#[derive(Clone, Copy, Debug)]
struct CallEvent {
    /// The index of the call in the history.
    call: usize,
    is_invocation: bool,
}

impl<'a> Search<'a> {
    fn new(calls: &'a [Call], events: &[(u64, CallEvent)]) -> Self {
        let count = events.len();
        let mut return_of = vec![0; calls.len()];
        for (index, (_, event)) in events.iter().enumerate() {
            if !event.is_invocation {
                return_of[event.call] = index;
            }
        }
        Self {
            calls,
            events: events.iter().map(|(_, event)| *event).collect(),
            next: (0..=count).map(|index| (index + 1) % (count + 1)).collect(),
            previous: (0..=count).map(|index| (index + count) % (count + 1)).collect(),
            return_of,
            linearized: vec![0; calls.len().div_ceil(64)],
            seen: HashSet::new(),
        }
    }

    fn run(&mut self) -> bool {
        let head = self.events.len();
        let mut state: RegisterState = None;
        // For each linearized call: the index of its invocation, and the state before the call.
        let mut stack: Vec<(usize, RegisterState)> = Vec::new();
        let mut at = self.next[head];
        loop {
            if at == head {
                return true;
            }
            let CallEvent { call, is_invocation } = self.events[at];
            if is_invocation {
                // Try this call as the next one in the order. If that fails, undo it and try a
                // later call.
                let (after, outcome) = run(state, self.calls[call].operation);
                let result_matches =
                    self.calls[call].ended.is_none_or(|(_, expected)| expected == outcome);
                self.linearized[call / 64] ^= 1 << (call % 64);
                if result_matches && self.seen.insert((self.linearized.clone(), after)) {
                    stack.push((at, state));
                    state = after;
                    self.unlink(at);
                    self.unlink(self.return_of[call]);
                    at = self.next[head];
                    continue;
                }
                self.linearized[call / 64] ^= 1 << (call % 64);
                at = self.next[at];
                continue;
            }
            if self.calls[call].ended.is_none() {
                // Only calls that never returned are left. They need not have taken effect, so the
                // order is valid.
                return true;
            }
            // We reached the return of a call that is not in the order yet. No call that starts
            // after this return may come before it, so there is nothing left to try. Undo the last
            // choice.
            let Some((index, before)) = stack.pop() else {
                return false;
            };
            let call = self.events[index].call;
            state = before;
            self.linearized[call / 64] ^= 1 << (call % 64);
            self.relink(self.return_of[call]);
            self.relink(index);
            at = self.next[index];
        }
    }

    fn unlink(&mut self, at: usize) {
        let previous = self.previous[at];
        let next = self.next[at];
        self.next[previous] = next;
        self.previous[next] = previous;
    }

    fn relink(&mut self, at: usize) {
        let previous = self.previous[at];
        let next = self.next[at];
        self.next[previous] = at;
        self.previous[next] = at;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(operation: Operation, begun: u64, ended: u64, outcome: CallResult) -> Call {
        let ended = Some((ended, outcome));
        Call { operation, begun, ended }
    }

    /// Writes the value 7. On an empty key, this gives the state `(7, 1)`: value 7 at version 1.
    const PUT_7: Operation = Operation::Put { value: 7, expect: None };

    #[test]
    fn sequential_calls_see_earlier_writes() {
        let put = call(PUT_7, 1, 2, CallResult::Done(1));
        let seen = call(Operation::Get, 3, 4, CallResult::Got(Some((7, 1))));
        let missed = call(Operation::Get, 3, 4, CallResult::Got(None));
        assert!(is_linearizable(&[put, seen]));
        assert!(!is_linearizable(&[put, missed]), "a read after the write must see it");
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
            "a read cannot miss a write that an earlier read saw"
        );
    }

    #[test]
    fn a_call_without_a_return_may_have_happened_or_not() {
        let put = Call { operation: PUT_7, begun: 1, ended: None };
        for got in [None, Some((7, 1))] {
            assert!(is_linearizable(&[put, call(Operation::Get, 5, 6, CallResult::Got(got))]));
        }
        let before = call(Operation::Get, 5, 6, CallResult::Got(Some((7, 1))));
        let after = call(Operation::Get, 7, 8, CallResult::Got(None));
        assert!(!is_linearizable(&[put, before, after]));
    }

    #[test]
    fn command_applied_twice_is_detected() {
        let put = call(PUT_7, 1, 2, CallResult::Done(1));
        // One write cannot produce version 2.
        let twice = call(Operation::Get, 3, 4, CallResult::Got(Some((7, 2))));
        assert!(!is_linearizable(&[put, twice]));
        let swap = Operation::Put { value: 8, expect: Some(1) };
        // The key is at version 1, so a write that expects version 1 must not be rejected.
        let rejected = call(swap, 3, 4, CallResult::Mismatch(1));
        assert!(!is_linearizable(&[put, rejected]));
    }
}
