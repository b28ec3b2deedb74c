//! Read-only queries to a master, and their replies.

use serde::{Deserialize, Serialize};

use super::StatusReply;
use super::bounds::{Bounded, is_line};
use super::workers::{WorkerKey, WorkerPage};
use crate::ids::{MasterId, TaskId};
use crate::limits::{NAME_BYTES_MAX, RANGES_MAX, TEXT_BYTES_MAX};
use crate::logs::load_history::LoadSample;
use crate::phase::Phase;
use crate::reason::{Explanation, Sentence};
use crate::task_set::TaskRange;

/// A read-only query from a monitoring client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspect {
    /// An id that the asking side chooses and the reply echoes.
    pub ask: u64,
    /// The data that the sender asks for.
    pub question: Question,
}

/// The reply to an [`Inspect`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InspectReply {
    /// The request's `ask` id.
    pub ask: u64,
    /// The requested data, or `Unavailable`.
    pub answer: Answer,
}

/// The data that a client asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// The [`Overview`], which the master builds without contacting any site.
    Overview,
    /// A page of all workers, including the workers below foremen, to which the query is forwarded.
    Workers {
        /// The master whose tasks are listed for each worker. `None` in a user's request, where it
        /// means the receiving master.
        master: Option<MasterId>,
        /// The last worker of the previous page.
        after: Option<WorkerKey>,
    },
    /// A page of a range's tasks, filtered by phase. The master does not know whether a leased task
    /// is queued, staging or running, so a leased task matches all three phases.
    Tasks(TaskRange, Phase),
    /// A page of the tasks in a range that wait in the same queue as the given task.
    TasksQueuedWith(TaskRange, TaskId),
    /// The largest groups of tasks that have failed with the same message.
    Failures,
    /// A page of the load samples that end after this time, in milliseconds since 1970.
    History(u64),
    /// The lines of the event log that follow a position.
    Events(LogPosition),
    /// Usage totals by account. The fields are the first hour to include, counted since 1970, and
    /// the number of accounts to skip.
    Usage(u64, u64),
}

/// The answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The receiver does not keep what is asked for, or cannot read it.
    Unavailable,
    /// The master's summary of its project.
    Overview(Box<Overview>),
    /// A page of workers.
    Workers(Box<WorkerPage>),
    /// One JSON-encoded [`TaskRecord`](crate::logs::task_record::TaskRecord) for each task, in
    /// order.
    Tasks(Vec<String>),
    /// For each group of failures: the number of tasks, and the JSON record of the first task.
    Failures(Vec<(u64, String)>),
    /// Samples, the oldest first.
    History(Vec<LoadSample>),
    /// Lines of the event log.
    Events(EventLines),
    /// A page of usage totals by account. Empty after the last account.
    Usage(Vec<(crate::usage::UsageAccount, crate::usage::Usage)>),
}

/// A project summary that uses only the master's own state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overview {
    /// The master's time in milliseconds since 1970.
    pub at_ms: u64,
    /// The master's status, without replies from foremen or links to workers.
    pub status: StatusReply,
    /// The progress of submits, ordered by task id. Lists the oldest unfinished submits and the
    /// most recent submits.
    pub submits: Vec<SubmitProgress>,
    /// A sample of the master's queues of waiting tasks: the first few in scheduling order, then a
    /// few further queues that are blocked.
    pub queues: Vec<WaitingQueue>,
}

/// The progress of a submit's tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubmitProgress {
    /// The person who submitted the tasks.
    pub person: String,
    /// The time of the submit in milliseconds since 1970.
    pub at_ms: u64,
    /// The submit's tasks. If there are too many ranges, the last ones are merged into one range,
    /// which then includes tasks of other submits.
    pub ranges: Vec<TaskRange>,
    /// Tasks without an outcome.
    pub open: u64,
    /// Tasks that succeeded.
    pub done: u64,
    /// Tasks that failed.
    pub failed: u64,
    /// Failed tasks that were retried. The new tasks belong to the submit too.
    pub retried: u64,
    /// Tasks that were cancelled.
    pub cancelled: u64,
}

/// Tasks with the same needs that wait at the master.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingQueue {
    /// The number of tasks in the queue.
    pub tasks: u64,
    /// The last task in the queue.
    pub last: TaskId,
    /// The reason why the first task waits, as `muster explain` gives it.
    pub reason: Sentence<Explanation>,
    /// Whether no connected worker can run the tasks.
    pub is_blocked: bool,
}

/// A cursor at the end of a line in the event log. Offsets shift when the older half of the log is
/// dropped, so the cursor also identifies the line by its length and hash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// The offset just after the line; 0 for the beginning of the log.
    pub offset: u64,
    /// The length of the line.
    pub line_bytes: u32,
    /// The hash of the line.
    pub line_hash: u64,
}

/// A part of the event log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventLines {
    /// Whole lines; none at the end of the log.
    pub text: String,
    /// The position after `text`, from which the next query continues.
    pub end: LogPosition,
    /// Whether the requested position was no longer in the log, so that `text` starts at the
    /// beginning.
    pub is_restart: bool,
    /// Whether `text` reaches the current end of the log.
    pub is_last: bool,
}

impl Bounded for Question {
    fn within(&self) -> bool {
        match self {
            Question::Workers { after, .. } => after.iter().all(|key| {
                let names = [&key.site, &key.name, &key.foreman];
                names.iter().all(|name| name.len() <= NAME_BYTES_MAX)
            }),
            Question::Tasks((first, last), _) | Question::TasksQueuedWith((first, last), _) => {
                first <= last
            }
            Question::Overview
            | Question::Failures
            | Question::History(_)
            | Question::Events(_)
            | Question::Usage(..) => true,
        }
    }
}

impl Bounded for Answer {
    fn within(&self) -> bool {
        let is_text = |text: &str| is_line(text, TEXT_BYTES_MAX);
        match self {
            Answer::Unavailable => true,
            Answer::Usage(sums) => {
                sums.iter().flat_map(|(account, _)| account.names()).all(|name| is_text(name))
            }
            Answer::Overview(overview) => {
                let is_within = |submit: &SubmitProgress| {
                    is_line(&submit.person, NAME_BYTES_MAX) && submit.ranges.len() <= RANGES_MAX
                };
                overview.status.within()
                    && overview.submits.iter().all(is_within)
                    && overview.queues.iter().all(|queue| queue.reason.within())
            }
            Answer::Workers(page) => page.is_within_limits(),
            Answer::Tasks(lines) => lines.iter().all(|line| is_text(line)),
            Answer::Failures(groups) => groups.iter().all(|(_, line)| is_text(line)),
            Answer::History(samples) => {
                let mut sites = samples.iter().flat_map(|sample| sample.run_ms.keys());
                sites.all(|site| is_line(site, NAME_BYTES_MAX))
            }
            Answer::Events(lines) => lines.text.split('\n').all(|line| is_line(line, usize::MAX)),
        }
    }
}
