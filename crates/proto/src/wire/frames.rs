//! Lists all frames (the messages of the wire protocol), and defines the core payloads.
//!
//! Tasks flow from a parent to its children. A child announces its capacity with `Offer`, receives
//! tasks with `Assign`, and returns their results with `Reports`, which the parent confirms with
//! `Ack`.
//!
//! A user adds tasks to a master with `Submit`, subscribes to them with `Watch`, receives
//! `Outcomes`, and confirms these with `Delivered`.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::reserve::{Reserve, ReserveOffer, WithdrawReserves};
use super::submits::CallingTask;
use super::update::{Revise, UpdateTasks, Updated};
use crate::certificates::Trust;
use crate::digest::Digest;
use crate::ids::{AttemptId, AttemptNo, Epoch, MasterId, TaskId, TemplateId};
use crate::limits::{BODY_BYTES_MAX, EXPLAINED_MAX, TASK_NUMBER_MAX};
use crate::outcome::{AttemptReport, Outcome};
use crate::protection::ProtectionCounts;
use crate::reason::{Explanation, Sentence};
use crate::resources::Resources;
use crate::submit::Rows;
use crate::tagged::{self, DecodeError};
use crate::task::{Basis, InputFile, TaskBody, Template};
use crate::time::Span;
use crate::usage::UsageRows;
use crate::wire::activity::Activity;
use crate::wire::addresses::Addresses;
use crate::wire::backlog::Backlog;
use crate::wire::catalog::{
    CatalogCancel, CatalogRequest, CatalogResponse, RaftMessage, ReplicaHello,
};
use crate::wire::data_writes::{DataWritten, WriteData};
use crate::wire::demand::{Demand, PoolCapacity};
use crate::wire::drains::Drains;
use crate::wire::inspect::{Inspect, InspectReply};
use crate::wire::interruptions::{Speculate, Vacate};
use crate::wire::job_ends::JobEnded;
use crate::wire::keys::{KeyedTasks, KeysReleased, ReleaseKeys, WorkKey};
use crate::wire::live_output::{Follow, ReadOutput, ReadOutputReply};
use crate::wire::lost_sites::ForgetSite;
use crate::wire::pools::Pools;
use crate::wire::project::ProjectInfo;
use crate::wire::retry::RetryChanged;
use crate::wire::site_data::{DataPaths, FindData, FoundData};
use crate::wire::status::{Status, StatusReply};
use crate::wire::submits::{QuerySubmit, SubmitInfo};
use crate::wire::take_over::{CopyStarted, RaiseEpoch};
use crate::wire::task_states::{DescribeQueue, QueryStates, QueueInfo, TaskStates};

/// Generates `FrameKind`, `Frame` and their codec from one list of names and numbers.
macro_rules! frames {
    ($($(#[$doc:meta])* $name:ident = $number:literal,)*) => {
        /// The kind of a frame. The numbers are part of the wire format, and are never reused.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u16)]
        pub enum FrameKind {
            $($(#[$doc])* $name = $number,)*
        }

        impl FrameKind {
            /// Every kind, by number.
            pub const ALL: &'static [FrameKind] = &[$(FrameKind::$name,)*];

            /// Returns the kind with this number.
            pub fn of(number: u16) -> Option<FrameKind> {
                match number {
                    $($number => Some(FrameKind::$name),)*
                    _ => None,
                }
            }
        }

        /// A decoded frame.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Frame {
            $($(#[$doc])* $name($name),)*
        }

        impl Frame {
            /// Returns the frame's kind.
            pub fn kind(&self) -> FrameKind {
                match self {
                    $(Frame::$name(_) => FrameKind::$name,)*
                }
            }

            pub(crate) fn encode_payload(&self, buffer: &mut Vec<u8>) {
                match self {
                    $(Frame::$name(payload) => tagged::append(payload, buffer),)*
                }
            }

            pub(crate) fn decode_payload(kind: FrameKind, payload: &[u8]) -> Result<Frame, DecodeError> {
                match kind {
                    $(FrameKind::$name => tagged::read(payload).map(Frame::$name),)*
                }
            }
        }

        $(impl From<$name> for Frame {
            fn from(payload: $name) -> Frame {
                Frame::$name(payload)
            }
        })*
    };
}

frames! {
    /// The first frame that each side sends on a link.
    Hello = 1,
    /// The capacity of a child.
    Offer = 2,
    /// Assigns tasks to a child.
    Assign = 3,
    /// Reports ended attempts to the parent.
    Reports = 4,
    /// Acknowledges reports that the parent has made durable.
    Ack = 5,
    /// Cancels attempts.
    Cancel = 6,
    /// Lists the attempts that a child holds. Sent on every new link.
    Inventory = 7,
    /// Reports started attempts, if the parent needs them to detect stragglers or to pace starts.
    Started = 8,
    /// Templates that will not be referred to again.
    RetireTemplates = 9,
    /// Tells a child which result files to keep and which to release.
    RetainFiles = 10,
    /// Attempts that are told to exit, and whose results are still wanted.
    Stop = 11,
    /// The time until a worker ends.
    TimeLeft = 12,
    /// How many more workers the pools can start, as batch jobs or over ssh.
    PoolCapacity = 13,
    /// The tasks for which pools may start workers.
    Demand = 14,
    /// The authorities and revoked keys of the federation.
    Trust = 15,
    /// Identifies the current process of a master.
    MasterProcess = 16,
    /// Asks a child to return attempts that have not started.
    Recall = 17,
    /// Pool sizes and batch job times.
    Pools = 18,
    /// A master has started from a copy of its state.
    CopyStarted = 19,
    /// The epoch that a master needs after a takeover.
    RaiseEpoch = 20,
    /// Asks a child to checkpoint attempts, if possible, and give them back.
    Vacate = 21,
    /// Requests or permits speculative copies of slow attempts.
    Speculate = 22,
    /// The name and owner of a master's project.
    ProjectInfo = 23,
    /// A child's current activity.
    Activity = 24,
    /// The tasks that wait for a slot at a site.
    Backlog = 25,
    /// Attempts that were interrupted because their batch job ended.
    JobEnded = 26,
    /// The catalog's addresses, and the receiver's address as the sender sees it.
    Addresses = 27,
    /// New tasks from a user.
    Submit = 32,
    /// The reply to [`Frame::Submit`]: the tasks are durable, or refused.
    Submitted = 33,
    /// Requests outcomes.
    Watch = 34,
    /// Outcomes for a user.
    Outcomes = 35,
    /// A user has received outcomes.
    Delivered = 36,
    /// Cancels tasks for a user.
    CancelTasks = 37,
    /// The number of cancelled tasks.
    Cancelled = 38,
    /// Requests the status.
    Status = 39,
    /// The reply to `Status`.
    StatusReply = 40,
    /// A request for the state of a task or file.
    Explain = 41,
    /// The reply to [`Frame::Explain`].
    ExplainReply = 42,
    /// Requests output of a running task.
    ReadOutput = 43,
    /// Output of a task, or the reason why it cannot be read.
    ReadOutputReply = 44,
    /// Stops tasks and returns the files that they save.
    StopTasks = 45,
    /// Runs ended tasks again.
    RetryTasks = 46,
    /// The new numbers of retried tasks.
    Retried = 47,
    /// Cancels tasks that are still waiting at the master.
    CancelWaiting = 48,
    /// Periods during which a master's tasks are kept off certain hosts.
    Drains = 49,
    /// Looks up a file in a site's storage.
    FindData = 50,
    /// The reply to [`Frame::FindData`].
    FoundData = 51,
    /// Asks for a master's task numbers and limits.
    DescribeQueue = 52,
    /// The reply to [`Frame::DescribeQueue`].
    QueueInfo = 53,
    /// Asks for the durable states of tasks.
    QueryStates = 54,
    /// The reply to [`Frame::QueryStates`].
    TaskStates = 55,
    /// Looks up an earlier submit by the same user.
    QuerySubmit = 56,
    /// The reply to [`Frame::QuerySubmit`].
    SubmitInfo = 57,
    /// Requests an outcome without marking it as delivered.
    Follow = 58,
    /// A read-only query from a monitoring view.
    Inspect = 59,
    /// The reply to [`Frame::Inspect`].
    InspectReply = 60,
    /// The reply to a [`Frame::Submit`] with idempotency keys.
    KeyedTasks = 61,
    /// Releases the idempotency keys of tasks.
    ReleaseKeys = 62,
    /// The reply to [`Frame::ReleaseKeys`].
    KeysReleased = 63,
    /// A client's request to the catalog.
    CatalogRequest = 64,
    /// Cancels a request to the catalog.
    CatalogCancel = 65,
    /// The response of the catalog.
    CatalogResponse = 66,
    /// The first frame that each side sends between two catalog replicas.
    ReplicaHello = 67,
    /// A Raft message between replicas.
    RaftMessage = 68,
    /// Runs ended tasks again with other options.
    RetryChanged = 69,
    /// A lost site that will not return.
    ForgetSite = 70,
    /// Asks a site to write an output to its storage.
    WriteData = 71,
    /// The reply to [`Frame::WriteData`].
    DataWritten = 72,
    /// The paths of inputs that come from site storage.
    DataPaths = 73,
    /// Changes a site's reserve.
    Reserve = 74,
    /// Withdraws all reserves before a master is stopped.
    WithdrawReserves = 75,
    /// Changes unfinished tasks.
    UpdateTasks = 76,
    /// The reply to [`Frame::UpdateTasks`].
    Updated = 77,
    /// Attempts whose options have changed.
    Revise = 78,
    /// Rows from a foreman's usage ledger.
    UsageRows = 79,
    /// Identifies the task inside which a client command is running.
    CallingTask = 80,
}

/// The first frame in each direction. Its encoding never changes, so that any two releases can
/// refuse each other by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The oldest version of the protocol the sender speaks.
    pub oldest: u16,
    /// The newest version of the protocol the sender speaks.
    pub newest: u16,
    /// The sender's release, for display.
    pub release: String,
}

/// The capacity of a child: the number of workers of each shape. Replaces the previous offer.
///
/// A child that is shutting down sends an offer without shapes, so that it gets no new tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The child's host name, which is matched against preferred and excluded hosts.
    pub host: String,
    /// Shapes and how many workers have each.
    pub shapes: Vec<(Resources, u32)>,
    /// The highest CPU level of the workers, from 1 to 4 on x86-64, or 0 if unknown.
    pub processor_level: u8,
    /// The workers that have features. Identical workers are listed once.
    pub featured: Vec<crate::features::FeaturedWorker>,
    /// The sites of the foremen below the sender, at any depth.
    pub sites: Vec<String>,
    /// How many workers have each protection.
    pub protection: ProtectionCounts,
    /// The workers in `shapes` that have counted resources, such as licences. Each entry is a
    /// description and the number of workers that match it.
    pub counted: Vec<(crate::counted::CountedWorker, u32)>,
    /// Whether a foreman's disk is full. Masters then let the foreman delete files that it retains
    /// only as a cache.
    pub is_disk_full: bool,
    /// A hash of a worker's Unix user and search paths, such as `PATH`. Two workers with different
    /// hashes may find different programs, so they are treated as being on different hosts.
    pub search_paths: u64,
    /// The reserve that a foreman asks for, if its rules allow one.
    pub reserve: Option<Box<ReserveOffer>>,
    /// Whether the child's disk has stalled. The child then gets no new task, and keeps its leases.
    pub is_stalled: bool,
    /// Whether a worker holds every result back, so that its slots are free before its parent knows.
    pub holds_results: bool,
}

/// Tasks of one master for a child.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assign {
    /// The master that owns the tasks.
    pub master: MasterId,
    /// The master's epoch. A child rejects the frame if it has already seen a higher epoch, because
    /// the sender has then been replaced.
    pub epoch: Epoch,
    /// The templates for `tasks` that have not been sent on this link before.
    pub templates: Vec<(TemplateId, Arc<Template>)>,
    /// The newly leased tasks.
    pub tasks: Vec<Assigned>,
    /// The entries of `tasks` that only few of the project's workers can run. A site cannot tell
    /// this itself: for example, all its workers may have GPUs while no other site has any.
    pub scarce: Vec<TaskId>,
    /// The resources that each person's tasks occupy at other sites, so that the foreman can base
    /// fair sharing on project-wide usage. The project's owner has an empty name. Replaces the
    /// previous list.
    pub usage_elsewhere: Vec<(String, Resources)>,
}

/// An assigned task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assigned {
    /// The task's number at its master.
    pub task: TaskId,
    /// The attempt number, which includes an epoch. That is the frame's epoch, unless the attempt
    /// began before the master restarted.
    #[serde(rename = "round")]
    pub attempt_no: AttemptNo,
    /// The task's template, sent in this frame or earlier on the link.
    pub template: TemplateId,
    /// The part of the task that the template does not cover.
    pub body: TaskBody,
}

/// Reports finished attempts that all belong to one master.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reports {
    /// The master that owns the tasks.
    pub master: MasterId,
    /// One report for each attempt.
    pub reports: Vec<AttemptReport>,
}

/// Reports the parent has made durable; the child may forget them and their files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    /// The master that owns the tasks.
    pub master: MasterId,
    /// The attempts whose reports are acknowledged.
    pub attempts: Vec<(TaskId, AttemptNo)>,
}

/// Tells attempts to exit. The child reports each attempt with the files that it saved, or as lost
/// if it never ran.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    /// The master that owns the tasks.
    pub master: MasterId,
    /// The attempts to stop.
    pub attempts: Vec<(TaskId, AttemptNo)>,
}

/// Recalls attempts that other children could start. The child reports an attempt as lost if it is
/// still waiting for a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recall {
    /// The master that owns the tasks.
    pub master: MasterId,
    /// The attempts to return if they have not started.
    pub attempts: Vec<(TaskId, AttemptNo)>,
}

/// Attempts that are no longer wanted. The child drops waiting attempts and kills running ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cancel {
    /// The master that owns the tasks.
    pub master: MasterId,
    /// The attempts to cancel.
    pub attempts: Vec<(TaskId, AttemptNo)>,
}

/// One page of the list of attempts and files that a child holds. The child sends its
/// unacknowledged reports first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The unfinished attempts that are leased to the child.
    pub held: Vec<HeldAttempt>,
    /// Whether this is the last page.
    pub last: bool,
    /// Whether the inventory is complete, so that the parent may treat unlisted attempts as lost.
    /// False while a restarted foreman is still waiting for its workers to reconnect.
    pub settled: bool,
    /// Files that a foreman retains. Their master frees any file that it does not know.
    pub retained: Vec<(MasterId, Digest)>,
    /// The attempts in a foreman's reserves that the site has not used.
    pub reserved: Vec<AttemptId>,
    /// Attempts that the site lost while its master was unreachable, each with the cause. These
    /// losses are reported before the site's results.
    pub lost: Vec<(AttemptId, crate::outcome::Loss)>,
}

/// An attempt that a child holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldAttempt {
    /// The master, task and attempt number.
    pub attempt: AttemptId,
    /// The resources that the attempt occupies.
    pub resources: Resources,
    /// The attempt's run time, including the run time of its checkpoint; zero if it has not
    /// started.
    pub run_time: Span,
    /// A checksum of the results that the attempt used from the tasks that it depends on. Only set
    /// if the attempt was leased before those tasks had finished.
    pub basis: Basis,
}

/// Attempts that began to run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Started {
    /// The master that owns the tasks.
    pub master: MasterId,
    /// The attempts that have started.
    pub attempts: Vec<(TaskId, AttemptNo)>,
}

/// The time until a worker exits on its own, for example because its batch job ends. Tasks that
/// take longer are not assigned to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeLeft {
    /// Counted from the arrival of the frame.
    pub span: Span,
}

/// Identifies one master process. The master id and epoch alone are not enough, because two
/// processes can start from copies of the same state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterProcess {
    /// Identifies the master's state, including all copies of it.
    pub master: MasterId,
    /// The epoch in which the process runs.
    pub epoch: Epoch,
    /// Drawn at random when the process started.
    pub process: u64,
}

/// Templates that will not be referred to again on this link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetireTemplates {
    /// The master that owns the templates.
    pub master: MasterId,
    /// The templates that the child may forget.
    pub templates: Vec<TemplateId>,
}

/// Tells a child which result files to keep for its parent and which to release. Sent before the
/// results are acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainFiles {
    /// The master for which the files are kept.
    pub master: MasterId,
    /// The files, and whether each is kept or freed. A later frame overrides an earlier one.
    pub files: Vec<(Digest, Retention)>,
}

/// Whether a child must keep a file for its parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Retention {
    /// The child must keep the file.
    Kept,
    /// The child may delete the file.
    Freed,
}

/// Submits new tasks. Repeating a `(session, sequence)` adds nothing, and returns the original
/// reply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submit {
    /// Drawn at random by the submitting command.
    pub session: u64,
    /// Counted from 1 within the session; one submit is under way at a time.
    pub sequence: u64,
    /// The common part of the tasks. The master reuses an equal template from an earlier submit.
    pub template: Arc<Template>,
    /// The new tasks, all of which use `template`.
    pub tasks: Vec<TaskBody>,
    /// Set in the first frame of a user's submission, which may span several frames. The master
    /// lists the submission's tasks under the key `template.submit`, and this field makes it begin
    /// that list afresh.
    ///
    /// The bytes are opaque client data that the master stores with the submit, up to
    /// `limits::SUBMIT_NOTE_BYTES_MAX`.
    pub begins: Option<Vec<u8>>,
    /// The tasks' rows in the submit's parameter table. If empty, numbering continues after the
    /// last row.
    pub rows: Vec<Rows>,
    /// Used instead of `tasks` if the tasks have several templates or idempotency keys.
    ///
    /// If the master crashes partway through a submit without keys, its reply to the resent frame
    /// may cover only the first groups.
    pub groups: Vec<TaskGroup>,
    /// Whether the new tasks are on hold from the start.
    pub is_held: bool,
}

/// Tasks of one template in a [`Submit`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskGroup {
    /// The common part of the group's tasks.
    pub template: Arc<Template>,
    /// The new tasks; at least one.
    pub tasks: Vec<TaskBody>,
    /// One key for each task, or empty. Either all tasks of a submit have keys, or none has.
    pub keys: Vec<WorkKey>,
}

impl Submit {
    /// Iterates over the submit's templates, each with its tasks.
    pub fn templates(&self) -> impl Iterator<Item = (&Template, &[TaskBody])> + Clone {
        let groups = self.groups.iter().map(|group| (&*group.template, &group.tasks[..]));
        [(&*self.template, &self.tasks[..])].into_iter().chain(groups)
    }

    /// Iterates over the files that the submit's tasks need.
    pub fn files(&self) -> impl Iterator<Item = &InputFile> {
        self.templates().flat_map(|(template, tasks)| {
            template.files().chain(tasks.iter().flat_map(TaskBody::files))
        })
    }

    /// Whether the submit's tasks have keys.
    pub fn has_keys(&self) -> bool {
        self.groups.iter().any(|group| !group.keys.is_empty())
    }
}

/// The reply to a submit, sent once its tasks are durable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submitted {
    /// The submit's sequence.
    pub sequence: u64,
    /// The first task id and the number of tasks. The ids are consecutive.
    pub result: Result<(TaskId, u32), SubmitRefusal>,
}

/// Why a master refused a submit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum SubmitRefusal {
    /// The journal cannot be written.
    #[error("the master's disk is full or failing")]
    NoSpace,
    /// The master is shutting down.
    #[error("the master is shutting down")]
    Leaving,
    /// A file that a task needs is not in the master's store, or a task that it waits for does not
    /// exist.
    #[error("an input file or a task that they depend on is missing at the master")]
    MissingFile,
    /// The master would have more than this number of open tasks.
    #[error("they would exceed the master's limit of {0} open tasks (--max-open-tasks)")]
    TooManyTasks(u64),
    /// The open tasks would take more than this many bytes of memory.
    #[error(
        "they would exceed the master's limit of {} MiB for open tasks (--max-open-memory)", .0 >> 20)]
    TooManyBytes(u64),
    /// The task numbers are used up.
    #[error("task numbers would exceed the limit of {TASK_NUMBER_MAX}: start a new project")]
    NoNumbers,
    /// The submitter asked for an output of this task, but may only use their own results.
    #[error("{0} is another person's task, and only that person may use its output files")]
    OutputOfOthers(TaskId),
}

/// Subscribes to the existing and future outcomes of these tasks. Replaces the previous watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// The first and last task of each range. A range that ends at `u64::MAX` selects only the
    /// watcher's own tasks, including future ones.
    pub ranges: Vec<(TaskId, TaskId)>,
}

/// Outcomes for a watcher.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcomes {
    /// One outcome for each task. Outcomes that were sent before a crash are sent again.
    pub outcomes: Vec<Outcome>,
    /// The number of watched tasks that have no outcome yet, or whose outcome follows in a later
    /// frame. 0 means that all outcomes have been sent.
    pub open: u64,
}

/// Confirms that the watcher has received outcomes and their files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivered {
    /// The tasks whose outcomes were received.
    pub tasks: Vec<TaskId>,
}

/// Cancels tasks that have no outcome yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelTasks {
    /// First and last task of each range.
    pub ranges: Vec<(TaskId, TaskId)>,
}

/// Stops tasks. Running tasks are told to exit, and the files that they save are returned. The
/// reply is [`Cancelled`], after all tasks have stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopTasks {
    /// Inclusive ranges.
    pub ranges: Vec<(TaskId, TaskId)>,
}

/// Cancels tasks unless they are leased to a worker or foreman. The reply is [`Cancelled`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelWaiting {
    /// Inclusive ranges.
    pub ranges: Vec<(TaskId, TaskId)>,
}

/// Retries finished tasks under new numbers. The reply is [`Retried`], and a repeated request gets
/// the same reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryTasks {
    /// Each task, with its new number if the user has already resubmitted it.
    pub tasks: Vec<(TaskId, Option<TaskId>)>,
}

/// The tasks that are being retried. A task is omitted if the master no longer has all its files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retried {
    /// Each task and its new number.
    pub tasks: Vec<(TaskId, TaskId)>,
}

/// The number of tasks that were cancelled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cancelled {
    /// How many tasks the request has cancelled.
    pub count: u64,
}

/// Requests the state of a task or file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explain {
    /// The task, range of tasks or file to explain.
    pub subject: ExplainSubject,
}

/// What an `Explain` request asks about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExplainSubject {
    /// A task's history and state. Only its master can answer.
    Task(TaskId),
    /// A file: where it is, what needs it, and how often it was transferred.
    File(Digest),
    /// An inclusive range of tasks. Only their master can answer.
    ///
    /// The reply has one JSON line with a [`TaskRecord`](crate::logs::task_record::TaskRecord) for
    /// each task, in order, for as many tasks as fit.
    Tasks(TaskId, TaskId),
}

/// The reply to an [`Explain`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExplainReply {
    /// The lines, oldest first. For `ExplainSubject::Tasks`, each line is only JSON text, without
    /// an `Explanation`.
    pub lines: Vec<Sentence<Explanation>>,
}

impl ExplainReply {
    /// Builds a reply from `lines` followed by `last`, truncating `lines` so that the reply fits in
    /// one frame.
    #[must_use]
    pub fn cut(
        lines: Vec<Sentence<Explanation>>,
        last: Vec<Sentence<Explanation>>,
    ) -> ExplainReply {
        let lines_max = EXPLAINED_MAX.saturating_sub(last.len());
        let mut bytes: usize = last.iter().map(Sentence::weight).sum();
        let fitting = lines.into_iter().take(lines_max).take_while(|line| {
            bytes += line.weight();
            bytes <= BODY_BYTES_MAX
        });
        ExplainReply { lines: fitting.chain(last).collect() }
    }
}
