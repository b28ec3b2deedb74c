//! Why an open task does not run.

use serde::{Deserialize, Serialize};

use super::Restart;
use crate::counted::Counted;
use crate::{Capabilities, RelPath, Resources, Span, TaskId};

/// The reason why a task waits at its master, and why pools do not help.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    /// The reason.
    pub cause: WaitCause,
    /// The texts of the notes of pools that start no worker for it. The status has their types.
    pub pool_notes: Vec<String>,
}

/// The reason why a task waits at its master. New variants go to the end.
///
/// `is_call` says that the task is a call, which workers also refuse if they cannot run its server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum WaitCause {
    /// The master knows none. That is a fault, except in the middle of a turn (M14).
    Unknown,
    /// It depends on `task`, which is open.
    Predecessor { task: TaskId },
    /// Its `input` was lost, and is computed again.
    InputRecomputed { input: RelPath },
    /// Its `input` is at a site whose link is lost.
    InputUnreachable { input: RelPath },
    /// The master has restarted, and a child may still run it.
    Restart(Restart),
    /// It has asked to continue, and has saved nothing new.
    CheckpointUnchanged,
    /// Workers were lost while they ran it, and another such task runs.
    HeldBack,
    /// No child is connected.
    NoChild,
    /// The connected children offer no slots.
    NoSlots,
    /// No worker has `request`. `nearest` lacks the fewest kinds of resource.
    NothingFits {
        request: Resources,
        nearest: Option<Resources>,
    },
    /// No worker that is large enough has the `needed` counted resources.
    NoCountedResources { needed: Counted },
    /// The project has less than is `needed`.
    ProjectHasTooFew { needed: Counted, total: Counted },
    /// Other tasks have the `needed` resources of the project, or get them first.
    ProjectResourcesInUse {
        needed: Counted,
        used: Counted,
        total: Counted,
    },
    /// The children that it fits lack the `missing` capabilities.
    EarlierRelease { missing: Capabilities },
    /// No worker sees the directory in which it runs.
    NoDirectory,
    /// No worker that it fits has all `features`.
    NoFeatures {
        features: Vec<String>,
        is_call: bool,
    },
    /// The sites that it fits have refused it.
    NotServed { is_call: bool },
    /// The workers that it fits are in quarantine, the first of them for `wait`.
    Quarantined { wait: Span },
    /// Every host that it fits is drained.
    Drained,
    /// Every worker that it fits ends before it would.
    NoTime,
    /// `most` tasks of its submit run, which is their limit.
    AtLimit { most: u32 },
    /// The tasks of its submit start at intervals.
    Paced,
    /// At most so many `tasks` are served before it.
    Behind { tasks: u64 },
    /// It is next, and every worker that could run it is busy.
    Next,
    /// It needs `bytes` of disk space, which the children that it has tried do not have.
    NoDiskSpace { bytes: u64 },
    /// It excludes these `names`, and no other child takes it.
    Excluded { names: Vec<String> },
    /// Tasks of its kind fail at once at the children that it fits. One is tried again in `wait`.
    HostsFail { wait: Span },
    /// It has used up a whole `job`, and no worker has more.
    NoLargerJob { job: crate::wire::JobEnd },
    /// Like `Behind`, if some of the tasks `ahead` have a higher priority or another submitter.
    BehindOthers { ahead: TasksAhead },
    /// Only a slow site has a free slot, and the other sites are expected to finish the task sooner.
    FasterSite,
    /// A user holds the task.
    Held,
}

/// The queued tasks of a project that are served before a task, by the reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TasksAhead {
    /// The tasks with a higher priority.
    pub higher_priority: u64,
    /// The earlier tasks of the same person and priority.
    pub earlier: u64,
    /// The tasks of other people at the same priority, with which the task's submitter takes turns.
    pub of_other_people: u64,
}

impl From<TasksAhead> for WaitCause {
    fn from(ahead: TasksAhead) -> WaitCause {
        if ahead.higher_priority == 0 && ahead.of_other_people == 0 {
            WaitCause::Behind {
                tasks: ahead.earlier,
            }
        } else {
            WaitCause::BehindOthers { ahead }
        }
    }
}

impl From<WaitCause> for Wait {
    fn from(cause: WaitCause) -> Wait {
        Wait {
            cause,
            pool_notes: Vec::new(),
        }
    }
}

impl WaitCause {
    /// Whether the task only waits for its turn.
    pub fn is_turn(&self) -> bool {
        matches!(
            self,
            WaitCause::Behind { .. }
                | WaitCause::BehindOthers { .. }
                | WaitCause::Next
                | WaitCause::FasterSite
        )
    }
}
