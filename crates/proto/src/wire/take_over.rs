//! Frames that determine which of several masters with copies of one state started last, without
//! relying on clocks.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, MasterId};
use crate::limits::TAKE_OVER_EPOCHS;
use crate::time::Span;
use crate::wire::frames::MasterProcess;

/// The first frame to each child from a master that has started on a copy of a state.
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
    /// Returns the reply of a child that has known the epoch `known` for `known_for`. The child
    /// replies only if the sender took over within that time and its epoch is too low.
    pub fn reply(&self, known: Epoch, known_for: Span) -> Option<RaiseEpoch> {
        let is_later = self.take_over_age.is_some_and(|age| age < known_for);
        let epoch = Epoch(known.0.saturating_add(TAKE_OVER_EPOCHS));
        (is_later && self.epoch < epoch).then_some(RaiseEpoch { epoch })
    }
}

/// The epoch that a master needs to outrank the one from which it has taken over.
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
    /// Compares this master with a process that the foreman has served for `known_for`. The greater
    /// of the two continues. Returns `None` for different projects.
    pub fn rank(&self, known: MasterProcess, known_for: Span) -> Option<Ordering> {
        let is_later = self.take_over_age.is_some_and(|age| age < known_for);
        if self.process.master != known.master {
            None
        } else if self.process.process == known.process {
            Some(Ordering::Equal)
        } else if is_later || self.process.epoch > known.epoch {
            Some(Ordering::Greater)
        } else {
            Some(Ordering::Less)
        }
    }
}
