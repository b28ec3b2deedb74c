//! The lines that `muster explain` prints: a task's history and current state, and a file's
//! locations.

use serde::{Deserialize, Serialize};

use super::{Note, Sentence, Wait, WaitCause};
use crate::outcome::{Failure, Loss, MixedInput, Outcome, OutcomeKind, Resource};
use crate::text::explanation_text::describe_loss;
use crate::wire::JobEnd;
use crate::{AttemptNo, Peer, Resources, Span, TaskId};

/// A line about a task or a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Explanation {
    /// The current `state` of `task`. Always the last line.
    State { task: TaskId, state: CurrentState },
    /// An `event` in the task's history. The `Peer` is the worker or foreman involved, if it is
    /// still known.
    Event { age: Span, event: TaskEvent<Option<Peer>> },
    /// The first `count` events were dropped from the history.
    EarlierEvents { count: u64 },
    /// The task was submitted by `name`, who is not the project's owner.
    Submitter { name: String },
    /// The task's position among the tasks that were submitted together. For example, if tasks 101
    /// to 150 were submitted together, task 103 has `row` 3, `tasks` 50 and `first` 101.
    Submit { row: u64, tasks: u64, first: TaskId, age: Span },
    /// The task gets different `resources` than it requested. If `is_raised`, an earlier attempt
    /// needed more. Otherwise the amount is based on what other tasks in its category used.
    Allocation { resources: Resources, is_raised: bool },
    /// The task's checkpoint. `empty_stops` counts how often the task was stopped to save a
    /// checkpoint, but saved nothing.
    Checkpoint { run_time: Span, files: u64, empty_stops: u8 },
    /// The task has produced or read an output that was lost, and then recomputed with different
    /// contents.
    MixedInput(MixedInput),
    /// A file at the master. `references` counts its uses in tasks, shared task settings and
    /// results.
    FileAtMaster { references: u64, keeper: FileKeeper },
    /// A file at `foreman`, or at the sender if `foreman` is `None`. `cached` is `None` if the
    /// cache does not know the file.
    FileAtForeman { foreman: Option<Peer>, cached: Option<FileInCache> },
    /// A status note, for example that a foreman has not answered.
    Note(Note),
}

/// Where a task is, or why it waits.
///
/// A `child` is `None` if it has left.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CurrentState {
    /// The task waits at the master.
    Waiting(Wait),
    /// The task was leased to `child` before its predecessors finished. When they do, `child`
    /// starts it without involving the master.
    LeasedAhead { wait: Wait, child: Option<Peer> },
    /// `child` runs the task, or holds it until a slot is free.
    Leased { attempt_no: AttemptNo, child: Option<Peer> },
    /// The task was leased ahead and has run at `child`. It depends on `predecessor`, so the master
    /// must accept the predecessor's result first.
    Unconfirmed { child: Option<Peer>, predecessor: TaskId },
    /// The task has run at `child`, and the master has yet to download `files` result files.
    Arriving { child: Option<Peer>, files: u64, is_disk_full: bool },
    /// The task has an outcome that no user has collected.
    Undelivered(TaskEnd),
    /// A user has collected the outcome.
    Delivered,
    /// The master was restored from a backup that did not have the task.
    LostInRestore,
    /// No task has had this number.
    NeverSubmitted,
    /// The task has run, and an output is being written to this destination. Includes the last
    /// write failure, if any.
    Storing(crate::task::DataPlace, Option<crate::wire::WriteFailure>),
}

/// An event in a task's history. `Child` identifies a worker or foreman.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskEvent<Child> {
    /// A user's submit was accepted.
    Submitted,
    /// The task runs again under this number.
    SubmittedAgain(TaskId),
    /// An attempt was leased to a child.
    Leased(AttemptNo, Child),
    /// An attempt was leased to the site that holds the task's unfinished predecessors.
    LeasedAhead(AttemptNo, Child),
    /// An attempt was discarded, because it used a predecessor's result that the master did not
    /// accept.
    Discarded(AttemptNo),
    /// A speculative copy of a slow attempt runs at this child.
    SpeculativeRun(AttemptNo, Child),
    /// A reconnecting child reported that it holds this attempt, and the master adopted it.
    Adopted(AttemptNo, Child),
    /// An attempt ended without an outcome.
    Lost(AttemptNo, Loss),
    /// An attempt was returned before it had begun.
    Returned(AttemptNo),
    /// An attempt failed, and another follows.
    Retried(AttemptNo),
    /// An attempt exceeded its limit for this resource, and the next attempt gets more.
    NeedsMore(AttemptNo, Resource),
    /// An attempt used an instruction that its worker's CPU lacks. The number is that CPU's x86-64
    /// level, and the next attempt gets a higher level.
    NeedsProcessor(AttemptNo, u8),
    /// An attempt was interrupted, and the next attempt resumes from its checkpoint.
    Interrupted(AttemptNo),
    /// An attempt was interrupted without a new checkpoint, and the next attempt resumes from the
    /// previous checkpoint.
    SavedNothing(AttemptNo),
    /// An attempt that was considered lost has reappeared, and is further along than the attempt
    /// that replaced it.
    Overtaken(AttemptNo),
    /// An attempt has ended; its files are being fetched.
    Arriving(AttemptNo),
    /// The task succeeded after this run time.
    Succeeded(Span),
    /// The task ended without success.
    Ended(Box<TaskEnd>),
    /// A user cancelled the task.
    Cancelled,
    /// This person tried to cancel the task, but is not its submitter.
    CancelRefused(Box<str>),
    /// An attempt failed immediately at a child, which may be at fault. The next attempt runs
    /// elsewhere.
    Moved(AttemptNo, Child, Box<Failure>),
    /// An attempt was still running when this batch job ended.
    JobEnded(AttemptNo, Box<JobEnd>),
}

/// The summary of an outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskEnd {
    /// The task succeeded.
    Done {
        worker: String,
        /// The wall-clock run time.
        wall: Span,
    },
    Failed(Failure),
    Cancelled,
}

/// The process that keeps a site output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileKeeper {
    /// The file is not a site output.
    None,
    Master,
    Child(Peer),
}

/// A file that a foreman's cache knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileInCache {
    pub state: CacheState,
    /// Whether the file is kept until a master frees it.
    pub is_retained: bool,
    pub bytes: u64,
    /// The number of tasks and results that currently need the file.
    pub pins: u32,
    /// The number of times that a task needed the file.
    pub wanted: u32,
    /// The number of times that the file was fetched.
    pub fetches: u32,
}

/// Whether a cache has the bytes of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CacheState {
    /// The cache has the whole file.
    Stored,
    /// The cache is downloading the file, and serves the parts that have arrived.
    Streaming,
    /// The cache is downloading the file.
    Fetching,
    /// No connected process has the file.
    Missing,
}

impl Sentence<Explanation> {
    /// Attributes a line about a file to `foreman`, so that the foreman's parent can forward it.
    #[must_use]
    pub fn relayed_from(mut self, foreman: &Peer) -> Sentence<Explanation> {
        if let Sentence::Typed(line) = &mut self
            && let Explanation::FileAtForeman { foreman: origin, .. }
            | Explanation::Note(Note { origin, .. }) = &mut **line
        {
            origin.get_or_insert_with(|| foreman.clone());
            return self;
        }
        Sentence::cut_text(&format!("{foreman}: {self}"))
    }

    /// Returns the task and its reason, if this line says that a task waits in the master's queue.
    pub fn wait(&self) -> Option<(TaskId, &Wait)> {
        let Explanation::State { task, state: CurrentState::Waiting(wait) } = self.typed()? else {
            return None;
        };
        Some((*task, wait))
    }

    /// Returns whether this line reports a state in which something may be delaying the task. A
    /// task that is simply next in the queue does not count as delayed.
    pub fn may_wait(&self) -> bool {
        match self {
            Sentence::Typed(line) => {
                matches!(&**line, Explanation::State { state, .. } if state.may_wait())
            }
            // The reason is too long to be sent with its type.
            Sentence::Text(_) => true,
        }
    }

    /// Whether this line says that a site or worker has the task.
    pub fn is_leased(&self) -> bool {
        matches!(self, Sentence::Typed(line) if matches!(&**line, Explanation::State { state: CurrentState::Leased { .. }, .. }))
    }

    /// Returns whether this line says that no worker accepts a function-call task. Returns `false`
    /// if a worker pool has added a note about the wait.
    pub fn is_refused_call(&self) -> bool {
        self.wait().is_some_and(|(_, wait)| {
            wait.pool_notes.is_empty()
                && matches!(
                    wait.cause,
                    WaitCause::NoFeatures { is_call: true, .. }
                        | WaitCause::NotServed { is_call: true }
                )
        })
    }

    /// Returns a description of the cause, if this line reports a lost attempt.
    pub fn loss_text(&self) -> Option<&str> {
        let Explanation::Event { event: TaskEvent::Lost(_, loss), .. } = self.typed()? else {
            return None;
        };
        Some(describe_loss(*loss))
    }
}

impl CurrentState {
    fn may_wait(&self) -> bool {
        match self {
            CurrentState::Waiting(wait) => {
                wait.cause != WaitCause::Next || !wait.pool_notes.is_empty()
            }
            CurrentState::LeasedAhead { .. } | CurrentState::Leased { .. } => true,
            CurrentState::Storing(_, obstacle) => obstacle.is_some(),
            CurrentState::Arriving { is_disk_full, .. } => *is_disk_full,
            CurrentState::Unconfirmed { .. }
            | CurrentState::Undelivered(_)
            | CurrentState::Delivered
            | CurrentState::LostInRestore
            | CurrentState::NeverSubmitted => false,
        }
    }
}

impl<Child> TaskEvent<Child> {
    /// Returns the event for a task's outcome. A success allocates nothing, because thousands of
    /// tasks succeed each second.
    pub fn of_outcome(outcome: &Outcome) -> TaskEvent<Child> {
        match &outcome.kind {
            OutcomeKind::Ran { ran, .. } if ran.result.is_ok() => {
                TaskEvent::Succeeded(ran.measured.wall)
            }
            OutcomeKind::Ran { .. } | OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => {
                TaskEvent::Ended(Box::new(TaskEnd::of(outcome)))
            }
        }
    }

    /// Converts the event's child, if it has one.
    pub fn map_child<Other>(self, convert: impl FnOnce(Child) -> Other) -> TaskEvent<Other> {
        match self {
            TaskEvent::Leased(attempt, child) => TaskEvent::Leased(attempt, convert(child)),
            TaskEvent::LeasedAhead(attempt, child) => {
                TaskEvent::LeasedAhead(attempt, convert(child))
            }
            TaskEvent::SpeculativeRun(attempt, child) => {
                TaskEvent::SpeculativeRun(attempt, convert(child))
            }
            TaskEvent::Adopted(attempt, child) => TaskEvent::Adopted(attempt, convert(child)),
            TaskEvent::Moved(attempt, child, failure) => {
                TaskEvent::Moved(attempt, convert(child), failure)
            }
            TaskEvent::JobEnded(attempt, job) => TaskEvent::JobEnded(attempt, job),
            TaskEvent::Submitted => TaskEvent::Submitted,
            TaskEvent::SubmittedAgain(task) => TaskEvent::SubmittedAgain(task),
            TaskEvent::Discarded(attempt) => TaskEvent::Discarded(attempt),
            TaskEvent::Lost(attempt, loss) => TaskEvent::Lost(attempt, loss),
            TaskEvent::Returned(attempt) => TaskEvent::Returned(attempt),
            TaskEvent::Retried(attempt) => TaskEvent::Retried(attempt),
            TaskEvent::NeedsMore(attempt, resource) => TaskEvent::NeedsMore(attempt, resource),
            TaskEvent::NeedsProcessor(attempt, level) => TaskEvent::NeedsProcessor(attempt, level),
            TaskEvent::Interrupted(attempt) => TaskEvent::Interrupted(attempt),
            TaskEvent::SavedNothing(attempt) => TaskEvent::SavedNothing(attempt),
            TaskEvent::Overtaken(attempt) => TaskEvent::Overtaken(attempt),
            TaskEvent::Arriving(attempt) => TaskEvent::Arriving(attempt),
            TaskEvent::Succeeded(wall) => TaskEvent::Succeeded(wall),
            TaskEvent::Ended(end) => TaskEvent::Ended(end),
            TaskEvent::Cancelled => TaskEvent::Cancelled,
            TaskEvent::CancelRefused(name) => TaskEvent::CancelRefused(name),
        }
    }
}

impl TaskEnd {
    /// Returns the summary of an outcome.
    pub fn of(outcome: &Outcome) -> TaskEnd {
        match &outcome.kind {
            OutcomeKind::Ran { ran, .. } => match &ran.result {
                Ok(()) => TaskEnd::Done { worker: ran.worker.to_string(), wall: ran.measured.wall },
                Err(Failure::Cancelled) => TaskEnd::Cancelled,
                Err(failure) => TaskEnd::Failed(failure.clone()),
            },
            OutcomeKind::GivenUp(failure) => TaskEnd::Failed(failure.clone()),
            OutcomeKind::Cancelled => TaskEnd::Cancelled,
        }
    }
}
