//! Frames about attempts that run too long, or at a site that is needed for something else.

use serde::{Deserialize, Serialize};

use crate::ids::{AttemptNo, MasterId, TaskId};

/// Attempts that are to run elsewhere. Each is reported: with a new checkpoint, or as lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vacate {
    /// The master that owns the tasks.
    pub master: MasterId,
    /// The attempts to interrupt and return.
    pub attempts: Vec<(TaskId, AttemptNo)>,
}

/// A foreman's request to start speculative copies of slow attempts, or the master's reply with the
/// permitted attempts.
///
/// Used if a submit limits its starts, because only the master can count them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Speculate {
    /// The master that owns the tasks.
    pub master: MasterId,
    /// The attempts for which a speculative copy is requested or permitted.
    pub attempts: Vec<(TaskId, AttemptNo)>,
}
