//! The stage and the attempt counters of each open task.
//!
//! This state is kept only in memory. It therefore covers only the current epoch.

use muster_bookkeeping::{ArrivingResult, RunClock};
use muster_proto::{AttemptId, AttemptNo, Epoch, TaskId, TemplateId};
use muster_sched::{ChildId, SeqMap};

use crate::DurableState;
use crate::attempts::suspects::WorkerDeaths;

/// The in-memory task states by task id. Only the `attempts` module changes them.
#[derive(Debug, Default)]
pub(crate) struct LiveTasks(SeqMap<TaskId, LiveTask>);

/// The in-memory state of an open task. It is created when the task is first attempted.
#[derive(Debug, Default)]
pub(crate) struct LiveTask {
    /// Attempts leased in this epoch.
    pub attempts: u32,
    /// How many of `attempts` were created before the task's options were last updated.
    pub outdated_attempts: u32,
    /// The CPU request, in millicores, of the last of the `outdated_attempts`.
    pub outdated_cores_milli: u32,
    /// How many of `attempts` a child returned without starting them.
    pub returned: u32,
    /// How many times a site has started the task without a new lease, for example while the master
    /// was unreachable. Not included in `attempts`.
    pub site_executions: u8,
    /// The task's variant. Set after an attempt has run out of a resource.
    pub variant: Option<TemplateId>,
    /// The number of consecutive attempts that requested a restart without saving a checkpoint.
    pub unsaved_restarts: u8,
    /// The run time of the leased attempt.
    pub clock: RunClock,
    /// The run time of the speculative execution, if there is one.
    pub speculative_clock: RunClock,
    /// Attempts that were lost in this epoch.
    pub losses: u32,
    /// The workers that ended abruptly while they held this task.
    pub worker_deaths: WorkerDeaths,
    /// The last attempt that was aborted for being too slow, or whose result was acknowledged. If a
    /// child reports that it still runs this attempt, the attempt does not become the task's lease
    /// again.
    pub closed_attempt: Option<AttemptNo>,
    pub stage: TaskStage,
}

/// Where an open task currently is.
#[derive(Debug, Default)]
pub(crate) enum TaskStage {
    /// In the scheduler's queue, or waiting to enter it while the master recovers from a restart.
    #[default]
    Ready,
    /// Leased in advance to the site that runs its unfinished predecessors. It has no slot yet.
    Ahead { attempt_no: AttemptNo, child: ChildId },
    /// Held by a child.
    Leased { attempt_no: AttemptNo, child: ChildId },
    /// A child has reported a result. Its files are being fetched, or it waits for the outcomes of
    /// the task's predecessors.
    Arriving { attempt_no: AttemptNo, result: Box<ArrivingResult> },
}

impl LiveTasks {
    pub fn get(&self, task: TaskId) -> Option<&LiveTask> {
        self.0.get(&task)
    }

    pub fn iter(&self) -> impl Iterator<Item = (TaskId, &LiveTask)> {
        self.0.iter()
    }

    /// Returns the stage of a task that was tried in this epoch.
    pub fn stage_of(&self, task: TaskId) -> Option<&TaskStage> {
        self.get(task).map(|live| &live.stage)
    }

    /// Returns the child that holds the task's current attempt, or whose result is arriving.
    pub fn holder_of(&self, task: TaskId) -> Option<ChildId> {
        Some(self.stage_of(task)?.attempt()?.1)
    }

    /// Returns the variant that a task uses because an earlier attempt lacked a resource.
    pub fn variant_of(&self, task: TaskId) -> Option<TemplateId> {
        self.get(task)?.variant
    }

    /// Returns the attempt and the child of a task in the `Leased` stage.
    pub fn lease_of(&self, task: TaskId) -> Option<(AttemptNo, ChildId)> {
        match self.stage_of(task)? {
            TaskStage::Leased { attempt_no, child } => Some((*attempt_no, *child)),
            TaskStage::Ready | TaskStage::Ahead { .. } | TaskStage::Arriving { .. } => None,
        }
    }

    /// Returns whether this attempt is its task's current lease, and `child` holds it.
    pub fn is_leased(&self, attempt: AttemptId, child: ChildId) -> bool {
        self.lease_of(attempt.key.task) == Some((attempt.attempt_no, child))
    }

    /// Returns whether `child` holds this attempt in the `Ahead` stage.
    pub fn is_leased_ahead(&self, attempt: AttemptId, child: ChildId) -> bool {
        self.stage_of(attempt.key.task).is_some_and(|stage| {
            matches!(stage, TaskStage::Ahead { .. })
                && stage.attempt() == Some((attempt.attempt_no, child))
        })
    }

    /// Returns whether an attempt that a child reports is plausible. The master must have created
    /// the attempt, and the task's inputs must not have changed since. The check is looser for
    /// earlier epochs, whose attempt counts are not known.
    pub fn is_plausible(&self, state: &DurableState, attempt: AttemptId) -> bool {
        let AttemptId { key, attempt_no } = attempt;
        // `state.outdated` has the last attempt that used the task's old inputs.
        let outdated = state.outdated.get(&key.task);
        if outdated.is_some_and(|last| attempt_no <= *last) {
            return false;
        }
        let attempts = self.get(key.task).map_or(0, |live| live.attempts);
        let is_superseded =
            attempts > 0 && attempt_no < AttemptNo { epoch: state.epoch, n: attempts };
        // Reject an older attempt at a task that runs in the user's directory, because the newer
        // attempt may already have overwritten its files.
        if is_superseded
            && state.task_with_template(key.task).is_some_and(|(template, _)| {
                !muster_bookkeeping::may_prefer_earlier_attempt(template)
            })
        {
            return false;
        }
        if attempt_no.epoch < state.epoch {
            return state.accepts_earlier_attempt(key.task, attempt_no.epoch);
        }
        attempt_no.epoch == state.epoch && attempt_no.n <= attempts
    }

    /// Returns whether the task's arriving result is a failure.
    pub fn has_failed(&self, task: TaskId) -> bool {
        self.reported_success(task) == Some(false)
    }

    /// Returns whether all open predecessors of a task have reported success.
    pub fn have_predecessors_succeeded(&self, state: &DurableState, task: TaskId) -> bool {
        let mut predecessors = state.open_predecessors_of(task).iter();
        predecessors.all(|predecessor| self.reported_success(*predecessor) == Some(true))
    }

    fn reported_success(&self, task: TaskId) -> Option<bool> {
        let TaskStage::Arriving { result, .. } = self.stage_of(task)? else {
            return None;
        };
        Some(result.ran.result.is_ok())
    }

    pub(super) fn get_mut(&mut self, task: TaskId) -> Option<&mut LiveTask> {
        self.0.get_mut(&task)
    }

    pub(super) fn or_default(&mut self, task: TaskId) -> &mut LiveTask {
        self.0.or_default(task)
    }

    pub(super) fn insert(&mut self, task: TaskId, live: LiveTask) {
        self.0.insert(task, live);
    }

    pub(super) fn remove(&mut self, task: TaskId) -> Option<LiveTask> {
        self.0.remove(&task)
    }

    /// Marks an attempt as closed, if its task is back in the queue. Called when the attempt's
    /// result is acknowledged. A disconnected child may still be running a copy of the attempt, and
    /// that copy must not become the task's lease.
    pub(super) fn close_attempt(&mut self, state: &DurableState, attempt: AttemptId) {
        if self.is_plausible(state, attempt)
            && let Some(live) = self.get_mut(attempt.key.task)
            && matches!(live.stage, TaskStage::Ready)
        {
            live.closed_attempt = live.closed_attempt.max(Some(attempt.attempt_no));
        }
    }
}

impl TaskStage {
    /// Returns the attempt that is under way, and its child.
    pub fn attempt(&self) -> Option<(AttemptNo, ChildId)> {
        match self {
            TaskStage::Ready => None,
            TaskStage::Ahead { attempt_no, child } | TaskStage::Leased { attempt_no, child } => {
                Some((*attempt_no, *child))
            }
            TaskStage::Arriving { attempt_no, result } => Some((*attempt_no, result.child)),
        }
    }
}

impl LiveTask {
    /// Counts a new attempt, and returns its number.
    pub fn number_attempt(&mut self, epoch: Epoch) -> AttemptNo {
        self.attempts += 1;
        AttemptNo { epoch, n: self.attempts }
    }

    /// Returns the number of attempts that a child may have begun.
    pub fn begun_attempts(&self) -> u32 {
        let is_ahead = matches!(self.stage, TaskStage::Ahead { .. });
        self.attempts.saturating_sub(self.returned + u32::from(is_ahead))
            + u32::from(self.site_executions)
    }
}
