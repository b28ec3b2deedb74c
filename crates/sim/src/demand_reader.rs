//! Polls a foreman or master for waiting tasks on behalf of a simulated pool, which starts workers
//! on demand. Real pools poll in the same way.

use std::collections::BTreeMap;

use muster_proto::machine::{Deadline, Gate, Input, Machine, Output};
use muster_proto::wire::{Frame, PoolCapacity, Pools, WaitingTasks};
use muster_proto::{LinkId, Span, Time};

use crate::actor::{LocalEffect, LocalInput};

/// A state machine that periodically reports a pool's capacity and receives the waiting tasks.
#[derive(Debug)]
pub struct DemandReader {
    /// The number of workers that the pool can still start.
    pub remaining_capacity: u32,
    /// The pool's maximum size, if it is reported.
    pub limit: Option<muster_proto::wire::PoolLimit>,
    /// The names of the workers that the pool is retiring, which should get no more tasks.
    pub retiring: Vec<String>,
    /// Whether the previous poll listed retiring workers. If so, the next poll sends the list even
    /// if it is empty, to replace the old list.
    had_retiring: bool,
    /// The time between two polls.
    pub interval: Span,
    next_poll_at: Time,
    /// The waiting tasks that each connected foreman or master last reported.
    waiting: BTreeMap<LinkId, Vec<WaitingTasks>>,
}

impl DemandReader {
    /// Creates a reader for a pool that can start up to `capacity` workers.
    pub fn new(now: Time, capacity: u32) -> DemandReader {
        DemandReader {
            remaining_capacity: capacity,
            retiring: Vec::new(),
            had_retiring: false,
            limit: None,
            interval: INTERVAL_MAX,
            next_poll_at: now,
            waiting: BTreeMap::new(),
        }
    }

    /// Returns the tasks for which the pool may start workers, as last reported.
    pub fn waiting(&self) -> Vec<WaitingTasks> {
        self.waiting.values().flatten().cloned().collect()
    }

    fn send(&self, frame: &Frame, out: &mut Vec<Output<Vec<u8>, LocalEffect>>) {
        out.extend(self.waiting.keys().map(|link| Output::Send {
            link: *link,
            frame: frame.clone(),
            gate: Gate::Now,
        }));
    }
}

impl Machine for DemandReader {
    type Input = Input<LocalInput>;
    type Output = Output<Vec<u8>, LocalEffect>;

    fn handle(&mut self, now: Time, input: Self::Input, out: &mut Vec<Self::Output>) {
        match input {
            Input::Tick => {
                self.next_poll_at = now + self.interval;
                self.send(&PoolCapacity { workers: self.remaining_capacity }.into(), out);
                if self.had_retiring || !self.retiring.is_empty() || self.limit.is_some() {
                    let retiring = self.retiring.clone();
                    self.send(
                        &Pools { retiring, limits: Vec::from_iter(self.limit), ..Pools::default() }
                            .into(),
                        out,
                    );
                }
                self.had_retiring = !self.retiring.is_empty();
            }
            Input::LinkUp { link, .. } => {
                self.waiting.insert(link, Vec::new());
            }
            Input::LinkDown { link } => {
                self.waiting.remove(&link);
            }
            Input::Frame { link, frame } => {
                if let (Frame::Demand(demand), Some(waiting)) = (frame, self.waiting.get_mut(&link))
                {
                    *waiting = demand.tasks;
                }
            }
            Input::Fetched { .. }
            | Input::Arriving { .. }
            | Input::Announced { .. }
            | Input::Store(_)
            | Input::Missed { .. }
            | Input::Drain
            | Input::Local(_) => {}
        }
    }

    fn deadline(&self) -> Option<Deadline> {
        Some(Deadline { at: self.next_poll_at, why: "the next question" })
    }

    fn check(&self) {}
}

/// The longest time between two polls.
pub const INTERVAL_MAX: Span = Span::secs(5);
