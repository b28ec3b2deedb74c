//! The lines of `muster explain`: the history and the state of a task, and the locations of a file.

use serde::{Deserialize, Serialize};

use super::{Note, Sentence, Wait, WaitCause};
use crate::legacy::sentences;
use crate::outcome::{Failure, Loss, MixedInput, Outcome, OutcomeKind, Resource};
use crate::text::explanation_text::describe_loss;
use crate::wire::JobEnd;
use crate::{AttemptNo, Peer, Resources, Span, TaskId};

/// A line about a task or a file. New variants go to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Explanation {
    /// The present `state` of `task`. It is the last line.
    State { task: TaskId, state: CurrentState },
    /// An `event` of the task. Its child is none if that has left.
    Event {
        age: Span,
        event: TaskEvent<Option<Peer>>,
    },
    /// The history lacks its first `count` events.
    EarlierEvents { count: u64 },
    /// The invited person `name` has submitted the task.
    Submitter { name: String },
    /// The task is number `row`, from 1, of a submit of `tasks` that begins with `first`.
    Submit {
        row: u64,
        tasks: u64,
        first: TaskId,
        age: Span,
    },
    /// The task gets other `resources` than it asks for: `is_raised` after an attempt of its own,
    /// and otherwise by the use of its category.
    Allocation {
        resources: Resources,
        is_raised: bool,
    },
    /// The task's checkpoint. `empty_stops` counts the periodic stops that saved nothing.
    Checkpoint {
        run_time: Span,
        files: u64,
        empty_stops: u8,
    },
    /// The task has made or read an output that exists in two forms.
    MixedInput(MixedInput),
    /// A file at the master: the number of tasks, templates and results that refer to it.
    FileAtMaster { references: u64, keeper: FileKeeper },
    /// A file at `foreman`, or at the sender. `cached` is none if its cache does not know it.
    FileAtForeman {
        foreman: Option<Peer>,
        cached: Option<FileInCache>,
    },
    /// A note, such as that a foreman has not answered.
    Note(Note),
}

/// Where a task is, or why it waits. New variants go to the end.
///
/// A `child` is none if it has left.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum CurrentState {
    /// It waits at the master.
    Waiting(Wait),
    /// It waits, and `child` starts it without the master.
    LeasedAhead { wait: Wait, child: Option<Peer> },
    /// `child` runs it, or holds it for a slot.
    Leased {
        attempt_no: AttemptNo,
        child: Option<Peer>,
    },
    /// It has run at `child`, and its result counts after that of `predecessor`.
    Unconfirmed {
        child: Option<Peer>,
        predecessor: TaskId,
    },
    /// It has run at `child`, and the master lacks so many `files` of its result.
    Arriving {
        child: Option<Peer>,
        files: u64,
        is_disk_full: bool,
    },
    /// It has an outcome that no user has taken.
    Undelivered(TaskEnd),
    /// A user has taken its outcome.
    Delivered,
    /// The master was restored from a copy that did not have it.
    LostInRestore,
    /// No task has had this number.
    NeverSubmitted,
    /// It has run, and an output is being written to this place. The last try may have failed.
    Storing(crate::task::DataPlace, Option<crate::wire::WriteFailure>),
}

/// The events of a task at its master. `Child` names a worker or foreman. New variants go to the
/// end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskEvent<Child> {
    /// A user's submit was accepted.
    Submitted,
    /// The task runs again under this number.
    SubmittedAgain(TaskId),
    /// An attempt was leased to a child.
    Leased(AttemptNo, Child),
    /// An attempt was leased to the site of the task's open predecessors.
    LeasedAhead(AttemptNo, Child),
    /// An attempt has followed a run of a predecessor that does not count.
    Discarded(AttemptNo),
    /// A slow attempt runs at this child, too.
    SpeculativeRun(AttemptNo, Child),
    /// An attempt that a child's inventory listed goes on.
    Adopted(AttemptNo, Child),
    /// An attempt ended without an outcome.
    Lost(AttemptNo, Loss),
    /// An attempt was returned before it had begun.
    Returned(AttemptNo),
    /// An attempt failed, and another follows.
    Retried(AttemptNo),
    /// An attempt took more of this than it may, and another gets more.
    NeedsMore(AttemptNo, Resource),
    /// An attempt hit an instruction that this CPU level lacks, so the next attempt uses a higher
    /// level.
    NeedsProcessor(AttemptNo, u8),
    /// An attempt was interrupted, and another goes on with what it has saved.
    Interrupted(AttemptNo),
    /// An attempt was interrupted without a new checkpoint, and another goes on from the previous.
    SavedNothing(AttemptNo),
    /// An attempt that was given up is back, and is ahead of the leased one.
    Overtaken(AttemptNo),
    /// An attempt has ended; its files are being fetched.
    Arriving(AttemptNo),
    /// The task succeeded after this run time.
    Succeeded(Span),
    /// The task has another outcome.
    Ended(Box<TaskEnd>),
    /// A user cancelled the task.
    Cancelled,
    /// This person wanted to cancel the task of somebody else.
    CancelRefused(Box<str>),
    /// An attempt failed at once at a child, which may be at fault. Another runs elsewhere.
    Moved(AttemptNo, Child, Box<Failure>),
    /// An attempt ran at the end of this job.
    JobEnded(AttemptNo, Box<JobEnd>),
}

/// The summary of an outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskEnd {
    /// The task succeeded.
    Done {
        /// The worker that ran it.
        worker: String,
        /// Its run time.
        wall: Span,
    },
    /// The task failed.
    Failed(Failure),
    /// The task was cancelled.
    Cancelled,
}

/// The process that keeps an output which is not sent to the user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileKeeper {
    /// The file is no such output.
    None,
    /// The master.
    Master,
    /// This child.
    Child(Peer),
}

/// A file that a foreman's cache knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileInCache {
    /// Whether its bytes are there.
    pub state: CacheState,
    /// Whether it stays until a master frees it.
    pub is_retained: bool,
    /// Its length.
    pub bytes: u64,
    /// The tasks and results that need it now.
    pub pins: u32,
    /// The number of times that a task wanted it.
    pub wanted: u32,
    /// The number of times that it was fetched.
    pub fetches: u32,
}

/// Whether a cache has the bytes of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CacheState {
    /// It has all.
    Stored,
    /// The cache is downloading the file, and serves the parts that have arrived.
    Streaming,
    /// It receives them.
    Fetching,
    /// No connected process has them.
    Missing,
}

impl Sentence<Explanation> {
    /// Returns a line about a file as the parent of `foreman` passes it on.
    #[must_use]
    pub fn relayed_from(mut self, foreman: &Peer) -> Sentence<Explanation> {
        if let Sentence::Typed(line) = &mut self
            && let Explanation::FileAtForeman {
                foreman: origin, ..
            }
            | Explanation::Note(Note { origin, .. }) = &mut **line
        {
            origin.get_or_insert_with(|| foreman.clone());
            return self;
        }
        Sentence::cut_text(&format!("{foreman}: {self}"))
    }

    /// Returns the task and its reason, if this line says that a task waits in the master's queue.
    pub fn wait(&self) -> Option<(TaskId, &Wait)> {
        let Explanation::State {
            task,
            state: CurrentState::Waiting(wait),
        } = self.typed()?
        else {
            return None;
        };
        Some((*task, wait))
    }

    /// Whether this line gives the state of a task that may wait for more than the next free slot.
    pub fn may_wait(&self) -> bool {
        match self {
            Sentence::Typed(line) => {
                matches!(&**line, Explanation::State { state, .. } if state.may_wait())
            }
            Sentence::Text(text) => sentences::says_waiting(text),
        }
    }

    /// Whether this line says that a site or worker has the task.
    pub fn is_leased(&self) -> bool {
        matches!(self, Sentence::Typed(line) if matches!(&**line, Explanation::State { state: CurrentState::Leased { .. }, .. }))
    }

    /// Whether this line says that no worker accepts a call, and has no notes from pools.
    pub fn is_refused_call(&self) -> bool {
        if let Sentence::Text(text) = self {
            return sentences::is_refused_call(text);
        }
        self.wait().is_some_and(|(_, wait)| {
            wait.pool_notes.is_empty()
                && matches!(
                    wait.cause,
                    WaitCause::NoFeatures { is_call: true, .. }
                        | WaitCause::NotServed { is_call: true }
                )
        })
    }

    /// Returns the cause in words, if this line says that an attempt was lost.
    pub fn loss_text(&self) -> Option<&str> {
        if let Sentence::Text(text) = self {
            return sentences::loss_in(text);
        }
        let Explanation::Event {
            event: TaskEvent::Lost(_, loss),
            ..
        } = self.typed()?
        else {
            return None;
        };
        Some(describe_loss(*loss))
    }

    /// Returns the person, if this line says who has submitted the task.
    pub fn submitter(&self) -> Option<&str> {
        if let Sentence::Text(text) = self {
            return sentences::submitter_in(text);
        }
        let Explanation::Submitter { name } = self.typed()? else {
            return None;
        };
        Some(name)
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
    /// Returns the event that a task has its outcome. Thousands of tasks a second succeed, so that
    /// case allocates nothing.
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

    /// Returns the event with another name for its child.
    pub fn map_child<Other>(self, rename: impl FnOnce(Child) -> Other) -> TaskEvent<Other> {
        match self {
            TaskEvent::Leased(no, child) => TaskEvent::Leased(no, rename(child)),
            TaskEvent::LeasedAhead(no, child) => TaskEvent::LeasedAhead(no, rename(child)),
            TaskEvent::SpeculativeRun(no, child) => TaskEvent::SpeculativeRun(no, rename(child)),
            TaskEvent::Adopted(no, child) => TaskEvent::Adopted(no, rename(child)),
            TaskEvent::Moved(no, child, failure) => TaskEvent::Moved(no, rename(child), failure),
            TaskEvent::JobEnded(no, job) => TaskEvent::JobEnded(no, job),
            TaskEvent::Submitted => TaskEvent::Submitted,
            TaskEvent::SubmittedAgain(task) => TaskEvent::SubmittedAgain(task),
            TaskEvent::Discarded(no) => TaskEvent::Discarded(no),
            TaskEvent::Lost(no, loss) => TaskEvent::Lost(no, loss),
            TaskEvent::Returned(no) => TaskEvent::Returned(no),
            TaskEvent::Retried(no) => TaskEvent::Retried(no),
            TaskEvent::NeedsMore(no, resource) => TaskEvent::NeedsMore(no, resource),
            TaskEvent::NeedsProcessor(no, level) => TaskEvent::NeedsProcessor(no, level),
            TaskEvent::Interrupted(no) => TaskEvent::Interrupted(no),
            TaskEvent::SavedNothing(no) => TaskEvent::SavedNothing(no),
            TaskEvent::Overtaken(no) => TaskEvent::Overtaken(no),
            TaskEvent::Arriving(no) => TaskEvent::Arriving(no),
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
                Ok(()) => TaskEnd::Done {
                    worker: ran.worker.to_string(),
                    wall: ran.measured.wall,
                },
                Err(Failure::Cancelled) => TaskEnd::Cancelled,
                Err(failure) => TaskEnd::Failed(failure.clone()),
            },
            OutcomeKind::GivenUp(failure) => TaskEnd::Failed(failure.clone()),
            OutcomeKind::Cancelled => TaskEnd::Cancelled,
        }
    }
}
