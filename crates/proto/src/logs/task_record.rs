//! The record of a task in lists and in a master's event log: a line of JSON.

use serde::{Deserialize, Serialize};

use crate::ids::TaskId;
use crate::os_text;
use crate::outcome::{Failure, Outcome, OutcomeKind};
use crate::phase::Phase;
use crate::task::Argv;
use crate::text::error_excerpt::ErrorExcerpt;
use crate::time::Span;

/// The record of a task, with its place or its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRecord {
    /// The task.
    pub task: TaskId,
    /// Its state.
    pub state: TaskState,
    /// The reason why it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
    /// The site that has it, or where it ended; empty if there is none.
    #[serde(default)]
    pub site: String,
    /// The worker or foreman there.
    #[serde(default)]
    pub host: String,
    /// The time of its submission in milliseconds since 1970, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submitted_ms: Option<u64>,
    /// The time at which the master has recorded its end, in milliseconds since 1970, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    /// The end of its run by the worker's clock, if its result has reached the master much later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_ended_ms: Option<u64>,
    /// The time that it ran.
    #[serde(default)]
    pub wall: Span,
    /// The CPU time of the last attempt.
    #[serde(default)]
    pub cpu: Span,
    /// The most memory that its last run had, in bytes.
    #[serde(default)]
    pub memory_bytes: u64,
    /// Cores that it asked for, in thousandths.
    #[serde(default)]
    pub cores_milli: u32,
    /// The bytes of its inputs.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub input_bytes: u64,
    /// The bytes of its outputs.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub output_bytes: u64,
    /// The share of its category's mean run time from which it counts as a straggler, if it has asked for one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fast_abort_percent: Option<u32>,
    /// The number under which it runs again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retried_as: Option<TaskId>,
    /// If it stands for a group of equal failures: the number of them whose retries have succeeded.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub repaired: u64,
    /// An input of which other tasks have read other bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mixed_input: Option<crate::outcome::MixedInput>,
    /// The number of attempts that were made.
    #[serde(default)]
    pub attempts: u32,
    /// Its category.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub category: String,
    /// The description of its batch job, if `sbatch` has submitted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch_job: Option<String>,
    /// The task's program and arguments, truncated to fit.
    #[serde(default)]
    pub command: Vec<String>,
    /// Whether bash runs its command, which names `sh`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_in_bash: bool,
    /// The last that a failed task wrote to standard error.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub stderr: String,
    /// The error message on its standard output, if standard error has only a backtrace or a stop code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub printed_error: Option<String>,
    /// The names of a failed task's inputs, truncated to fit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<String>,
    /// Whether its command and category are unknown, because the event log has dropped them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
    /// Whether it is open and its attempts continue each other, or has ended and a retry can continue it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_checkpoints: bool,
    /// The invited person who has submitted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submitter: Option<String>,
    /// Its phase while it is open, as far as that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_phase: Option<Phase>,
    /// The first task of the queue in which it waits at the master. The overview has its reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_in_queue: Option<TaskId>,
}

/// The state of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TaskState {
    /// No worker has it.
    Waiting,
    /// A worker or foreman has it.
    Running,
    /// It succeeded.
    Done,
    /// It failed.
    Failed,
    /// It was cancelled.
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
        TaskState::ALL
            .into_iter()
            .find(|state| state.as_str() == name)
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
    /// Whether this is the task's command, as far as a record keeps it.
    pub fn has_command(&self, command: &[String]) -> bool {
        Argv::new(command)
            .is_ok_and(|argv| TaskRecord::waiting(self.task, &argv).command == self.command)
    }

    /// Returns the task's command, with `sh` replaced by `bash` if Bash runs it.
    pub fn shown_command(&self) -> Vec<String> {
        let mut words = self.command.clone();
        let shell = words
            .iter_mut()
            .find(|word| matches!(word.as_str(), "sh" | "/bin/sh"));
        if let Some(shell) = shell.filter(|_| self.is_in_bash) {
            "bash".clone_into(shell);
        }
        words
    }

    /// The record of a task that waits.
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
            input_bytes: 0,
            output_bytes: 0,
            fast_abort_percent: None,
            attempts: 0,
            command: begin_of(argv),
            stderr: String::new(),
            printed_error: None,
            category: String::new(),
            inputs: Vec::new(),
            is_partial: false,
            is_in_bash: false,
            has_checkpoints: false,
            submitter: None,
            open_phase: None,
            first_in_queue: None,
        }
    }

    /// The record of a task that has its outcome.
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
                let is_earlier = |run_ms: &u64| {
                    *run_ms > 0 && ended_ms.is_none_or(|it| it.saturating_sub(*run_ms) >= LATE_MS)
                };
                record.run_ended_ms = Some(ran.measured.ended_ms).filter(is_earlier);
                record.cpu = ran.measured.cpu;
                record.memory_bytes = ran.measured.rss_bytes_max;
                record.failure = ran.result.clone().err();
                if record.failure.is_some() {
                    record.stderr = shorten_stderr(&ran.stderr.tail);
                    let printed = || ErrorExcerpt::of(&shorten_stderr(&ran.stdout.tail)).cause;
                    record.printed_error = ErrorExcerpt::of(&record.stderr)
                        .lacks_message
                        .then(printed)
                        .filter(|cause| !cause.is_empty());
                }
            }
            OutcomeKind::GivenUp(failure) => record.failure = Some(failure.clone()),
            OutcomeKind::Cancelled => {}
        }
        record
    }

    /// Returns the best known time at which the task's attempt finished.
    pub fn end_of_run_ms(&self) -> Option<u64> {
        self.run_ended_ms.or(self.ended_ms)
    }

    /// Returns the task's phase.
    pub fn phase(&self) -> Phase {
        match self.state {
            TaskState::Waiting => self.open_phase.unwrap_or(Phase::Queued),
            TaskState::Running => self.open_phase.unwrap_or(Phase::Running),
            TaskState::Done => Phase::Done,
            TaskState::Failed => Phase::Failed,
            TaskState::Cancelled => Phase::Cancelled,
        }
    }

    /// Returns the error message in the task's standard error.
    pub fn error_message(&self) -> String {
        self.printed_error
            .clone()
            .unwrap_or_else(|| ErrorExcerpt::of(&self.stderr).cause)
    }

    /// Returns a text that is equal for tasks that have failed with the same message. Numbers in it
    /// do not count, except for the exit code and the signal.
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

/// Returns the end of an error output. An error message that stands earlier is kept too.
fn shorten_stderr(stderr: &[u8]) -> String {
    let end = |bytes: usize| String::from_utf8_lossy(&stderr[stderr.len().saturating_sub(bytes)..]);
    let (cause, kept) = (
        ErrorExcerpt::of(&end(usize::MAX)).cause,
        end(STDERR_BYTES_MAX),
    );
    let half = end(STDERR_BYTES_MAX / 2);
    match half.split_once('\n').filter(|(_, lines)| !lines.is_empty()) {
        Some((_, lines)) if ErrorExcerpt::of(&kept).cause != cause => {
            let start = cause
                .char_indices()
                .take_while(|(at, _)| *at < STDERR_BYTES_MAX / 3);
            format!(
                "{}\n  ... lines left out\n{lines}",
                String::from_iter(start.map(|(_, letter)| letter))
            )
        }
        Some(_) | None => kept.into_owned(),
    }
}

/// Returns the beginning of a message, with `#` for each number.
pub fn without_numbers(line: &str) -> String {
    let mut text = String::new();
    for letter in line.chars().take(PATTERN_LETTERS_MAX) {
        if !letter.is_ascii_digit() {
            text.push(letter);
        } else if !text.ends_with('#') {
            text.push('#');
        }
    }
    text
}

/// The delay from which a result counts as late. Synchronised clocks differ by less.
const LATE_MS: u64 = 250;

fn is_zero(bytes: &u64) -> bool {
    *bytes == 0
}

/// Returns the first words of a command line.
fn begin_of(argv: &Argv) -> Vec<String> {
    let mut room = COMMAND_BYTES_MAX;
    let words = argv.iter().take_while(|word| {
        let has_room = room > 0;
        room = room.saturating_sub(word.len() + 1);
        has_room
    });
    let words = words.map(|word| {
        let word = os_text::display(word);
        let cut = word.char_indices().nth(COMMAND_BYTES_MAX);
        cut.map_or(&*word, |(end, _)| &word[..end]).to_owned()
    });
    words.collect()
}

/// Letters of a message by which failures are compared.
const PATTERN_LETTERS_MAX: usize = 200;
/// Bytes of a command line after which no word is added.
const COMMAND_BYTES_MAX: usize = 1 << 10;
/// Bytes of standard error that are kept.
const STDERR_BYTES_MAX: usize = 1 << 10;
