//! Frames that move running attempts elsewhere, or start speculative copies of slow attempts.

use serde::{Deserialize, Serialize};

use crate::ids::{AttemptNo, MasterId, TaskId};

/// Tells a child to interrupt attempts so that they can run elsewhere. The child reports each
/// attempt either with a new checkpoint or as lost.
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
/// Permission is needed only if the user has limited the number or rate of task starts, because
/// only the master can count starts across all sites.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Speculate {
    /// The master that owns the tasks.
    pub master: MasterId,
    /// The attempts for which a speculative copy is requested or permitted.
    pub attempts: Vec<(TaskId, AttemptNo)>,
}
