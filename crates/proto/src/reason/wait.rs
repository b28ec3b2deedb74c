//! Why an open task does not run.

use serde::{Deserialize, Serialize};

use super::Restart;
use crate::counted::Counted;
use crate::{Capabilities, RelPath, Resources, Span, TaskId};

/// The reason why a task waits at its master, and why pools do not help.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    pub cause: WaitCause,
    /// The text of the notes from pools that start no worker for the task. The status has the typed
    /// notes.
    pub pool_notes: Vec<String>,
}

/// The reason why a task waits at its master. New variants go to the end.
///
/// `is_call` says that the task is a call, which workers also refuse if they cannot run its server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WaitCause {
    /// The master knows no reason. This is a bug, except in the middle of an event loop iteration
    /// (M14).
    Unknown,
    /// The task depends on `task`, which is open.
    Predecessor { task: TaskId },
    /// `input` was lost and is being recomputed.
    InputRecomputed { input: RelPath },
    /// `input` is at a site whose link is down.
    InputUnreachable { input: RelPath },
    /// The master has restarted, and a child may still be running the task.
    Restart(Restart),
    /// The task asked to continue without saving a new checkpoint.
    CheckpointUnchanged,
    /// Workers were lost while running the task, and another task with that history is running.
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
    /// The project has fewer counted resources than are `needed`.
    ProjectHasTooFew { needed: Counted, total: Counted },
    /// Other tasks have the `needed` resources of the project, or get them first.
    ProjectResourcesInUse {
        needed: Counted,
        used: Counted,
        total: Counted,
    },
    /// The children that the task fits lack the `missing` capabilities.
    EarlierRelease { missing: Capabilities },
    /// No worker can access the directory in which the task runs.
    NoDirectory,
    /// No worker that the task fits has all `features`.
    NoFeatures {
        features: Vec<String>,
        is_call: bool,
    },
    /// The sites that the task fits have refused it.
    NotServed { is_call: bool },
    /// The workers that the task fits are quarantined. The earliest quarantine ends after `wait`.
    Quarantined { wait: Span },
    /// Every host that the task fits is drained.
    Drained,
    /// Every worker that the task fits has too little time left.
    NoTime,
    /// The task's submit has reached its limit of `most` running tasks.
    AtLimit { most: u32 },
    /// The task's submit has a minimum interval between starts.
    Paced,
    /// At most this number of `tasks` are ahead in the queue.
    Behind { tasks: u64 },
    /// The task is next, and every worker that could run it is busy.
    Next,
    /// The task needs `bytes` of disk space, which the children tried so far do not have.
    NoDiskSpace { bytes: u64 },
    /// The task excludes these `names`, and no other child accepts it.
    Excluded { names: Vec<String> },
    /// Similar tasks fail immediately at the children that the task fits. One child is retried
    /// after `wait`.
    HostsFail { wait: Span },
    /// The task has used up a whole batch `job`, and no worker has a larger one.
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
