//! Parses task selectors such as `1-10` or `last`, and checks that the selected tasks exist.
//!
//! A task is *lost* if the master no longer knows it. For example, if 120 tasks were submitted and
//! the master is restored from a backup that ends at task 100, then tasks 101 to 120 are lost. The
//! restored master *skips* a block of numbers after 100, so that no new task is mistaken for a lost
//! task. Tasks are also lost if a project is created again, and their numbers may then be reused.
//!
//! The checks compare the numbers that the master has issued (`Numbering`) with this computer's
//! records of its submits. The parameter `name`, a project name or an address, selects the master
//! whose records are read.

use muster_proto::TaskId;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::limits::RANGES_MAX;
use muster_proto::numbering::Numbering;
use muster_proto::os_text::text_of;
use muster_proto::task_set::{TaskRange, TaskSet};
use muster_report::escape::escape_control;
use muster_session::Client;
use muster_session::studies::{complete_last_submit, read_study_of};
use muster_study::records::last_submit::{LastSubmit, SubmitProgress};
use muster_study::records::last_wait::LastWaits;
use muster_study::records::run_index::RunIndex;
use muster_study::records::submitted_tasks::SubmitHistory;
use muster_study::study::Study;

use super::MasterAddressArgs;

pub use muster_proto::task_set::describe_tasks;

/// A selection of tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskSelector {
    /// All tasks of the master.
    All,
    /// The tasks of this user's last submit to the master.
    Last,
    /// The tasks of the newest run or submit started from the current directory.
    Here,
    /// `.`: the rows of the current directory's [`Study`].
    Study,
    /// Ranges of task ids.
    Ranges(Vec<TaskRange>),
}

impl TaskSelector {
    /// Parses `all`, `last`, `here`, `.`, or a comma-separated list of items such as `5`, `t5`, `1-10`
    /// and `1-10:2` (every second task).
    ///
    /// # Errors
    /// Fails if the text has none of these forms, or selects more than `RANGES_MAX` ranges.
    pub fn parse(text: &str) -> Result<TaskSelector, BadSelector> {
        let syntax_error = || BadSelector::Syntax { text: text.to_owned() };
        match text {
            "all" => return Ok(TaskSelector::All),
            "last" => return Ok(TaskSelector::Last),
            "here" => return Ok(TaskSelector::Here),
            "." | "./" => return Ok(TaskSelector::Study),
            _ => {}
        }
        let mut ranges = Vec::new();
        for part in text.split(',') {
            if ["all", "last", "here", ".", "./"].contains(&part) {
                return Err(BadSelector::Combined { word: part.to_owned() });
            }
            let (range, step) = part.split_once(':').unwrap_or((part, "1"));
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let first = parse_task(first).ok_or_else(syntax_error)?;
            let last = parse_task(last).ok_or_else(syntax_error)?;
            let step: u64 = step.parse().ok().filter(|step| *step > 0).ok_or_else(syntax_error)?;
            if first > last {
                return Err(syntax_error());
            }
            if step == 1 {
                ranges.push((first, last));
            } else {
                let stepped =
                    (first.0..=last.0).step_by(usize::try_from(step).unwrap_or(usize::MAX));
                ranges
                    .extend(stepped.take(RANGES_MAX + 1).map(|task| (TaskId(task), TaskId(task))));
            }
            if ranges.len() > RANGES_MAX {
                return Err(BadSelector::TooManyRanges);
            }
        }
        Ok(TaskSelector::Ranges(ranges))
    }

    /// Like `parse`, but also checks that `last` or `here` refers to a recorded submit. If that
    /// submit is incomplete, asks the master which of its tasks arrived, and updates the record.
    ///
    /// # Errors
    /// Fails like [`TaskSelector::parse`], if there is no matching submit, or if the master has
    /// none of the submit's tasks.
    pub fn parse_at(text: &str, master: &MasterAddressArgs) -> Result<TaskSelector, CommandError> {
        let selector = TaskSelector::parse(text)?;
        let name = master.name()?;
        let Some(mut submit) = selector.recorded_submit(&name)? else {
            return Ok(selector);
        };
        if submit.progress == SubmitProgress::Begun {
            master.with_client(async |client| {
                client.numbering().await?;
                complete_last_submit(client, &mut submit).await?;
                if submit.ranges.is_empty() {
                    return Err(BadSelector::EmptyLast.into());
                }
                submit.write(&client.known_numbering())
            })?;
        }
        let is_from_other_directory =
            !submit.directory.is_empty() && submit.directory != current_directory();
        // Say what `last` selects if the user may expect something else: the submit came from
        // another directory, or a `muster run` is newer.
        if selector == TaskSelector::Last
            && (is_from_other_directory
                || LastSubmit::all(&name)?.first().is_some_and(|newest| newest.is_run))
        {
            let [command, directory] = [&submit.command, &submit.directory]
                .map(|text| escape_control(&muster_proto::os_text::display(text)));
            let origin = if command.is_empty() {
                String::new()
            } else {
                format!(" of `{command}` in {directory}")
            };
            eprintln!(
                " `last` is {}{origin}; `here` selects the newest run or submit of this directory",
                describe_tasks(&submit.ranges)
            );
        }
        Ok(selector)
    }

    /// Returns the record of the `muster submit` or `muster run` that `last` or `here` refers to.
    /// Returns `None` for other selectors.
    ///
    /// # Errors
    /// Fails if no command matches, or a record is unreadable.
    pub fn recorded_submit(&self, name: &str) -> Result<Option<LastSubmit>, CommandError> {
        let (word, origin, directory) = match self {
            TaskSelector::All | TaskSelector::Study | TaskSelector::Ranges(_) => return Ok(None),
            TaskSelector::Last => ("last", "host", None),
            TaskSelector::Here => ("here", "directory", Some(current_directory())),
        };
        let is_match = |command: &LastSubmit| {
            directory.as_ref().map_or(!command.is_run, |directory| command.directory == *directory)
        };
        let found = LastSubmit::all(name)?.into_iter().find(is_match);
        Ok(Some(found.ok_or_else(|| BadSelector::NoLast {
            name: name.to_owned(),
            word,
            origin,
        })?))
    }

    /// Returns the selected ranges at the master `name`. Only the master can narrow down `.`, so it
    /// gives all tasks here; see [`read_study`].
    ///
    /// # Errors
    /// Fails if `last` or `here` matches no command.
    pub fn ranges(&self, name: &str) -> Result<Vec<TaskRange>, CommandError> {
        match self {
            TaskSelector::All | TaskSelector::Study => Ok(vec![(TaskId(1), TaskId(u64::MAX))]),
            TaskSelector::Ranges(ranges) => Ok(ranges.clone()),
            TaskSelector::Last | TaskSelector::Here => {
                Ok(self.recorded_submit(name)?.unwrap_or_default().ranges)
            }
        }
    }
}

/// Reads the study that `.` stands for at the master `name`.
///
/// # Errors
/// Fails if no task was submitted from this directory, a record is unreadable, or the master is
/// unreachable.
pub async fn read_study(client: &Client, name: &str) -> Result<Study, CommandError> {
    let study = read_study_of(client, &current_directory()).await?;
    let nothing = || BadSelector::NoLast { name: name.to_owned(), word: ".", origin: "directory" };
    Ok(study.is_in_project().then_some(study).ok_or_else(nothing)?)
}

/// Returns whether the current directory has named steps, and nothing that was submitted to a project.
///
/// # Errors
/// Fails if a record is unreadable.
pub fn is_local_study() -> Result<bool, CommandError> {
    let mut has_named_step = false;
    let directory = current_directory();
    for record in RunIndex::open(&muster_study::dirs::state()?).records_in(&directory).rev() {
        let start = record?.start;
        if !start.master.is_empty() {
            return Ok(false);
        }
        has_named_step |= start.step.is_some();
    }
    Ok(has_named_step)
}

/// Returns whether the current directory has steps with all these names.
///
/// # Errors
/// Fails if a record is unreadable.
pub fn has_steps(names: &[String]) -> Result<bool, CommandError> {
    let mut missing = names.to_vec();
    let directory = current_directory();
    for record in RunIndex::open(&muster_study::dirs::state()?).records_in(&directory).rev() {
        let step = record?.start.step;
        missing.retain(|name| Some(name) != step.as_ref());
        if missing.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the working directory in the form that records use.
pub fn current_directory() -> String {
    text_of(std::env::current_dir().unwrap_or_default())
}

/// Checks that the task numbers of the last submit still refer to the same tasks at the master.
///
/// # Errors
/// Fails if the master lacks some of the tasks, or has reused their numbers.
pub fn check_last_submit(submit: &LastSubmit, numbering: &Numbering) -> Result<(), BadSelector> {
    let lost = || BadSelector::Lost { tasks: submit.ranges.clone() };
    submit.is_in(numbering).then_some(()).ok_or_else(lost)
}

/// Returns the tasks that `text` selects at the master `name`, after checking that they exist. A
/// range may extend past the last task: `1-100` selects ten tasks if only ten were submitted.
///
/// # Errors
/// Fails if the selection is empty, an individually listed task does not exist, or a task is lost.
pub fn existing_tasks(
    text: &str,
    name: &str,
    numbering: &Numbering,
) -> Result<TaskSet, CommandError> {
    let selector = TaskSelector::parse(text)?;
    let selected: TaskSet = selector.ranges(name)?.into_iter().collect();
    let issued = selected.ranges().flat_map(|range| numbering.issued_in(range));
    let existing: TaskSet = issued.map(|issued| issued.range()).collect();
    if selector == TaskSelector::All {
        return Ok(existing);
    }
    check_not_lost(&selected, name, numbering)?;
    if let Some(command) = selector.recorded_submit(name)? {
        check_last_submit(&command, numbering)?;
    }
    let mut range_bounds = selected.ranges().flat_map(|(first, last)| [first, last]);
    if let Some(task) = range_bounds.find(|task| numbering.is_skipped(*task)) {
        let last = numbering.last_up_to(task).unwrap_or_default();
        return Err(BadSelector::Skipped { task, last }.into());
    }
    let mut single_tasks = text.split(',').filter_map(parse_task);
    let missing = single_tasks.find(|task| !numbering.is_issued(*task));
    let first = selected.ranges().next().map(|(first, _)| first);
    // Report a missing task that was listed individually. If no selected task exists, report the
    // first.
    match missing.or(first.filter(|_| existing.is_empty())) {
        Some(task) => Err(BadSelector::Unknown { task }.into()),
        None => {
            warn_of_restores(&selected, numbering);
            Ok(existing)
        }
    }
}

/// Checks that the master `name` has each of these tasks.
///
/// # Errors
/// Fails if a task is lost or was never submitted.
pub fn check_single_tasks(
    tasks: &[TaskId],
    name: &str,
    numbering: &Numbering,
) -> Result<(), CommandError> {
    check_not_lost(&tasks.iter().map(|task| (*task, *task)).collect(), name, numbering)?;
    match tasks.iter().copied().find(|task| !numbering.is_issued(*task)) {
        Some(task) if numbering.is_skipped(task) => {
            let last = numbering.last_up_to(task).unwrap_or_default();
            Err(BadSelector::Skipped { task, last }.into())
        }
        Some(task) => Err(BadSelector::Unknown { task }.into()),
        None => Ok(()),
    }
}

fn check_not_lost(
    selected: &TaskSet,
    name: &str,
    numbering: &Numbering,
) -> Result<(), CommandError> {
    let history = SubmitHistory::read(name, numbering)?;
    let lost = history.lost();
    let lost: TaskSet = selected.ranges().flat_map(|range| lost.present_in(range)).collect();
    if !lost.is_empty() {
        history.mark_loss_reported(&lost);
        // Record the failure, so that `wait all` keeps reporting it until there are new tasks.
        let waits = LastWaits::read(numbering.master, name);
        LastWaits { exit: ExitCode::Failed as u8, ..waits }.write(numbering.master);
        return Err(BadSelector::Lost { tasks: lost.ranges().collect() }.into());
    }
    Ok(())
}

/// Warns about each range that spans a restore from a backup. The master cannot know whether the
/// restore lost tasks submitted from other computers.
fn warn_of_restores(selected: &TaskSet, numbering: &Numbering) {
    for range in selected.ranges() {
        for issued in numbering.issued_in(range) {
            let last = issued.last.0;
            if last < range.1.0 && numbering.is_skipped(TaskId(last + 1)) {
                eprintln!(
                    " warning: the master was restored from a copy that ends with task {last}; \
                     any task that was submitted between the copy and the restore is lost"
                );
            }
        }
    }
}

/// Checks that the task numbers in `text` still mean the tasks that this computer submitted. A
/// master that has lost a task may have given its number to a new task.
///
/// # Errors
/// Fails if a selected number now refers to a different task.
pub fn check_not_reissued(
    text: &str,
    name: &str,
    numbering: &Numbering,
) -> Result<(), CommandError> {
    let Ok(TaskSelector::Ranges(ranges)) = TaskSelector::parse(text) else {
        return Ok(());
    };
    let lost = SubmitHistory::read(name, numbering)?.lost();
    let issued = ranges.into_iter().flat_map(|range| numbering.issued_in(range));
    let tasks: Vec<TaskRange> = issued.flat_map(|issued| lost.present_in(issued.range())).collect();
    if tasks.is_empty() { Ok(()) } else { Err(BadSelector::Lost { tasks }.into()) }
}

/// The reason why a selector selects no tasks.
#[derive(Debug, thiserror::Error)]
pub enum BadSelector {
    /// The text is not a selector.
    #[error(
        "{text:?} selects no tasks: write . for this directory, or 5, 1-10, 1-10:2, 1,3, all, here or last"
    )]
    Syntax { text: String },
    /// A selector that stands for a set of tasks is listed beside another one.
    #[error("`{word}` can be combined only with states and categories, as in `{word} failed`")]
    Combined { word: String },
    /// The selection has more ranges than fit in one protocol frame.
    #[error(
        "a selection may have at most {RANGES_MAX} separate numbers and ranges, and each number \
         of a range such as 1-10:2 counts; select fewer tasks at a time"
    )]
    TooManyRanges,
    /// The text selects several tasks where one is wanted.
    #[error("{text:?} is not one task: write 17 or t17")]
    NotOne { text: String },
    /// A selected task has not been submitted yet.
    #[error("{task} does not exist yet: no such task was submitted")]
    Unknown { task: TaskId },
    /// The master no longer has tasks that were submitted from this computer.
    #[error(
        "the master has lost {}: it was restored from an older copy, or its project was created again",
        describe_tasks(tasks)
    )]
    Lost { tasks: Vec<TaskRange> },
    /// The master skipped a selected number when it was restored from a backup.
    #[error("task {} is lost, if it was submitted: the master was restored from a copy that has no task after {}", task.0, last.0)]
    Skipped {
        task: TaskId,
        /// The last task in the backup.
        last: TaskId,
    },
    /// The selected category has no tasks.
    #[error("no task of the category {name:?} is known")]
    NoCategory { name: String },
    /// A step was told to wait for its own earlier definition.
    #[error("the step {name} cannot wait for itself; give the new step another name")]
    OwnStep { name: String },
    /// Dependencies were given for a local run, which cannot depend on another master's tasks.
    #[error("dependencies need a running master: specify its project with --on")]
    NoMaster,
    /// The last submit is incomplete, and the master has none of its tasks.
    #[error(
        "the master has no task of the last submit: the submit has just begun or was interrupted, \
         or the master has lost its tasks"
    )]
    EmptyLast,
    /// There is no last submit.
    #[error("no tasks were submitted to {name} from this {origin}, so `{word}` selects none")]
    NoLast {
        /// The project or address.
        name: String,
        /// The selector.
        word: &'static str,
        /// `host` or `directory`.
        origin: &'static str,
    },
}

impl Diagnostic for BadSelector {
    fn code(&self) -> &'static str {
        match self {
            BadSelector::Syntax { .. }
            | BadSelector::Combined { .. }
            | BadSelector::TooManyRanges
            | BadSelector::NotOne { .. }
            | BadSelector::Unknown { .. }
            | BadSelector::NoCategory { .. }
            | BadSelector::OwnStep { .. }
            | BadSelector::NoMaster => "MU0311",
            BadSelector::Lost { .. } | BadSelector::Skipped { .. } | BadSelector::EmptyLast => {
                "MU0319"
            }
            BadSelector::NoLast { .. } => "MU0312",
        }
    }

    fn exit_code(&self) -> ExitCode {
        if matches!(
            self,
            BadSelector::Lost { .. } | BadSelector::Skipped { .. } | BadSelector::EmptyLast
        ) {
            ExitCode::Failed
        } else {
            ExitCode::Usage
        }
    }
}

/// Parses the id of a task, with or without its `t`.
fn parse_task(text: &str) -> Option<TaskId> {
    let digits = text.strip_prefix('t').unwrap_or(text);
    let is_numeric = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    let number = is_numeric.then(|| digits.parse().ok()).flatten()?;
    (number > 0).then_some(TaskId(number))
}

#[cfg(test)]
mod tests {
    use muster_proto::task_set::format_ranges;

    use super::*;

    #[test]
    fn tasks_are_selected_by_numbers_ranges_and_steps() {
        let range = |first, last| (TaskId(first), TaskId(last));
        for (text, ranges) in [
            ("5", vec![range(5, 5)]),
            ("t5", vec![range(5, 5)]),
            ("1-10", vec![range(1, 10)]),
            ("1,3", vec![range(1, 1), range(3, 3)]),
            ("1-7:3,9", vec![range(1, 1), range(4, 4), range(7, 7), range(9, 9)]),
        ] {
            assert_eq!(
                TaskSelector::parse(text).expect(text),
                TaskSelector::Ranges(ranges),
                "{text}"
            );
        }
        assert_eq!(TaskSelector::parse("all").expect("all"), TaskSelector::All);
        assert_eq!(TaskSelector::parse("last").expect("last"), TaskSelector::Last);
    }

    #[test]
    fn invalid_selectors_are_rejected() {
        for invalid in [
            "",
            "0",
            "-1",
            "3-1",
            "1-3:0",
            "x",
            "1,",
            "tt1",
            "+1",
            "1-1000000:2",
            "99999999999999999999",
        ] {
            assert!(TaskSelector::parse(invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn ranges_round_trip() {
        let text = "1-3,5,7-9";
        let Ok(TaskSelector::Ranges(ranges)) = TaskSelector::parse(text) else {
            panic!("the text parses as ranges")
        };
        assert_eq!(format_ranges(&ranges), text);
    }
}
