//! Limits the number of submitted but unfinished tasks, so that the memory use of the client and
//! the master does not grow with the size of the run.

use muster_plan::ensemble::Ensemble;
use muster_proto::wire::{QueueSize, StatusReply, SubmitRefusal};
use tokio::sync::watch;

use crate::{Client, ClientError};

/// A sliding window over a run's tasks, which are indexed by row. Whenever any task finishes, one
/// more row may be submitted, so a slow task does not block the window.
#[derive(Debug)]
pub struct Window {
    /// How many tasks may wait at the master, in addition to the tasks that fill the workers'
    /// slots.
    backlog: u64,
    /// How many tasks the master's workers can run at once, as last reported.
    slots: u64,
    /// The estimated size of one task in bytes. Includes the command line, and the task's settings
    /// if each task requests its own resources.
    command_bytes: u64,
    /// Whether the master's limits have shrunk the window. A capped window does not grow.
    is_capped: bool,
    /// The end of the window: rows below this index may be submitted.
    end: watch::Sender<u64>,
}

impl Window {
    /// Creates the window for `ensemble`. Longer command lines give a smaller window.
    pub fn new(ensemble: &Ensemble) -> Window {
        let command_bytes: usize = ensemble.command_of(0).iter().map(String::len).sum();
        let command_bytes = command_bytes + ensemble.row_request_bytes() as usize;
        let backlog =
            (COMMAND_BYTES_MAX / command_bytes.max(1) as u64).clamp(BACKLOG_MIN, BACKLOG_MAX);
        Window {
            backlog,
            slots: 0,
            command_bytes: command_bytes as u64,
            is_capped: false,
            end: watch::Sender::new(backlog),
        }
    }

    /// Shrinks the window until the master has capacity for it. `total` is the number of tasks to
    /// submit.
    pub async fn fit_master(&mut self, client: &Client, total: u64) -> Result<(), ClientError> {
        while self.backlog > 1 {
            // Allow for twice the window, because tasks are submitted in batches, and the last
            // batch may overshoot the window's end by a full window.
            let tasks = total.min(2 * self.backlog);
            let size = QueueSize::of(tasks, tasks * (self.command_bytes + FILE_LIST_BYTES));
            match client.check_room(size).await {
                Err(ClientError::SubmitRefused(
                    SubmitRefusal::TooManyTasks(_) | SubmitRefusal::TooManyBytes(_),
                )) => {}
                result => return result.map(drop),
            }
            self.backlog /= 2;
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

    /// Moves the window, given the total number of `ended` tasks.
    pub fn advance(&self, ended: u64) {
        self.end.send_replace(ended + self.backlog + TASKS_PER_SLOT * self.slots);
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

/// Maximum backlog. This is seconds of work at the highest dispatch rates, and takes some tens of
/// megabytes at the master.
const BACKLOG_MAX: u64 = 65_536;
/// Minimum backlog: twice the number of slots that a local run's own workers can have.
const BACKLOG_MIN: u64 = 2_000;
/// The target for the total size of the backlog's command lines.
const COMMAND_BYTES_MAX: u64 = 32 << 20;
/// Tasks needed per slot: one running and one prefetched.
const TASKS_PER_SLOT: u64 = 2;
/// The estimated size of a task's list of inputs and outputs.
const FILE_LIST_BYTES: u64 = 512;
