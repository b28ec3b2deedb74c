//! Groups identical task failures, so that each is reported once, with a count and the task
//! numbers.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::mem::{Discriminant, discriminant};
use std::path::Path;

use muster_proto::TaskId;
use muster_proto::outcome::OWN_OUTPUT;
use muster_proto::outcome::{Failure, Outcome, OutcomeKind, Resource, RunResult};
use muster_proto::task_set::{TaskSet, describe_tasks};
use muster_proto::text::error_excerpt::ErrorExcerpt;
use muster_proto::text::escape::escape_control;
use muster_proto::text::failure_text::describe_outcome;
use muster_proto::text::missing_part::MissingPart;
use muster_proto::text::quantity::counted;
use muster_proto::text::shell::quote_line;

/// The tasks of one command that did not succeed.
#[derive(Debug, Default)]
pub struct FailureReports {
    /// At most [`GROUPS_MAX`], in the order of their first failures.
    groups: Vec<FailureGroup>,
    /// The failed tasks that did not fit into `groups`.
    ungrouped: TaskSet,
    /// The tasks whose inputs cannot be read, keyed by error message. At most [`GROUPS_MAX`]
    /// entries.
    unreadable: BTreeMap<String, TaskSet>,
    shows_sites: bool,
}

/// Tasks that failed with the same cause and the same error output.
#[derive(Debug)]
struct FailureGroup {
    cause: Cause,
    /// The normalised error output that all tasks of the group share; see `compared_lines`.
    compared_lines: String,
    tasks: TaskSet,
    /// A one-line description of the group's first task.
    headline: String,
    /// An excerpt of the first task's error output.
    last_lines: String,
    /// Up to `COMMANDS_SHOWN_MAX` tasks after the first, with their commands. They are shown only
    /// if the list is complete.
    other_commands: Vec<(String, String)>,
}

/// A failure without its per-task details, such as file names, predecessors and measurements.
#[derive(Debug, PartialEq, Eq)]
enum Cause {
    LostOutput,
    /// The task exceeded this limit of the batch job that ran its worker.
    Job(muster_proto::wire::JobEndCause),
    /// Exactly this failure, for example one particular exit code.
    Exact(Failure),
    /// The task exceeded this limit on this resource.
    Limit(Resource, u64),
    /// An output with this extension is missing.
    Output(String),
    /// An output could not be written to site storage, for this kind of reason.
    NotStored(Discriminant<muster_proto::wire::WriteFailure>),
    /// Any failure of this variant, whatever its fields.
    Kind(Discriminant<Failure>),
}

impl FailureReports {
    /// Makes the reports include each task's site as well as its worker.
    pub fn show_sites(&mut self) {
        self.shows_sites = true;
    }

    /// Adds a task that has failed or was cancelled. `label` names its row, and `command` returns its
    /// command line.
    pub fn add(
        &mut self,
        outcome: &Outcome,
        label: Option<&str>,
        command: impl FnOnce() -> Vec<String>,
    ) {
        let (cause, last_lines) = match &outcome.kind {
            OutcomeKind::Ran { ran, .. } => match &ran.result {
                Ok(()) => return,
                // Omit a cancelled task's output, which does not explain why it ended.
                Err(Failure::Cancelled) => (Cause::of(&Failure::Cancelled), String::new()),
                Err(failure) => (Cause::of(failure), explaining_lines(ran)),
            },
            OutcomeKind::GivenUp(failure) => (Cause::of(failure), String::new()),
            OutcomeKind::Cancelled => (Cause::of(&Failure::Cancelled), String::new()),
        };
        let task = outcome.task;
        let name = || {
            label.map_or_else(
                || task.to_string(),
                |label| format!("{} ({task})", escape_control(label)),
            )
        };
        let compared_lines = compared_lines(outcome, &last_lines);
        let is_equal = |group: &&mut FailureGroup| {
            group.cause == cause && group.compared_lines == compared_lines
        };
        if let Some(group) = self.groups.iter_mut().find(is_equal) {
            group.tasks.insert(outcome.task);
            if group.other_commands.len() < COMMANDS_SHOWN_MAX {
                group.other_commands.push((name(), describe_command(&command())));
            }
        } else if self.groups.len() < GROUPS_MAX {
            self.groups.push(FailureGroup {
                cause,
                compared_lines,
                tasks: TaskSet::from_iter([(outcome.task, outcome.task)]),
                headline: self.headline(outcome, &name(), &command()),
                last_lines,
                other_commands: Vec::new(),
            });
        } else {
            self.ungrouped.insert(outcome.task);
        }
    }

    /// Adds a task that was not submitted, because its files cannot be read.
    pub fn add_unreadable(&mut self, task: TaskId, error: &str) {
        if self.unreadable.len() < GROUPS_MAX || self.unreadable.contains_key(error) {
            self.unreadable.entry(error.to_owned()).or_default().insert(task);
        } else {
            self.ungrouped.insert(task);
        }
    }

    /// Formats all reports.
    pub fn describe(&self) -> String {
        let mut text = String::from_iter(self.groups.iter().map(FailureGroup::describe));
        for (error, tasks) in &self.unreadable {
            let error = escape_control(error);
            let _ = writeln!(text, " {} did not start: {error}", format_task_numbers(tasks));
        }
        if !self.ungrouped.is_empty() {
            let count = counted(self.ungrouped.len(), "more task");
            let _ = writeln!(
                text,
                " {count} failed in other ways: {}",
                format_task_numbers(&self.ungrouped)
            );
        }
        text
    }

    /// Formats only each group's headline, for a user who has already seen the error output.
    pub fn headlines(&self) -> String {
        self.groups.iter().map(|group| group.headline.as_str()).collect()
    }

    fn headline(&self, outcome: &Outcome, name: &str, arguments: &[String]) -> String {
        let lacks_software = matches!(&outcome.kind, OutcomeKind::Ran { ran, .. } if MissingPart::is_software(&ran.stderr.tail));
        let site = if (self.shows_sites || lacks_software) && !outcome.site.is_empty() {
            format!(" at {}", escape_control(&outcome.site))
        } else {
            String::new()
        };
        let status = describe_outcome(outcome);
        let mut text = format!(" {name}{site} {status}{}\n", describe_command(arguments));
        if let OutcomeKind::Ran { ran, .. } = &outcome.kind
            && let Err(Failure::NotStored(..)) = ran.result
            && let Some(output) = ran.outputs.iter().find(|output| output.location.is_at_site())
        {
            let name = &output.name;
            let file = output.file.reference();
            let _ = writeln!(
                text,
                "   its outputs are kept for a day; a task gets {name} with --input {file}=NAME"
            );
        }
        text
    }
}

impl FailureGroup {
    fn describe(&self) -> String {
        let first = format!("{}{}", self.headline, self.last_lines);
        let count = self.tasks.len();
        if count == 1 {
            return first;
        }
        let verb_phrase = if self.cause == Cause::Exact(Failure::Cancelled) {
            "were cancelled"
        } else {
            "failed in the same way"
        };
        let tasks = format_task_numbers(&self.tasks);
        let mut text = format!(" {count} tasks {verb_phrase} ({tasks}). The first:\n{first}");
        if count == 1 + self.other_commands.len() as u64 {
            let others = self.other_commands.iter();
            for (task, command) in others.filter(|(_, command)| !command.is_empty()) {
                let _ = writeln!(text, "   also {task}{command}");
            }
        }
        text
    }
}

impl Cause {
    fn of(failure: &Failure) -> Cause {
        match failure {
            Failure::Exhausted { resource, limit, .. } => Cause::Limit(*resource, *limit),
            Failure::OutputMissing(name) => {
                let extension = Path::new(name.as_str()).extension().unwrap_or_default();
                Cause::Output(extension.to_string_lossy().into_owned())
            }
            Failure::OutputGone(OWN_OUTPUT, _) => Cause::LostOutput,
            Failure::InputMissing(_)
            | Failure::OutputUnchanged(_)
            | Failure::WroteOutside(_)
            | Failure::Denied(_)
            | Failure::OutputGone(..)
            | Failure::NoCheckpoint(_)
            | Failure::Dependency(_)
            | Failure::NoRoom(_) => Cause::Kind(discriminant(failure)),
            Failure::NotStored(_, reason) => Cause::NotStored(std::mem::discriminant(reason)),
            Failure::OutlastsJobs(job) => Cause::Job(job.cause),
            Failure::Exit(_)
            | Failure::Signal(_)
            | Failure::TimeLimit
            | Failure::NotFound
            | Failure::NotExecutable
            | Failure::CannotStart(_)
            | Failure::TooMuchOutput
            | Failure::LostTooOften
            | Failure::BadArchive { .. }
            | Failure::NoInterpreter(_)
            | Failure::Cancelled
            | Failure::DirectoryFull
            | Failure::Overlapped => Cause::Exact(failure.clone()),
        }
    }
}

fn format_task_numbers(tasks: &TaskSet) -> String {
    describe_tasks(&Vec::from_iter(tasks.ranges()))
}

/// Formats a command as `: COMMAND`. Returns an empty string if the command is unknown.
fn describe_command(arguments: &[String]) -> String {
    if arguments.is_empty() {
        return String::new();
    }
    let mut command = quote_line(arguments);
    if let Some((end, _)) = command.char_indices().nth(COMMAND_CHARS_MAX) {
        command.truncate(end);
        command += " ...";
    }
    format!(": {}", escape_control(&command))
}

/// Returns an excerpt of stderr. If stderr has no message, also includes stdout, where for example
/// Fortran programs print their error before `stop 1`.
fn explaining_lines(ran: &RunResult) -> String {
    let lacks_message = ErrorExcerpt::of(&String::from_utf8_lossy(&ran.stderr.tail)).lacks_message;
    excerpt(if lacks_message { &ran.stdout.tail } else { &[] }) + &excerpt(&ran.stderr.tail)
}

/// Returns the lines of a stream that explain a failure, escaped and indented.
fn excerpt(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let lines = ErrorExcerpt::of(&text).lines.into_iter();
    lines.map(|line| format!("   | {}\n", escape_control(&line.replace('\t', " ")))).collect()
}

/// Returns the text by which failures with the same cause are compared. It consists of the last
/// lines of stderr, followed by `excerpt_lines`, the excerpt that the user sees. Digits are removed
/// from the first part, so that timestamps there do not split a group.
///
/// If the excerpt is empty, the last line of stdout replaces stderr, because the program may have
/// printed its error there.
fn compared_lines(outcome: &Outcome, excerpt_lines: &str) -> String {
    let (stream, count): (&[u8], _) = match &outcome.kind {
        OutcomeKind::Ran { ran, .. } if ran.result == Err(Failure::Cancelled) => (&[], 0),
        OutcomeKind::Ran { ran, .. } if excerpt_lines.is_empty() => (&ran.stdout.tail, 1),
        OutcomeKind::Ran { ran, .. } => (&ran.stderr.tail, COMPARED_LINES_MAX),
        OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => (&[], 0),
    };
    let text = String::from_utf8_lossy(stream);
    // Skip backtrace lines, whose addresses differ from process to process.
    let lines = text
        .split_inclusive('\n')
        .rev()
        .filter(|line| !line.trim().is_empty() && !line.contains(" 0x"));
    let mut context = String::from_iter(lines.take(count));
    context.retain(|letter| !letter.is_ascii_digit());
    without_directories(&(context + excerpt_lines))
}

/// Shortens each absolute path to its base name. Programs such as Python print the path of the
/// sandbox, which differs between slots and workers.
fn without_directories(text: &str) -> String {
    text.split_inclusive([' ', '\n', '\'', '"'])
        .map(|word| match word.rsplit_once('/') {
            Some((_, name)) if word.starts_with('/') => name,
            Some(_) | None => word,
        })
        .collect()
}

/// Maximum number of distinct failures to describe.
const GROUPS_MAX: usize = 20;
/// Maximum number of commands that a group lists after its first.
const COMMANDS_SHOWN_MAX: usize = 9;
const COMPARED_LINES_MAX: usize = 30;
const COMMAND_CHARS_MAX: usize = 160;

#[cfg(test)]
mod tests {
    use super::*;
    use muster_proto::{AttemptNo, Epoch};

    fn outcome(task: u64, kind: OutcomeKind, attempts: u32) -> Outcome {
        Outcome {
            task: TaskId(task),
            kind,
            attempts,
            site: "site-a".into(),
            output_dir: None,
            mixed_input: None,
        }
    }

    fn ran(result: Result<(), Failure>, stderr: &str) -> OutcomeKind {
        let mut ran = RunResult::without_run("w1".to_owned(), result);
        ran.stderr.tail = stderr.into();
        OutcomeKind::Ran { attempt_no: AttemptNo { epoch: Epoch(1), n: 1 }, ran: ran.into() }
    }

    fn describe(failures: impl IntoIterator<Item = (Failure, String)>) -> String {
        let mut reports = FailureReports::default();
        for (task, (failure, stderr)) in (1..).zip(failures) {
            let command = || vec!["sim".to_owned(), task.to_string()];
            reports.add(&outcome(task, ran(Err(failure), &stderr), 1), None, command);
        }
        reports.describe()
    }

    #[test]
    fn equal_failures_in_different_sandboxes_are_one_report() {
        let stderr = |slot| format!("python: can't open file '/tmp/slots/{slot}/simulat.py'\n");
        assert_eq!(
            describe((1..=500).map(|slot| (Failure::Exit(2), stderr(slot)))),
            " 500 tasks failed in the same way (tasks 1-500). The first:\n \
             t1 ended with exit code 2 (on w1): sim 1\n   \
             | python: can't open file '/tmp/slots/1/simulat.py'\n"
        );
    }

    #[test]
    fn failures_group_by_code_and_message_and_list_commands() {
        let failures = [(1, ""), (2, ""), (1, "no licence"), (1, "")];
        assert_eq!(
            describe(failures.map(|(code, said)| (Failure::Exit(code), said.to_owned()))),
            " 2 tasks failed in the same way (tasks 1,4). The first:\n \
             t1 ended with exit code 1 (on w1): sim 1\n   \
             also t4: sim 4\n \
             t2 ended with exit code 2 (on w1): sim 2\n \
             t3 ended with exit code 1 (on w1): sim 3\n   \
             | no licence\n"
        );
    }

    #[test]
    fn grouping_ignores_timestamps_in_tracebacks() {
        let stderr = ["10:01 NoFile", "10:02 NoFile", "10:03 OutOfMemory"];
        let report =
            describe(stderr.map(|message| {
                (Failure::Exit(1), format!("{message}\n{}", "at main\n".repeat(12)))
            }));
        assert!(report.starts_with(" 2 tasks failed in the same way (tasks 1-2)"), "{report}");
    }

    #[test]
    fn missing_outputs_group_by_extension() {
        let missing = |name| Failure::OutputMissing(muster_proto::RelPath::new(name).unwrap());
        let report = describe(["1.b", "2.a", "3.a"].map(|name| (missing(name), String::new())));
        assert!(report.contains(" 2 tasks failed in the same way (tasks 2-3)"), "{report}");
    }

    #[test]
    fn failures_that_differ_only_in_a_predecessor_are_one_report() {
        let report =
            describe((1..=50).map(|task| (Failure::Dependency(TaskId(task)), String::new())));
        assert!(report.starts_with(" 50 tasks failed in the same way"), "{report}");
        assert_eq!(report.lines().count(), 2, "{report}");
    }

    #[test]
    fn tasks_with_the_same_unreadable_file_are_one_report() {
        let mut reports = FailureReports::default();
        (1..=30).for_each(|task| reports.add_unreadable(TaskId(task), "cannot read ref.fa"));
        assert_eq!(reports.describe(), " tasks 1-30 did not start: cannot read ref.fa\n");
    }

    #[test]
    fn the_end_of_a_stream_is_shown_without_blank_lines() {
        // Only the last three non-blank lines are shown.
        assert_eq!(excerpt(b"0\n1\n2\n\n3\x07\n\n"), "   | 1\n   | 2\n   | 3\\u{7}\n");
        assert_eq!(excerpt(b""), "");
        assert_eq!(excerpt(b"\xff"), "   | \u{fffd}\n");
    }
}
