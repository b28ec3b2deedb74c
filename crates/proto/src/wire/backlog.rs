//! A foreman's report of the tasks that are queued at its site and of its free resources. The
//! parent uses these reports to move tasks, so that no task waits while another site could run it
//! (guarantee S1).

use serde::{Deserialize, Serialize};

use crate::ids::{MasterId, TaskId, TemplateId};
use crate::limits::{FREE_SHAPES_MAX, RECALLED_MAX};

/// One master's tasks that wait for a slot anywhere below a foreman. Replaces the previous report
/// for that master.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// The master that owns the tasks.
    pub master: MasterId,
    /// The tasks; at most `limits::RECALLED_MAX`.
    pub tasks: Vec<TaskId>,
    /// What the site can start immediately.
    pub startable: Startable,
}

/// Describes which tasks a site could start immediately.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Startable {
    /// The free resources of the workers that have most to spare. Excludes workers that are
    /// reserved for a waiting task.
    pub shapes: Vec<FreeShape>,
    /// The templates whose tasks cannot use these workers despite enough free resources, for
    /// example because the workers lack a feature or have too little time left.
    pub unfit: Vec<TemplateId>,
}

/// A group of workers that each have the same free resources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FreeShape {
    /// Cores, in thousandths.
    pub cores_milli: u64,
    /// GPUs, in thousandths.
    pub gpus_milli: u64,
    /// The free memory of each worker.
    pub memory_bytes: u64,
    /// The free disk space of each worker.
    pub disk_bytes: u64,
    /// The number of workers in the group.
    pub workers: u32,
}

impl Backlog {
    /// Whether the site reports any free cores.
    pub fn has_free_cores(&self) -> bool {
        self.startable.shapes.iter().any(|shape| shape.cores_milli > 0 && shape.workers > 0)
    }

    /// Whether a received report is within the protocol's limits.
    pub(super) fn is_within_limits(&self) -> bool {
        self.tasks.len().max(self.startable.unfit.len()) <= RECALLED_MAX
            && self.startable.shapes.len() <= FREE_SHAPES_MAX
    }
}
