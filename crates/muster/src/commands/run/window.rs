//! Limits the open tasks of a run, so that neither the command nor its master grows with the
//! size of the ensemble.

use muster_client::ensemble::Ensemble;
use muster_proto::wire::StatusReply;
use tokio::sync::watch;

/// A sliding window over the rows of an ensemble. Each ended task admits one more row, so a slow
/// task holds up nothing.
#[derive(Debug)]
pub struct Window {
    /// Open tasks beyond those for the slots.
    reserve: u64,
    /// The slots of the master's workers, as last reported.
    slots: u64,
    end: watch::Sender<u64>,
}

impl Window {
    /// Creates the window of an ensemble. It is smaller if the command lines are long.
    pub fn new(ensemble: &Ensemble) -> Window {
        let command_bytes: usize = ensemble.command_of(0).iter().map(String::len).sum();
        let reserve =
            (COMMAND_BYTES_MAX / command_bytes.max(1) as u64).clamp(RESERVE_MIN, RESERVE_MAX);
        Window {
            reserve,
            slots: 0,
            end: watch::Sender::new(reserve),
        }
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

    /// Makes room for all slots of a large federation.
    pub fn update_slots(&mut self, status: &StatusReply) {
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
