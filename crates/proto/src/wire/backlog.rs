//! Reports of the tasks that wait at a site, which let the parent move them to free slots elsewhere
//! (S1).

use serde::{Deserialize, Serialize};

use crate::ids::{MasterId, TaskId};

/// The tasks of one master that wait for a slot below a foreman, at any depth. Replaces the
/// previous frame about that master.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// Their master.
    pub master: MasterId,
    /// The cores that no task of any master occupies, rounded up to a power of two.
    pub free_cores: u32,
    /// The tasks; at most `limits::RECALLED_MAX`.
    pub tasks: Vec<TaskId>,
}
