//! Frames that decide which master wins when several masters run from copies of the same state.
//!
//! Normally the higher epoch wins. But a master that is restored from an old backup may have a
//! lower epoch than the master that it should replace.
//!
//! A master that was told to take over therefore reports how long ago it started. Suppose that it
//! says 10 seconds, and a foreman has known the other master for an hour. The takeover is then the
//! later event, so the restored master wins. Comparing durations needs no synchronised clocks.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, MasterId};
use crate::limits::TAKE_OVER_EPOCHS;
use crate::time::Span;
use crate::wire::frames::MasterProcess;

/// The first frame that a master sends to each child after starting from a copy of its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyStarted {
    /// The master whose state was copied.
    pub master: MasterId,
    /// The sender's epoch.
    pub epoch: Epoch,
    /// The time since the sender started, if it was told to take over.
    pub take_over_age: Option<Span>,
}

impl CopyStarted {
    /// Returns a worker's or foreman's reply to this frame, if one is needed. `known_epoch` is the
    /// epoch of the master that the receiver has served so far, and `known_for` is how long ago the
    /// receiver first saw that epoch.
    ///
    /// If the sender took over more recently than that, it wins. Its epoch must then be at least
    /// `TAKE_OVER_EPOCHS` ahead, so that the replaced master cannot catch up by restarting. The
    /// reply asks for that epoch, unless the sender has already reached it.
    pub fn reply(&self, known_epoch: Epoch, known_for: Span) -> Option<RaiseEpoch> {
        let is_newer_takeover = self.take_over_age.is_some_and(|age| age < known_for);
        let epoch = Epoch(known_epoch.0.saturating_add(TAKE_OVER_EPOCHS));
        (is_newer_takeover && self.epoch < epoch).then_some(RaiseEpoch { epoch })
    }
}

/// Tells a master which epoch it needs to outrank the master that it replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseEpoch {
    /// The minimum epoch that the master must use.
    pub epoch: Epoch,
}

/// Identifies a master to a foreman that is already linked to a master with the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningMaster {
    /// The identity of the master's process.
    pub process: MasterProcess,
    /// The time since the master started, if it was told to take over.
    pub take_over_age: Option<Span>,
}

impl RunningMaster {
    /// Compares this master with `current`, the master process that the foreman serves now.
    /// `known_for` is how long the foreman has served that process.
    ///
    /// `Greater` means that this master wins. Returns `None` if the two masters belong to different
    /// projects.
    pub fn rank(&self, current: MasterProcess, known_for: Span) -> Option<Ordering> {
        let is_newer_takeover = self.take_over_age.is_some_and(|age| age < known_for);
        if self.process.master != current.master {
            None
        } else if self.process.process == current.process {
            Some(Ordering::Equal)
        } else if is_newer_takeover || self.process.epoch > current.epoch {
            Some(Ordering::Greater)
        } else {
            Some(Ordering::Less)
        }
    }
}
