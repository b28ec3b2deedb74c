//! Options such as `--after`, which make new tasks wait for their predecessors.

use clap::Args;
use muster_host::output::print_warnings;
use muster_proto::diagnostic::CommandError;
use muster_proto::logs::task_record::TaskState;
use muster_proto::task::{Dependency, DependencyKind};
use muster_proto::task_set::{TaskRange, TaskSet, describe_tasks};
use muster_proto::wire::KnownState;
use muster_proto::{RelPath, TaskId};
use muster_session::{Client, to_ranges};
use muster_study::dependency::TaskDependency;
use muster_study::records::run_record::RunStart;
use muster_study::study::Row;

use super::task_selector::check_single_tasks;
use super::{BadSelector, MasterAddressArgs, TaskSelector, existing_tasks, read_study};

/// Options that make tasks wait for others.
#[derive(Args, Debug)]
pub struct AfterArgs {
    /// Run after these tasks (for example here, . or 1-10) have succeeded. If any of them fails, the
    /// new tasks also fail
    #[arg(long, value_name = "TASKS", help_heading = HEADING)]
    after: Option<String>,
    /// Run each new task after the matching task in this list has succeeded: the first new task
    /// waits for the first listed task, and so on
    #[arg(long, value_name = "TASKS", help_heading = HEADING)]
    after_each: Option<String>,
    /// Run after these tasks have ended, whatever their outcome
    #[arg(long, value_name = "TASKS", help_heading = HEADING)]
    after_end: Option<String>,
    /// Run after these tasks have failed
    #[arg(long, value_name = "TASKS", help_heading = HEADING)]
    after_failure: Option<String>,
    /// Use another task's output file or directory as an input, for example 17:result.dat, or
    /// 17:result.dat=first.dat to rename it
    #[arg(long, value_name = "TASK:OUTPUT[=NAME]", value_parser = parse_output, help_heading = HEADING)]
    input_from: Vec<(u64, DependencyKind)>,
}

const HEADING: &str = "Tasks that wait for others";

fn parse_output(text: &str) -> Result<(u64, DependencyKind), String> {
    let (task, name) = text.split_once(':').ok_or("write TASK:NAME, such as 17:result.dat")?;
    let task = task.strip_prefix('t').unwrap_or(task).parse();
    let task = task.map_err(|_| format!("{text:?} does not begin with a task number"))?;
    let path = |text| RelPath::new(text).map_err(|error| error.to_string());
    let (output, name) = muster_plan::sandbox_path::split_input_from(name);
    Ok((task, DependencyKind::of_output(path(output)?, path(name)?)))
}

impl AfterArgs {
    /// Whether no dependency option was given.
    pub fn is_empty(&self) -> bool {
        let selections = [&self.after, &self.after_each, &self.after_end, &self.after_failure];
        selections.iter().all(|text| text.is_none()) && self.input_from.is_empty()
    }

    /// Returns the dependencies that `--input-from` creates.
    pub fn outputs(&self) -> impl Iterator<Item = TaskDependency> {
        self.input_from.iter().map(|(task, kind)| {
            TaskDependency::Common(Dependency {
                first: TaskId(*task),
                last: TaskId(*task),
                kind: kind.clone(),
            })
        })
    }

    /// Resolves all dependency options to task IDs, for the run that `start` describes.
    ///
    /// # Errors
    /// Fails if a selection is invalid or names tasks that do not exist.
    pub fn dependencies(
        &self,
        master: &MasterAddressArgs,
        start: &RunStart,
    ) -> Result<Vec<TaskDependency>, CommandError> {
        let master_name = &start.master;
        // With these options, every new task has the same predecessors.
        let common = [
            (&self.after, DependencyKind::Succeeded),
            (&self.after_end, DependencyKind::Ended),
            (&self.after_failure, DependencyKind::Failed),
        ];
        let mut dependencies = Vec::new();
        if self.is_empty() {
            return Ok(dependencies);
        }
        let numbering = master.with_client(async |client| Ok(client.numbering().await?))?;
        // Keeps the user's order, because `--after-each` pairs tasks by position.
        let ranges_of = |text: &str| -> Result<Vec<TaskRange>, CommandError> {
            let selector = TaskSelector::parse_at(text, master)?;
            if matches!(selector, TaskSelector::Study) {
                return master.with_client(async |client| earlier_steps(client, start).await);
            }
            let selected_ranges = selector.ranges(master_name)?;
            let existing = existing_tasks(text, master_name, &numbering)?;
            let mut range_ends = selected_ranges.iter().map(|(_, last)| *last);
            // Reject a range that ends at an unknown task. The selector `all` ends at `u64::MAX`
            // and is exempt, because it means the tasks that exist now.
            if let Some(task) =
                range_ends.find(|last| last.0 != u64::MAX && !existing.contains(*last))
            {
                return Err(BadSelector::Unknown { task }.into());
            }
            Ok(selected_ranges.into_iter().flat_map(|range| existing.present_in(range)).collect())
        };
        for (text, kind) in common {
            for (first, last) in text.as_deref().map_or(Ok(Vec::new()), ranges_of)? {
                let kind = kind.clone();
                dependencies.push(TaskDependency::Common(Dependency { first, last, kind }));
            }
        }
        if let Some(text) = &self.after_each {
            dependencies.push(TaskDependency::Each(ranges_of(text)?));
        }
        let input_tasks = Vec::from_iter(self.input_from.iter().map(|(task, _)| TaskId(*task)));
        check_single_tasks(&input_tasks, master_name, &numbering)?;
        dependencies.extend(self.outputs());
        let predecessors =
            dependencies.iter().flat_map(TaskDependency::required_predecessors).collect();
        master
            .with_client(async |client| warn_of_failed_predecessors(client, &predecessors).await)?;
        Ok(dependencies)
    }
}

/// Returns the tasks of `.`, without the rows of the command `start` and of its dependents. A
/// repeated command would otherwise wait for itself.
async fn earlier_steps(client: &Client, start: &RunStart) -> Result<Vec<TaskRange>, CommandError> {
    let study = read_study(client, &start.master).await?;
    let earlier =
        Vec::from_iter(study.wanted_rows_in_order().into_iter().map(Row::current).filter(|one| {
            let other = &study.run_of(one).start;
            other.command != start.command && !other.depends_on(start) && !one.is_on_done
        }));
    let missing = earlier.iter().find(|one| one.task.is_none() && one.state != KnownState::Done);
    print_warnings(missing.map(|one| {
        let run = study.run_of(one).number;
        format!("the new tasks cannot wait for the tasks of run {run} that are not at the master")
    }));
    Ok(to_ranges(earlier.iter().filter_map(|one| one.task)))
}

/// Warns if the new tasks depend on tasks that have failed or were cancelled.
///
/// For example, a user fixes a failed command and submits it again. `--after here` selects the
/// tasks submitted from this directory, so it may still include the failed tasks.
async fn warn_of_failed_predecessors(
    client: &Client,
    predecessors: &TaskSet,
) -> Result<(), CommandError> {
    let states = client.task_states(predecessors).await?.into_iter();
    let failed =
        states.filter(|found| matches!(found.state, KnownState::Failed | KnownState::Cancelled));
    // Find the span from the first failed predecessor to the last.
    let Some((first, last)) =
        failed.map(|found| found.range).reduce(|(first, _), (_, last)| (first, last))
    else {
        return Ok(());
    };
    // Ignore retried tasks, because their dependents wait for the retry instead. The first page of
    // records is enough for a warning.
    let mut records = client.list_tasks(first, last).await?;
    records.retain(|record| {
        predecessors.contains(record.task)
            && record.retried_as.is_none()
            && matches!(record.state, TaskState::Failed | TaskState::Cancelled)
    });
    let failed = to_ranges(records.iter().map(|record| record.task));
    if !failed.is_empty() {
        print_warnings([format!(
            "some predecessors have already failed or were cancelled ({}), so the tasks that depend on them will not run; \
             `muster retry .` repeats both, or select other predecessors by number",
            describe_tasks(&failed)
        )]);
    }
    Ok(())
}
