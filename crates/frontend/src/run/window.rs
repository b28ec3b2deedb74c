//! Limits the open tasks of a run, so that neither the command nor its master grows with the
//! size of the ensemble.

use crate::describe::ensemble::Ensemble;
use crate::{Client, ClientError};
use muster_proto::wire::{QueueSize, StatusReply, SubmitRefusal};
use tokio::sync::watch;

/// A sliding window over the rows of an ensemble. Each ended task admits one more row, so a slow
/// task holds up nothing.
#[derive(Debug)]
pub struct Window {
    /// The number of open tasks allowed in addition to the tasks that fill the slots.
    reserve: u64,
    /// The slots of the master's workers, as last reported.
    slots: u64,
    /// The length of a command line, and of a template if rows have their own.
    command_bytes: u64,
    /// Whether the master's limits have shrunk the window. A capped window does not grow.
    is_capped: bool,
    end: watch::Sender<u64>,
}

impl Window {
    /// Creates the window of an ensemble. It is smaller if the command lines are long.
    pub fn new(ensemble: &Ensemble) -> Window {
        let command_bytes: usize = ensemble.command_of(0).iter().map(String::len).sum();
        let command_bytes = command_bytes + ensemble.row_request_bytes() as usize;
        let reserve =
            (COMMAND_BYTES_MAX / command_bytes.max(1) as u64).clamp(RESERVE_MIN, RESERVE_MAX);
        Window {
            reserve,
            slots: 0,
            command_bytes: command_bytes as u64,
            is_capped: false,
            end: watch::Sender::new(reserve),
        }
    }

    /// Shrinks the window of `total` tasks until the master has capacity for it.
    ///
    /// # Errors
    /// Fails if the master cannot be reached.
    pub async fn fit_master(&mut self, client: &Client, total: u64) -> Result<(), ClientError> {
        while self.reserve > 1 {
            // The last part may reach beyond the window by the window's size.
            let tasks = total.min(2 * self.reserve);
            let size = QueueSize::of(tasks, tasks * (self.command_bytes + FILE_LIST_BYTES));
            match client.check_room(size).await {
                Err(ClientError::SubmitRefused(
                    SubmitRefusal::TooManyTasks(_) | SubmitRefusal::TooManyBytes(_),
                )) => {}
                checked => return checked.map(drop),
            }
            self.reserve /= 2;
            self.is_capped = true;
            self.advance(0);
        }
        Ok(())
    }

    /// Subscribes to the number of rows that may be submitted.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.end.subscribe()
    }

    /// Returns whether some of `total` rows are beyond the window.
    pub fn holds_back(&self, total: u64) -> bool {
        *self.end.borrow() < total
    }

    /// Moves the window: `ended` tasks have their outcomes.
    pub fn advance(&self, ended: u64) {
        self.end
            .send_replace(ended + self.reserve + TASKS_PER_SLOT * self.slots);
    }

    /// Widens the window enough to fill all slots of a large federation.
    pub fn update_slots(&mut self, status: &StatusReply) {
        if self.is_capped {
            return;
        }
        let children = status.links.iter().filter(|link| link.is_below);
        self.slots = children.map(|link| u64::from(link.slots)).sum();
    }
}

/// Seconds of work at the highest dispatch rates, and some tens of megabytes at the master.
const RESERVE_MAX: u64 = 65_536;
/// Twice the slots that an embedded federation can have.
const RESERVE_MIN: u64 = 2_000;
/// The bytes of the command lines of the reserve.
const COMMAND_BYTES_MAX: u64 = 32 << 20;
/// One task runs, and one is prefetched.
const TASKS_PER_SLOT: u64 = 2;
/// An allowance for the descriptions of a task's own inputs and outputs.
const FILE_LIST_BYTES: u64 = 512;
