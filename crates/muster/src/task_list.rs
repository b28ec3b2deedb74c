//! Filters and lists a master's tasks, for `muster status --tasks` and for commands that select
//! tasks by state or category.

use std::collections::BTreeMap;
use std::io::{self, Write};

use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::phase::Phase;
use muster_proto::task_set::{TaskRange, TaskSet};
use muster_proto::wire::{KnownState, WaitingQueue};
use muster_proto::{Span, TaskId};
use muster_report::csv;
use muster_report::escape::escape_control;
use muster_report::live::tables::place_of;
use muster_report::outcome::describe_failure;
use muster_session::FileError;
use muster_session::connect::status_json;
use muster_session::connect::task_places::TaskPlaces;
use muster_session::{Client, to_ranges};
use muster_study::records::last_submit::LastSubmit;
use muster_study::running_runs::running_runs;
use serde_json::json;

use crate::args::{
    BadSelector, MasterAddressArgs, TaskSelector, check_last_submit, has_steps, read_study,
};
use crate::output::shell_quote;

/// Output format for a task list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListFormat {
    Table,
    Json,
    Csv,
}

/// Selects tasks by number, state, phase or category.
#[derive(Clone)]
pub struct TaskFilter {
    pub selectors: Selectors,
    ranges: Vec<TaskRange>,
    /// The tasks of `ranges`, if a state or a category narrows them down.
    within: Option<TaskSet>,
    /// The selected submission, if the user wrote `last` (the latest from this host) or `here` (the
    /// latest from this directory).
    last_submit: Option<LastSubmit>,
    /// The master's name, if the user wrote only `.`.
    study_at: Option<String>,
}

/// A comma-separated list of selectors, sorted by kind. A task is selected if it matches one
/// selector of each kind that the list has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selectors {
    /// The text of the [`TaskSelector`], which is `all` if the list has none.
    pub tasks: String,
    pub conditions: Vec<Condition>,
    pub categories: Vec<String>,
}

/// A state or phase that a task may have. A phase is a finer division of the states, for example
/// `queued` or `staging`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    State(TaskState),
    Phase(Phase),
    Held,
}

impl Selectors {
    /// Parses a list such as `1-10,failed,phase=running,held,@name`.
    ///
    /// # Errors
    /// Fails if the items that are no state, phase or category do not form a [`TaskSelector`].
    pub fn parse(text: &str) -> Result<Selectors, BadSelector> {
        let mut selectors = Selectors::default();
        let mut others = Vec::new();
        for item in text.split(',') {
            let state_name = item.strip_prefix("state=").unwrap_or(item);
            let phase_name = item.strip_prefix("phase=").unwrap_or(state_name);
            let condition = TaskState::named(state_name)
                .map(Condition::State)
                .or(Phase::named(phase_name).map(Condition::Phase))
                .or((phase_name == "held").then_some(Condition::Held));
            if let Some(category) = item.strip_prefix('@').filter(|name| !name.is_empty()) {
                selectors.categories.push(category.to_owned());
            } else if let Some(condition) = condition {
                selectors.conditions.push(condition);
            } else {
                others.push(item);
            }
        }
        selectors.tasks = if others.is_empty() { "all".to_owned() } else { others.join(",") };
        TaskSelector::parse(&selectors.tasks)?;
        Ok(selectors)
    }

    /// Returns whether the list has a state, a phase or a category.
    pub fn has_properties(&self) -> bool {
        !self.conditions.is_empty() || !self.categories.is_empty()
    }
}

impl TaskFilter {
    /// Parses [`Selectors`]. Asks the master for the tasks of `.` if other selectors narrow it down.
    ///
    /// # Errors
    /// Fails if the text is invalid, or if `.`, `last` or `here` matches no submit.
    pub fn parse(text: &str, master: &MasterAddressArgs) -> Result<TaskFilter, CommandError> {
        let name = &master.name()?;
        let mut selectors = Selectors::parse(text)?;
        // Other directories may have steps with the same names.
        if !selectors.categories.is_empty()
            && selectors.tasks == "all"
            && text.split(',').all(|item| item != "all")
            && has_steps(&selectors.categories)?
        {
            ".".clone_into(&mut selectors.tasks);
        }
        let selector = TaskSelector::parse_at(&selectors.tasks, master)?;
        // The master of a local run has only that run's tasks, and no index of them.
        let is_own_master = || running_runs().iter().any(|run| run.name == *name && run.is_here);
        let mut filter = TaskFilter {
            study_at: (selector == TaskSelector::Study && !is_own_master()).then(|| name.clone()),
            last_submit: selector.recorded_submit(name)?,
            selectors,
            ..TaskFilter::of(selector.ranges(name)?)
        };
        if filter.selectors.has_properties() && selector != TaskSelector::All {
            if filter.is_study() {
                filter.ranges = master.with_client(async |client| filter.ranges(client).await)?;
                filter.study_at = None;
            }
            filter.within = Some(filter.ranges.iter().copied().collect());
        }
        Ok(filter)
    }

    /// Returns whether `.` is the only selector.
    pub fn is_study(&self) -> bool {
        self.study_at.is_some()
    }

    /// Returns whether the selection stands for whole commands, including the tasks that they have
    /// yet to submit. Numbers, a retry, and the tasks that are under way do not.
    pub fn includes_later_tasks(&self) -> bool {
        let conditions = &self.selectors.conditions;
        let is_unstarted = |condition: &Condition| match condition {
            Condition::State(state) => *state == TaskState::Waiting,
            Condition::Phase(phase) => [Phase::Waiting, Phase::Queued].contains(phase),
            Condition::Held => true,
        };
        let is_whole = match &self.last_submit {
            Some(command) => command.run.is_some() || command.is_run,
            None => self.ranges == [(TaskId(1), TaskId(u64::MAX))],
        };
        is_whole && (conditions.is_empty() || conditions.iter().any(is_unstarted))
    }

    /// Returns whether the selection depends on the states of the tasks.
    pub fn is_by_state(&self) -> bool {
        !self.selectors.conditions.is_empty()
    }

    /// Returns the first of the categories by which tasks are selected.
    pub fn category(&self) -> Option<&str> {
        self.selectors.categories.first().map(String::as_str)
    }

    /// Returns the record of the command that `last` or `here` has selected.
    pub fn last_submit(&self) -> Option<&LastSubmit> {
        self.last_submit.as_ref()
    }

    /// Returns the state by which tasks are selected, if it is the only selector.
    pub fn state(&self) -> Option<TaskState> {
        match (&self.selectors.conditions[..], &self.within, self.category()) {
            ([Condition::State(state)], None, None) => Some(*state),
            _ => None,
        }
    }

    /// Returns whether a filter with a state, a phase or a category selects a task. Always holds
    /// for other filters.
    pub fn holds(&self, record: &TaskRecord) -> bool {
        let Selectors { conditions, categories, .. } = &self.selectors;
        let matches = |condition: &Condition| match condition {
            Condition::State(state) => record.state == *state,
            Condition::Phase(phase) => record.phase() == *phase,
            Condition::Held => record.is_held,
        };
        (conditions.is_empty() || conditions.iter().any(matches))
            && (categories.is_empty() || categories.contains(&record.category))
            && self.within.as_ref().is_none_or(|tasks| tasks.contains(record.task))
    }

    /// Selects the tasks of `ranges`.
    pub fn of(ranges: Vec<TaskRange>) -> TaskFilter {
        let selectors = Selectors::default();
        TaskFilter { selectors, ranges, within: None, last_submit: None, study_at: None }
    }

    /// Returns the selected tasks as ranges. Fetches task records only if the filter has a
    /// state, a phase or a category.
    ///
    /// # Errors
    /// See [`TaskFilter::for_each`].
    pub async fn ranges(&self, client: &Client) -> Result<Vec<TaskRange>, CommandError> {
        if let Some(name) = &self.study_at {
            return Ok(read_study(client, name).await?.states().all_tasks().ranges().collect());
        }
        if !self.selectors.has_properties() {
            self.check_last(client).await?;
            return Ok(self.ranges.clone());
        }
        let mut tasks = Vec::new();
        let add = |record: &TaskRecord| {
            tasks.push(record.task);
            Ok(())
        };
        self.for_each(client, add).await?;
        Ok(to_ranges(tasks))
    }

    /// Returns the ranges for a command that acts on unfinished tasks. For `.`, these include the
    /// unfinished tasks of replaced rows, which could still overwrite files.
    ///
    /// # Errors
    /// See [`TaskFilter::for_each`].
    pub async fn unfinished_ranges(&self, client: &Client) -> Result<Vec<TaskRange>, CommandError> {
        let Some(name) = &self.study_at else {
            return self.ranges(client).await;
        };
        let study = read_study(client, name).await?;
        Ok(study.tasks_where(|one| one.state == KnownState::Open).ranges().collect())
    }

    /// Calls `visit` with the record of each task, in order.
    ///
    /// # Errors
    /// Fails if the master is unreachable, or if `visit` fails.
    pub async fn for_each(
        &self,
        client: &Client,
        visit: impl FnMut(&TaskRecord) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        let is_phase = |condition: &Condition| matches!(condition, Condition::Phase(_));
        let locations = if self.selectors.conditions.iter().any(is_phase) {
            fetch_task_locations(client).await?
        } else {
            TaskPlaces::default()
        };
        self.for_each_at(client, &locations, visit).await
    }

    /// Like `for_each`, but the caller supplies `locations`: the workers' reports of which tasks
    /// they hold.
    async fn for_each_at(
        &self,
        client: &Client,
        locations: &TaskPlaces,
        mut visit: impl FnMut(&TaskRecord) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        if let Some(name) = &self.study_at {
            let tasks = read_study(client, name).await?.states().all_tasks();
            let mut result = Ok(());
            let visit = |mut record| {
                locations.fill_in(&mut record);
                result = std::mem::replace(&mut result, Ok(())).and_then(|()| visit(&record));
            };
            client.visit_tasks(&tasks, visit).await?;
            return result;
        }
        self.check_last(client).await?;
        for (first, last) in &self.ranges {
            let mut next = Some(*first);
            while let Some(first) = next.filter(|first| first <= last) {
                let mut page = if let [Condition::Phase(phase)] = self.selectors.conditions[..] {
                    client.list_phase((first, *last), phase).await?
                } else {
                    client.list_tasks(first, *last).await?
                };
                page.iter_mut().for_each(|record| locations.fill_in(record));
                next = page.last().map(|record| TaskId(record.task.0 + 1));
                let is_wanted = |record: &&TaskRecord| self.holds(record);
                page.iter().filter(is_wanted).try_for_each(&mut visit)?;
            }
        }
        Ok(())
    }

    /// Checks that the master has not lost or reused the task numbers of the selected submission.
    ///
    /// # Errors
    /// Fails if it has, or if the master is unreachable.
    pub async fn check_last(&self, client: &Client) -> Result<(), CommandError> {
        if let Some(last) = &self.last_submit {
            check_last_submit(last, &client.numbering().await?)?;
        }
        Ok(())
    }
}

/// Asks the workers for their tasks, and warns if some have not answered.
async fn fetch_task_locations(client: &Client) -> Result<TaskPlaces, CommandError> {
    let locations = TaskPlaces::query(client).await?;
    for note in locations.notes() {
        eprintln!(
            " warning: the phases of some tasks are unknown: {}",
            escape_control(&note.to_string())
        );
    }
    Ok(locations)
}

/// Prints the tasks that `text` selects.
pub fn print_tasks(
    master: &MasterAddressArgs,
    text: &str,
    format: ListFormat,
) -> Result<ExitCode, CommandError> {
    let filter = TaskFilter::parse(text, master)?;
    let mut out = io::BufWriter::new(io::stdout().lock());
    let mut write = |text: String| match out.write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(CommandError::from(FileError::of_stdout(error)))
        }
        Ok(()) | Err(_) => Ok(()),
    };
    master.with_client(async |client| {
        match format {
            ListFormat::Table => write(table_row(TABLE_HEADER, "command"))?,
            ListFormat::Csv => write(csv::file([CSV_HEADER.to_vec()]))?,
            ListFormat::Json => {}
        }
        let blocked = blocked_queues(client).await?;
        let print = |record: &TaskRecord| {
            let queue = record.first_in_queue.and_then(|first| blocked.get(&first));
            write(match format {
                ListFormat::Table => table_line(record, queue),
                ListFormat::Csv => csv::file([csv_cells(record)]),
                ListFormat::Json => {
                    let mut line = to_json(record);
                    if let Some(queue) = queue {
                        line["wait"] = status_json::waiting_queue(queue);
                    }
                    format!("{line}\n")
                }
            })
        };
        filter.for_each_at(client, &fetch_task_locations(client).await?, print).await
    })?;
    match out.flush() {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(FileError::of_stdout(error).into())
        }
        Ok(()) | Err(_) => Ok(ExitCode::Success),
    }
}

/// Returns the queues of waiting tasks that no connected worker can run, keyed by each queue's
/// first task.
async fn blocked_queues(client: &Client) -> Result<BTreeMap<TaskId, WaitingQueue>, CommandError> {
    let queues = client.overview().await?.unwrap_or_default().queues;
    let blocked = queues.into_iter().filter(|queue| queue.is_blocked);
    Ok(blocked.filter_map(|queue| Some((queue.reason.wait()?.0, queue))).collect())
}

/// Describes why a task failed. Returns an empty string if it did not.
fn cause(record: &TaskRecord) -> String {
    record.failure.as_ref().map_or_else(String::new, describe_failure)
}

fn table_line(record: &TaskRecord, blocked: Option<&WaitingQueue>) -> String {
    let exit = record.exit_code();
    let seconds = match record.state {
        TaskState::Waiting | TaskState::Running if record.wall == Span::ZERO => String::new(),
        TaskState::Waiting
        | TaskState::Running
        | TaskState::Done
        | TaskState::Failed
        | TaskState::Cancelled => {
            format!("{:.1}", record.wall.as_secs_f64())
        }
    };
    let cells = [
        &record.task.0.to_string(),
        record.shown_phase(Phase::as_str),
        &exit.map_or_else(String::new, |code| code.to_string()),
        &escape_control(&place_of(record)),
        &seconds,
    ];
    let mut command = escape_control(&shell_quote(&record.shown_command()));
    if exit.is_none() && record.state == TaskState::Failed && record.failure.is_some() {
        command += &format!("  # {}", escape_control(&cause(record)));
    }
    if let Some((_, wait)) = blocked.and_then(|queue| queue.reason.wait()) {
        command += &format!("  # {}", escape_control(&wait.to_string()));
    }
    if let Some(retry) = record.retried_as {
        command += &format!("  # runs again as {retry}");
    }
    table_row(cells, &command)
}

fn table_row([task, phase, exit, host, seconds]: [&str; 5], command: &str) -> String {
    format!("{task:>8} {phase:9} {exit:>4} {host:24} {seconds:>9}  {command}\n")
}

/// Returns the JSON form of a task in lists.
pub fn to_json(record: &TaskRecord) -> serde_json::Value {
    let mut line = json!({
        "schema": "muster.task/1",
        "task": record.task.0,
        "state": record.state,
        "phase": record.shown_phase(Phase::as_str),
        "exit_code": record.exit_code(),
        "cause": cause(record),
        "site": record.site,
        "host": record.host,
        "submitted": record.submitted_ms.map(|submitted| submitted as f64 / 1e3),
        "ended": record.ended_ms.map(|ended| ended as f64 / 1e3),
        "seconds": record.wall.as_secs_f64(),
        "attempts": record.attempts,
        "category": record.category,
        "retried_as": record.retried_as,
        "command": shell_quote(&record.shown_command()),
        "stderr": record.stderr,
    });
    if let Some(mixed) = record.mixed_input {
        line["warning"] = json!(mixed.to_string());
    }
    line
}

fn csv_cells(record: &TaskRecord) -> Vec<String> {
    let seconds = |ms: Option<u64>| {
        let seconds = ms.map(|ms| (ms as f64 / 1e3).to_string());
        seconds.unwrap_or_default()
    };
    let retried_as = record.retried_as.map(|task| task.0.to_string());
    vec![
        record.task.0.to_string(),
        record.state.as_str().to_owned(),
        record.exit_code().map_or_else(String::new, |code| code.to_string()),
        csv::text_cell(cause(record)),
        csv::text_cell(record.site.clone()),
        csv::text_cell(record.host.clone()),
        seconds(record.ended_ms),
        record.wall.as_secs_f64().to_string(),
        record.attempts.to_string(),
        csv::text_cell(shell_quote(&record.shown_command())),
        csv::text_cell(record.category.clone()),
        seconds(record.submitted_ms),
        retried_as.unwrap_or_default(),
        record.shown_phase(Phase::as_str).to_owned(),
    ]
}

const TABLE_HEADER: [&str; 5] = ["task", "phase", "exit", "host", "seconds"];

const CSV_HEADER: [&str; 14] = [
    "task",
    "state",
    "exit_code",
    "cause",
    "site",
    "host",
    "ended",
    "seconds",
    "attempts",
    "command",
    "category",
    "submitted",
    "retried_as",
    "phase",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_are_sorted_by_kind() {
        let selectors = Selectors::parse("@a,1-3,failed,held,@b,7").expect("the list is valid");

        assert_eq!(selectors.tasks, "1-3,7");
        assert_eq!(selectors.conditions, [Condition::State(TaskState::Failed), Condition::Held]);
        assert_eq!(selectors.categories, ["a", "b"]);
        for invalid in ["@a,faild", "failed,", ".,5", "here,last", "@"] {
            assert!(Selectors::parse(invalid).is_err(), "{invalid}");
        }
    }
}
