//! The JSON record that describes a task in task listings and in a master's event log.

use serde::{Deserialize, Serialize};

use crate::Resources;
use crate::ids::TaskId;
use crate::os_text;
use crate::outcome::{Failure, Outcome, OutcomeKind};
use crate::phase::Phase;
use crate::task::{Argv, Template};
use crate::text::error_excerpt::ErrorExcerpt;
use crate::time::Span;

/// Describes a task: where it is while it is open, and its result afterwards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRecord {
    pub task: TaskId,
    pub state: TaskState,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
    /// The site that holds the task, or where the task ended; empty if there is none.
    #[serde(default)]
    pub site: String,
    /// The worker or foreman at `site`.
    #[serde(default)]
    pub host: String,
    /// When the task was submitted, in milliseconds since 1970, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submitted_ms: Option<u64>,
    /// When the master recorded the outcome, in milliseconds since 1970, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    /// When the execution ended by the worker's clock. Set only if the result reached the master
    /// late.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_ended_ms: Option<u64>,
    /// The wall-clock run time.
    #[serde(default)]
    pub wall: Span,
    /// The CPU time of the last attempt.
    #[serde(default)]
    pub cpu: Span,
    /// The peak memory use of the last attempt.
    #[serde(default)]
    pub memory_bytes: u64,
    /// The requested cores, in thousandths.
    #[serde(default)]
    pub cores_milli: u32,
    #[serde(default, skip_serializing_if = "crate::tagged::is_default")]
    pub input_bytes: u64,
    #[serde(default, skip_serializing_if = "crate::tagged::is_default")]
    pub output_bytes: u64,
    /// The run time at which the task counts as too slow, as a percentage of the mean run time in
    /// its category. For example, 300 means three times the mean.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fast_abort_percent: Option<u32>,
    /// The number of the task that retries this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retried_as: Option<TaskId>,
    /// The number of tasks with this error that a successful retry has repaired. Set only in
    /// failure summaries, where one record stands for all tasks with the same error.
    #[serde(default, skip_serializing_if = "crate::tagged::is_default")]
    pub repaired: u64,
    /// Set if an input was recomputed, and other tasks have read a different version of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mixed_input: Option<crate::outcome::MixedInput>,
    /// The number of attempts that were made.
    #[serde(default)]
    pub attempts: u32,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub category: String,
    /// The description of the batch job, if the task was submitted with `sbatch`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch_job: Option<String>,
    /// The current limits of such a job, which an update may have changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch_limits: Option<Box<BatchLimits>>,
    /// The task's program and arguments, truncated to fit.
    #[serde(default)]
    pub command: Vec<String>,
    /// Whether Bash runs the command, although the command names `sh`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_in_bash: bool,
    /// The end of a failed task's standard error.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub stderr: String,
    /// The error message found on standard output. Only set if standard error has no message, but
    /// just a backtrace or a stop code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub printed_error: Option<String>,
    /// The names of a failed task's inputs, truncated to fit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<String>,
    /// Whether the command and category are unknown, because the event log has dropped them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
    /// For an open task, whether its attempts resume from checkpoints. For a finished task, whether
    /// a retry can resume it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_checkpoints: bool,
    /// The person who submitted the task, unless that is the project's owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submitter: Option<String>,
    /// The phase of an open task, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_phase: Option<Phase>,
    /// Whether a user has put the open task on hold.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_held: bool,
    /// The first task of the queue in which this task waits at the master. The project overview
    /// lists the queue's reason for waiting under that id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_in_queue: Option<TaskId>,
}

/// The options of a task that Slurm's commands show.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchLimits {
    pub resources: Resources,
    pub time_limit: Option<Span>,
    pub priority: i32,
    pub running_max: Option<u32>,
    pub excluded: Vec<String>,
}

/// The state of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TaskState {
    /// No worker or foreman holds the task.
    Waiting,
    /// A worker or foreman holds the task.
    Running,
    /// The task succeeded.
    Done,
    Failed,
    Cancelled,
}

impl TaskState {
    /// Every state, in the order of a task's life.
    pub const ALL: [TaskState; 5] = [
        TaskState::Waiting,
        TaskState::Running,
        TaskState::Done,
        TaskState::Failed,
        TaskState::Cancelled,
    ];

    /// Returns the state with this name.
    pub fn named(name: &str) -> Option<TaskState> {
        TaskState::ALL.into_iter().find(|state| state.as_str() == name)
    }

    /// Returns the name that task lists show.
    pub fn as_str(self) -> &'static str {
        match self {
            TaskState::Waiting => "waiting",
            TaskState::Running => "running",
            TaskState::Done => "done",
            TaskState::Failed => "failed",
            TaskState::Cancelled => "cancelled",
        }
    }
}

impl TaskRecord {
    /// Returns whether the record is for `command`, allowing for the truncation of long commands.
    pub fn has_command(&self, command: &[String]) -> bool {
        Argv::new(command)
            .is_ok_and(|argv| TaskRecord::waiting(self.task, &argv).command == self.command)
    }

    /// Adds the description and the limits of the batch job, if `template` is that of one.
    pub fn set_batch_job(&mut self, template: &Template) {
        self.batch_job.clone_from(&template.batch_job);
        self.batch_limits = template.batch_job.as_ref().map(|_| {
            Box::new(BatchLimits {
                resources: template.resources,
                time_limit: template.policy.wall_max,
                priority: template.policy.priority,
                running_max: template.running_max,
                excluded: template.excluded.clone(),
            })
        });
    }

    /// Returns the task's command, with `sh` replaced by `bash` if Bash runs it.
    pub fn shown_command(&self) -> Vec<String> {
        let mut args = self.command.clone();
        let shell = args.iter_mut().find(|arg| matches!(arg.as_str(), "sh" | "/bin/sh"));
        if let Some(shell) = shell.filter(|_| self.is_in_bash) {
            "bash".clone_into(shell);
        }
        args
    }

    /// Creates the record for a waiting task.
    pub fn waiting(task: TaskId, argv: &Argv) -> TaskRecord {
        TaskRecord {
            task,
            state: TaskState::Waiting,
            failure: None,
            site: String::new(),
            host: String::new(),
            submitted_ms: None,
            ended_ms: None,
            run_ended_ms: None,
            retried_as: None,
            repaired: 0,
            mixed_input: None,
            wall: Span::ZERO,
            cpu: Span::ZERO,
            memory_bytes: 0,
            cores_milli: 0,
            batch_job: None,
            batch_limits: None,
            input_bytes: 0,
            output_bytes: 0,
            fast_abort_percent: None,
            attempts: 0,
            command: truncate_command(argv),
            stderr: String::new(),
            printed_error: None,
            category: String::new(),
            inputs: Vec::new(),
            is_partial: false,
            is_in_bash: false,
            has_checkpoints: false,
            submitter: None,
            open_phase: None,
            is_held: false,
            first_in_queue: None,
        }
    }

    /// Creates the record for a finished task.
    pub fn ended(outcome: &Outcome, argv: &Argv, ended_ms: Option<u64>) -> TaskRecord {
        let state = match (outcome.is_done(), outcome.is_cancelled()) {
            (true, _) => TaskState::Done,
            (false, true) => TaskState::Cancelled,
            (false, false) => TaskState::Failed,
        };
        let mut record = TaskRecord {
            state,
            site: outcome.site.to_string(),
            ended_ms,
            attempts: outcome.attempts,
            mixed_input: outcome.mixed_input.as_deref().copied(),
            ..TaskRecord::waiting(outcome.task, argv)
        };
        match &outcome.kind {
            OutcomeKind::Ran { ran, .. } => {
                record.host.clone_from(&ran.worker);
                record.wall = ran.measured.wall;
                let is_recorded_late = |run_ms: &u64| {
                    *run_ms > 0
                        && ended_ms.is_none_or(|recorded_ms| {
                            recorded_ms.saturating_sub(*run_ms) >= LATE_MS
                        })
                };
                record.run_ended_ms = Some(ran.measured.ended_ms).filter(is_recorded_late);
                record.cpu = ran.measured.cpu;
                record.memory_bytes = ran.measured.rss_bytes_max;
                record.failure = ran.result.clone().err();
                if record.failure.is_some() {
                    record.stderr = shorten_stderr(&ran.stderr.tail);
                    let stdout_error = || ErrorExcerpt::of(&shorten_stderr(&ran.stdout.tail)).cause;
                    record.printed_error = ErrorExcerpt::of(&record.stderr)
                        .lacks_message
                        .then(stdout_error)
                        .filter(|cause| !cause.is_empty());
                }
            }
            OutcomeKind::GivenUp(failure) => record.failure = Some(failure.clone()),
            OutcomeKind::Cancelled => {}
        }
        record
    }

    /// Returns the best known time at which the task's attempt finished.
    pub fn attempt_end_ms(&self) -> Option<u64> {
        self.run_ended_ms.or(self.ended_ms)
    }

    pub fn phase(&self) -> Phase {
        match self.state {
            TaskState::Waiting => self.open_phase.unwrap_or(Phase::Queued),
            TaskState::Running => self.open_phase.unwrap_or(Phase::Running),
            TaskState::Done => Phase::Done,
            TaskState::Failed => Phase::Failed,
            TaskState::Cancelled => Phase::Cancelled,
        }
    }

    /// Returns the phase as lists show it: `held` if a hold keeps the task from starting, and
    /// otherwise the text that `name` gives for [`TaskRecord::phase`].
    pub fn shown_phase(&self, name: fn(Phase) -> &'static str) -> &'static str {
        let is_held = self.is_held && matches!(self.phase(), Phase::Waiting | Phase::Queued);
        if is_held { "held" } else { name(self.phase()) }
    }

    /// Returns the task's error message: `printed_error` if set, and otherwise the message in
    /// standard error.
    pub fn error_message(&self) -> String {
        self.printed_error.clone().unwrap_or_else(|| ErrorExcerpt::of(&self.stderr).cause)
    }

    /// Returns a key for grouping tasks that failed with the same message. Numbers are ignored,
    /// except for the exit code and the signal.
    pub fn failure_pattern(&self) -> String {
        let mut cause = format!("{:?}", self.failure);
        if !matches!(self.failure, Some(Failure::Exit(_) | Failure::Signal(_))) {
            cause = without_numbers(&cause);
        }
        cause + &without_numbers(&self.error_message())
    }

    /// Returns the task's exit status, if its program exited.
    pub fn exit_code(&self) -> Option<i32> {
        match (self.state, &self.failure) {
            (TaskState::Done, _) => Some(0),
            (_, Some(Failure::Exit(code))) => Some(*code),
            (_, _) => None,
        }
    }
}

/// Shortens standard error to its last bytes. If that cuts off the error message, puts the message
/// in front of a shorter tail.
fn shorten_stderr(stderr: &[u8]) -> String {
    let last_bytes =
        |bytes: usize| String::from_utf8_lossy(&stderr[stderr.len().saturating_sub(bytes)..]);
    let cause = ErrorExcerpt::of(&last_bytes(usize::MAX)).cause;
    let tail = last_bytes(STDERR_BYTES_MAX);
    let short_tail = last_bytes(STDERR_BYTES_MAX / 2);
    match short_tail.split_once('\n').filter(|(_, lines)| !lines.is_empty()) {
        Some((_, lines)) if ErrorExcerpt::of(&tail).cause != cause => {
            let cause_prefix =
                cause.char_indices().take_while(|(offset, _)| *offset < STDERR_BYTES_MAX / 3);
            format!(
                "{}\n  ... lines left out\n{lines}",
                String::from_iter(cause_prefix.map(|(_, letter)| letter))
            )
        }
        Some(_) | None => tail.into_owned(),
    }
}

/// Returns the beginning of a message, with `#` for each number.
pub fn without_numbers(line: &str) -> String {
    let mut text = String::new();
    for character in line.chars().take(PATTERN_CHARS_MAX) {
        if !character.is_ascii_digit() {
            text.push(character);
        } else if !text.ends_with('#') {
            text.push('#');
        }
    }
    text
}

/// A result counts as late if it is recorded at least this long after the execution ended. Larger
/// than the skew between synchronised clocks.
const LATE_MS: u64 = 250;

/// Returns the leading arguments of a command line, up to about `COMMAND_BYTES_MAX`.
fn truncate_command(argv: &Argv) -> Vec<String> {
    let mut bytes_left = COMMAND_BYTES_MAX;
    let args = argv.iter().take_while(|arg| {
        let fits = bytes_left > 0;
        bytes_left = bytes_left.saturating_sub(arg.len() + 1);
        fits
    });
    let args = args.map(|arg| {
        let arg = os_text::display(arg);
        let cutoff = arg.char_indices().nth(COMMAND_BYTES_MAX);
        cutoff.map_or(&*arg, |(end, _)| &arg[..end]).to_owned()
    });
    args.collect()
}

/// The number of leading characters that are compared when grouping error messages.
const PATTERN_CHARS_MAX: usize = 200;
/// The length of a command line after which further arguments are dropped.
const COMMAND_BYTES_MAX: usize = 1 << 10;
/// Maximum bytes of standard error in a record.
const STDERR_BYTES_MAX: usize = 1 << 10;
