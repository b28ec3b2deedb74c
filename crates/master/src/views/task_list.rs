//! Builds task lists for users, and defines the master's interface to the event log.
//!
//! Open tasks come from the master's state. Ended tasks come from the event log, a file of limited
//! size that the driver keeps. The log may already have dropped an ended task. If that task was
//! unsuccessful, or the user has not fetched its outcome yet, the master's state supplies the
//! details that it still has.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_proto::logs::core_times::CoreTimes;
use muster_proto::logs::load_history::LoadSample;
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::logs::task_work::TaskWork;
use muster_proto::machine::Output;
use muster_proto::outcome::{Failure, Outcome, OutcomeKind};
use muster_proto::task::{Argv, InputFile, Template};
use muster_proto::task_set::tasks_of;
use muster_proto::wire::{Frame, KnownState, PoolSummary};
use muster_proto::{LinkId, Lsn, Peer, TaskId};

use crate::attempts::live_tasks::{LiveTask, TaskStage};
use crate::views::phases::PhaseView;
use crate::{DurableState, Effect, LogQuestion, MasterEvent, OpenTask};

/// A request from the master to its event log.
#[derive(Debug)]
pub enum LogRequest {
    /// Add an event.
    Add(LogEntry),
    /// Find the ended tasks from `first` to `last`, and return them together with the open ones.
    List {
        /// The link to reply on.
        link: LinkId,
        /// The start of the range.
        first: TaskId,
        /// The inclusive end of the range.
        last: TaskId,
        /// The first open tasks in the range, at most `LISTED_MAX`.
        open: Vec<TaskRecord>,
        /// The unsuccessful and undelivered tasks in the range, in case the log lacks them.
        ended: Vec<TaskRecord>,
    },
    /// Answer an `Inspect` query.
    Answer {
        /// The link to reply on.
        link: LinkId,
        /// The request number, which the reply repeats.
        ask: u64,
        /// What to look up in the log.
        question: LogQuestion,
    },
}

/// An event for the event log.
#[derive(Clone, Debug)]
pub struct LogEntry {
    /// The journal record that the event belongs to.
    pub lsn: Lsn,
    pub event: LogEvent,
    /// Whether the event happened before this process started.
    pub is_replayed: bool,
}

/// An event in the history of tasks.
#[derive(Clone, Debug)]
pub enum LogEvent {
    /// Tasks were submitted.
    Submitted {
        /// The first of the consecutive task numbers.
        first: TaskId,
        /// How many tasks were submitted.
        count: u64,
        /// The invited person who submitted the tasks, or `None` for the owner.
        submitter: Option<String>,
    },
    /// Tasks were handed to a worker or foreman.
    Started {
        /// The worker or foreman.
        peer: Peer,
        /// The tasks that were leased to `peer`.
        tasks: Vec<TaskId>,
    },
    /// The complete list of pools, after a possible change.
    Pools(Vec<PoolSummary>),
    /// The problems of the latest status. The event belongs to no journal record.
    Problems(Vec<muster_proto::logs::event::LoggedProblem>),
    /// A sample of the project's load is complete.
    Sampled(LoadSample),
    /// Tasks have their outcomes.
    Ended(Vec<TaskWithOutcome>),
    /// Failed tasks were resubmitted as new tasks. Each pair holds the old and the new number.
    Retried(Vec<(TaskId, TaskId)>),
    /// A successful task's files may be corrupt, because two attempts ran in its directory at once.
    Overlapped(TaskId),
    /// Successful tasks count as failed, because these outputs were lost before their delivery.
    OutputsLost(Vec<(TaskId, muster_proto::RelPath)>),
    /// A person's name and total core time, according to the master's usage accounting.
    CoreTimeUsed(String, muster_proto::Span),
    /// The capacity of a worker, or of a foreman's workers, has changed.
    Slots {
        /// The worker or foreman.
        peer: Peer,
        /// How many one-core tasks `peer` can run at once, or 0 if it has disconnected.
        slots: u32,
        /// The sizes of the workers.
        workers: Vec<muster_proto::logs::event::LoggedWorkers>,
    },
    /// An attempt has ended, and the task will run again under the same number.
    Repeated {
        task: TaskId,
        /// A one-word reason, such as `failed` or `interrupted`.
        cause: &'static str,
    },
}

/// The event log's reply to a user.
#[derive(Debug)]
pub struct LogReply {
    /// The link to send the reply on.
    pub link: LinkId,
    pub frame: Frame,
}

/// A finished task, with the details that the event log records.
#[derive(Clone, Debug)]
pub struct TaskWithOutcome {
    pub outcome: Outcome,
    /// The command line.
    pub argv: Argv,
    /// The settings that the task shared with other tasks.
    pub template: Arc<Template>,
    /// The submitted inputs, excluding the template's. Empty if the task succeeded.
    pub inputs: Box<[InputFile]>,
    /// The total size of the task's own inputs, excluding the template's.
    pub input_bytes: u64,
    /// The task's files, predecessors and settings.
    pub work: TaskWork,
}

impl TaskWithOutcome {
    fn new(state: &DurableState, outcome: &Outcome) -> Option<TaskWithOutcome> {
        let open = state.open.get(&outcome.task)?;
        let inputs = if outcome.is_done() {
            Box::default()
        } else {
            open.body.submitted_files().cloned().collect()
        };
        let template = &state.templates.get(&open.template)?.template;
        let run_result = if let OutcomeKind::Ran { ran: run_result, .. } = &outcome.kind {
            Some(&**run_result)
        } else {
            None
        };
        Some(TaskWithOutcome {
            work: TaskWork::of(template, &open.body, run_result),
            outcome: outcome.clone(),
            argv: state.argv(open),
            template: Arc::clone(template),
            inputs,
            input_bytes: bytes_of(open.body.files()),
        })
    }

    /// Returns the record that task lists show for this task.
    pub fn record(&self, ended_ms: Option<u64>) -> TaskRecord {
        let mut record = TaskRecord::ended(&self.outcome, &self.argv, ended_ms);
        record.is_in_bash = self.outcome.is_in_bash(self.template.prefers_bash);
        record.category.clone_from(&self.template.category);
        record.submitter.clone_from(&self.template.submitter);
        record.set_batch_job(&self.template);
        record.cores_milli = self.template.request().resources.cores_milli;
        record.fast_abort_percent = self.template.policy.fast_abort_percent;
        if let OutcomeKind::Ran { ran: run_result, .. } = &self.outcome.kind {
            record.cores_milli = used_cores_milli(&self.template, run_result);
            record.input_bytes = bytes_of(self.template.files()).saturating_add(self.input_bytes);
            record.output_bytes =
                run_result.files().map(|file| file.bytes).fold(0, u64::saturating_add);
        }
        if record.state == TaskState::Failed {
            let inputs = self.template.files().chain(&self.inputs);
            let names = inputs.map(|input| input.name.to_string());
            record.inputs = names.take(INPUTS_NAMED_MAX).collect();
        }
        record
    }
}

fn used_cores_milli(template: &Template, run_result: &muster_proto::outcome::RunResult) -> u32 {
    match run_result.measured.cores_milli {
        0 => template.request().resources.cores_milli,
        measured_cores => measured_cores,
    }
}

impl LogEntry {
    /// Adds the core time of the tasks that end with this entry.
    pub(crate) fn add_core_time(&self, sums: &mut CoreTimes) {
        let LogEvent::Ended(tasks) = &self.event else {
            return;
        };
        for TaskWithOutcome { outcome, template, .. } in tasks {
            if let OutcomeKind::Ran { ran: run_result, .. } = &outcome.kind {
                sums.add(
                    template.submitter.as_deref(),
                    used_cores_milli(template, run_result),
                    run_result.measured.wall,
                );
            }
        }
    }

    /// Returns the log entry for the journal record `event`, if it has one. Call this before
    /// applying the event to `state`.
    pub(crate) fn of(state: &DurableState, lsn: Lsn, event: &MasterEvent) -> Option<LogEntry> {
        let event = match event {
            MasterEvent::Submitted(submitted) => LogEvent::Submitted {
                first: submitted.first,
                submitter: state.submitters.of(submitted.first).map(str::to_owned),
                count: submitted.tasks.len() as u64,
            },
            MasterEvent::Accounted(outcomes) => {
                let tasks = outcomes.iter();
                let tasks = tasks.filter_map(|outcome| TaskWithOutcome::new(state, outcome));
                LogEvent::Ended(tasks.collect())
            }
            MasterEvent::Overlapped(task) => LogEvent::Overlapped(*task),
            MasterEvent::OutputsLost(files) => LogEvent::OutputsLost(state.failures_by_loss(files)),
            MasterEvent::Retried(tasks) => LogEvent::Retried(tasks.clone()),
            MasterEvent::Opened(_)
            | MasterEvent::NewIncarnation(_)
            | MasterEvent::EpochRaised(_)
            | MasterEvent::TemplatesNumbered(_)
            | MasterEvent::SessionsEnded(_)
            | MasterEvent::Delivered(_)
            | MasterEvent::Leased(_)
            | MasterEvent::Cleared(_)
            | MasterEvent::Kept(..)
            | MasterEvent::Freed(_)
            | MasterEvent::Dropped(_)
            | MasterEvent::Drained(_)
            | MasterEvent::SiteLinked(_)
            | MasterEvent::SiteForgotten(_)
            | MasterEvent::Reserved(..)
            | MasterEvent::Unreserved(_)
            | MasterEvent::Updated(_)
            | MasterEvent::Held(_)
            | MasterEvent::Released(_)
            | MasterEvent::LaterTasksUpdated(..)
            | MasterEvent::Used(_)
            | MasterEvent::DataSite(..)
            | MasterEvent::SubmittedBy(..)
            | MasterEvent::Ready(_)
            | MasterEvent::Received(..)
            | MasterEvent::Checkpointed(..)
            | MasterEvent::AttemptFailed(..)
            | MasterEvent::Outdated(..)
            | MasterEvent::LeasedAhead(_)
            | MasterEvent::Amended(_)
            | MasterEvent::OutputsDropped(_)
            | MasterEvent::KeysReclaimed(_)
            | MasterEvent::KeysReleased(_)
            | MasterEvent::DataRead(..)
            | MasterEvent::StreamsPacked(..)
            | MasterEvent::Restored(_) => return None,
        };
        Some(LogEntry { lsn, event, is_replayed: false })
    }
}

impl DurableState {
    /// Returns the job description of an open task that was submitted with the emulated `sbatch`.
    pub(crate) fn batch_job(&self, task: TaskId) -> Option<&str> {
        self.templates.get(&self.open.get(&task)?.template)?.template.batch_job.as_deref()
    }

    /// Builds the record of a finished task that is undelivered, failed or cancelled.
    pub(crate) fn ended_record(&self, task: TaskId) -> TaskRecord {
        let failed_task = self.failed.get(task);
        let argv = failed_task.map(|failed_task| self.argv(failed_task)).unwrap_or_default();
        let mut record = match self.undelivered.get(&task) {
            Some(outcome) => TaskRecord::ended(&outcome, &argv, None),
            None => TaskRecord {
                state: if self.end_state(task) == KnownState::Cancelled {
                    TaskState::Cancelled
                } else {
                    TaskState::Failed
                },
                failure: failed_task
                    .and_then(|failed_task| self.prevented_by(&failed_task.body))
                    .map(Failure::Dependency),
                ..TaskRecord::waiting(task, &argv)
            },
        };
        record.retried_as = self.failed.retried_as(task);
        record.is_partial = failed_task.is_none();
        record.has_checkpoints =
            failed_task.is_some_and(|failed_task| failed_task.body.checkpoint().is_some());
        if let Some(shared) =
            failed_task.and_then(|failed_task| self.templates.get(&failed_task.template))
        {
            record.category.clone_from(&shared.template.category);
            record.set_batch_job(&shared.template);
        }
        record
    }

    /// Returns a task's command line as shown in lists.
    fn argv(&self, task: &OpenTask) -> Argv {
        let task_argv = &task.body.argv;
        let shared = self.templates.get(&task.template);
        shared.map_or_else(
            || task_argv.shortened(),
            |shared| shared.template.command.listed(task_argv),
        )
    }
}

/// Lists tasks. If there are too many, lists the tasks with the lowest numbers.
pub(crate) fn list_tasks(
    view: PhaseView<'_>,
    link: LinkId,
    first: TaskId,
    last: TaskId,
    out: &mut Vec<Effect>,
) {
    let open = view.state.open.range(first..=last);
    let open = open.take(LISTED_MAX);
    let open = open.map(|(task, open)| open_record(view, task, open));
    let failed = view.state.unsuccessful.failed_in((first, last));
    let mut ended: BTreeSet<TaskId> = failed.flat_map(tasks_of).take(LISTED_MAX).collect();
    let cancelled = view.state.unsuccessful.cancelled_in((first, last));
    ended.extend(cancelled.flat_map(tasks_of).take(LISTED_MAX));
    let undelivered = view.state.undelivered.range(first..=last);
    ended.extend(undelivered.take(LISTED_MAX).map(|(task, _)| task));
    let ended = ended.into_iter().map(|task| view.state.ended_record(task));
    out.push(Output::Local(LogRequest::List {
        link,
        first,
        last,
        open: open.collect(),
        ended: ended.collect(),
    }));
}

/// Returns the record of a task without an outcome.
pub(crate) fn open_record(view: PhaseView<'_>, task: TaskId, open: &OpenTask) -> TaskRecord {
    let shared = view.state.templates.get(&open.template);
    let category = shared.map(|shared| shared.template.category.clone());
    let mut record = TaskRecord {
        is_in_bash: shared.is_some_and(|shared| shared.template.prefers_bash),
        category: category.unwrap_or_default(),
        has_checkpoints: shared.is_some_and(|shared| {
            shared.template.checkpoint && shared.template.batch_job.is_none()
        }),
        submitter: view.state.submitters.of(task).map(str::to_owned),
        open_phase: Some(view.open_phase(task)),
        is_held: view.state.held.contains(task),
        first_in_queue: view.leases.sched.first_in_queue(view.state.key(task)).map(|key| key.task),
        ..TaskRecord::waiting(task, &view.state.argv(open))
    };
    if let Some(shared) = shared {
        record.set_batch_job(&shared.template);
    }
    let live = view.leases.tasks().get(task);
    let child = match live.map(|live| &live.stage) {
        Some(TaskStage::Leased { child, .. }) => *child,
        Some(TaskStage::Arriving { result, .. }) => result.child,
        Some(TaskStage::Ready | TaskStage::Ahead { .. }) | None => return record,
    };
    let peer = view.leases.children.peer_of(child).cloned();
    let (site, host) = peer.map_or_else(Default::default, |peer| (peer.site, peer.name));
    TaskRecord {
        state: TaskState::Running,
        site,
        host,
        // Report at least one attempt. The counter misses attempts from before the master's last
        // restart.
        attempts: live.map_or(0, LiveTask::begun_attempts).max(1),
        ..record
    }
}

fn bytes_of<'a>(inputs: impl Iterator<Item = &'a InputFile>) -> u64 {
    let bytes = inputs.map(|input| input.file.bytes);
    bytes.fold(0, u64::saturating_add)
}

/// The maximum number of input names in the record of a failed task.
const INPUTS_NAMED_MAX: usize = 20;
/// The maximum number of tasks in one answer.
pub const LISTED_MAX: usize = 1_000;
