//! The reasons why an unfinished task is not running.
//!
//! Most reasons concern the master's children.

use serde::{Deserialize, Serialize};

use super::Restart;
use crate::counted::Counted;
use crate::{RelPath, Resources, Span, TaskId};

/// Why a task waits at its master, and why no pool starts a worker for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    pub cause: WaitCause,
    /// Messages from the pools that start no worker for the task.
    pub pool_notes: Vec<String>,
}

/// Why a task waits at its master. Append new variants, because their order is part of the wire
/// format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WaitCause {
    /// The master knows no reason. This may happen briefly within one event loop iteration. At any
    /// other time it is a bug, because every waiting task must have a reason (guarantee M14).
    Unknown,
    /// The task depends on `task`, which has not finished.
    Predecessor { task: TaskId },
    /// `input` was lost and is being recomputed.
    InputRecomputed { input: RelPath },
    /// `input` is at a site whose link is down.
    InputUnreachable { input: RelPath },
    /// The master has restarted, and a child may still be running the task.
    Restart(Restart),
    /// The task's program asked to be restarted from its checkpoint, but had not updated the
    /// checkpoint.
    CheckpointUnchanged,
    /// The task is suspected of crashing workers, because workers were lost while running it.
    /// Suspect tasks run one at a time, so this task is held back until another suspect finishes.
    HeldBack,
    /// No child is connected.
    NoChild,
    /// The connected children offer no slots.
    NoSlots,
    /// No worker is large enough for `request`. `nearest` is the worker that falls short in the
    /// fewest resources.
    NothingFits { request: Resources, nearest: Option<Resources> },
    /// No worker that is large enough has the `needed` counted resources, which are named
    /// quantities such as licences.
    NoCountedResources { needed: Counted },
    /// The project has fewer counted resources than are `needed`.
    ProjectHasTooFew { needed: Counted, total: Counted },
    /// The `needed` project-wide resources are in use, or go to other tasks first.
    ProjectResourcesInUse { needed: Counted, used: Counted, total: Counted },
    /// No worker can access the directory in which the task runs.
    NoDirectory,
    /// No worker that the task fits has all `features`. If the task is a function call
    /// (`is_call`), the workers may instead be unable to run the program that executes calls.
    NoFeatures { features: Vec<String>, is_call: bool },
    /// The sites that the task fits refuse to serve it. `is_call` is as in `NoFeatures`.
    NotServed { is_call: bool },
    /// The workers that the task fits are quarantined. The earliest quarantine ends after `wait`.
    Quarantined { wait: Span },
    /// A user has drained every host that the task fits.
    Drained,
    /// Every worker that the task fits will shut down before the task could finish.
    NoTime,
    /// Of the tasks that were submitted together, only `most` may run at once, and that many are
    /// running.
    AtLimit { most: u32 },
    /// The user has asked for a minimum interval between task starts.
    Paced,
    /// At most this number of `tasks` are ahead in the queue.
    Behind { tasks: u64 },
    /// The task is next, and every worker that could run it is busy.
    Next,
    /// The task needs `bytes` of disk space, which the children tried so far do not have.
    NoDiskSpace { bytes: u64 },
    /// The task excludes the hosts, workers or sites in `names`, and no other child accepts the
    /// task.
    Excluded { names: Vec<String> },
    /// Similar tasks fail immediately on every child that is large enough. One child is tried again
    /// after `wait`.
    HostsFail { wait: Span },
    /// The task has used up the time or memory of a whole batch `job`, and no worker runs in a
    /// larger job.
    NoLargerJob { job: crate::wire::JobEnd },
    /// Like `Behind`, but some of the tasks `ahead` have a higher priority or another submitter.
    BehindOthers { ahead: TasksAhead },
    /// Only a slow site has a free slot, and the other sites are expected to finish the task sooner.
    FasterSite,
    /// A user has put the task on hold.
    Held,
    /// The connected sites have no workers yet, but a pool is ready to start some, or has submitted
    /// their jobs.
    PoolStarting,
    /// The master cannot read its copy of this `input` for now.
    InputUnreadable { input: RelPath },
    /// This site has not reported since the master was away, and may have run the task.
    SiteLate { site: String },
    /// The task spans this number of `nodes`, and no worker owns a suitable job. If any site
    /// `has_pool`, the pools' notes say what keeps them from submitting one.
    NoJobOfNodes { nodes: u32, has_pool: bool },
    /// The workers would have to confine the task, but cannot.
    Unconfinable(crate::protection::Unconfinable),
}

/// The number of queued tasks ahead of a task, broken down by why they come first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TasksAhead {
    /// The tasks with a higher priority.
    pub higher_priority: u64,
    /// Earlier tasks with the same submitter and priority.
    pub earlier: u64,
    /// Other submitters' tasks with the same priority. Submitters take turns.
    pub of_other_people: u64,
}

impl From<TasksAhead> for WaitCause {
    fn from(ahead: TasksAhead) -> WaitCause {
        if ahead.higher_priority == 0 && ahead.of_other_people == 0 {
            WaitCause::Behind { tasks: ahead.earlier }
        } else {
            WaitCause::BehindOthers { ahead }
        }
    }
}

impl From<WaitCause> for Wait {
    fn from(cause: WaitCause) -> Wait {
        Wait { cause, pool_notes: Vec::new() }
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
