//! Frames about attempts that run too long, or at a site that is needed for something else.

use serde::{Deserialize, Serialize};

use crate::ids::{AttemptNo, MasterId, TaskId};

/// Attempts that are to run elsewhere. Each is reported: with a new checkpoint, or as lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vacate {
    /// Their master.
    pub master: MasterId,
    /// The attempts.
    pub attempts: Vec<(TaskId, AttemptNo)>,
}

/// Slow attempts whose submit limits its starts, which only the master can count. A foreman asks
/// for speculative runs of them. The master returns those that the limits permit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Speculate {
    /// Their master.
    pub master: MasterId,
    /// The attempts.
    pub attempts: Vec<(TaskId, AttemptNo)>,
}
