//! Options such as `--after`, which make new tasks wait for their predecessors.

use std::collections::BTreeMap;

use clap::Args;
use muster_host::output::print_warnings;
use muster_proto::diagnostic::CommandError;
use muster_proto::logs::task_record::TaskState;
use muster_proto::numbering::Numbering;
use muster_proto::task::{Dependency, DependencyKind};
use muster_proto::task_set::{TaskRange, TaskSet, describe_tasks, tasks_of};
use muster_proto::wire::KnownState;
use muster_proto::{RelPath, TaskId};
use muster_session::run::{RunPlan, tasks_of_step};
use muster_session::studies::read_study_of;
use muster_session::{Client, to_ranges};
use muster_study::dependency::{StepWait, TaskDependency};
use muster_study::records::planned_outputs::declared_files;
use muster_study::records::recorded_run::Detail;
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::records::run_record::RunStart;
use muster_study::study::{Row, Study};

use super::task_selector::check_single_tasks;
use super::{BadSelector, MasterAddressArgs, TaskSelector, existing_tasks, read_study};

/// Options that make tasks wait for others.
#[derive(Args, Debug)]
pub struct AfterArgs {
    /// Run after these tasks (for example @align, here, . or 1-10) have succeeded. If any of them fails, the
    /// new tasks also fail
    #[arg(long, value_name = "TASKS", help_heading = HEADING)]
    after: Option<String>,
    /// Run each new task after the matching task in this list has succeeded: the task whose output it
    /// names, or else the task at its own position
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
    fn is_empty(&self) -> bool {
        let selections = [&self.after, &self.after_each, &self.after_end, &self.after_failure];
        selections.iter().all(|text| text.is_none()) && self.input_from.is_empty()
    }

    /// Makes the tasks of `plan` wait as these options say, and for the steps `named` in the command.
    ///
    /// # Errors
    /// Fails if a selection is invalid or names tasks that do not exist.
    pub fn add_to(
        &self,
        plan: &mut RunPlan,
        named: Vec<String>,
        master: &MasterAddressArgs,
    ) -> Result<(), CommandError> {
        let selections = [&self.after, &self.after_end];
        plan.start.follows_files = plan.start.step.is_some()
            && selections
                .into_iter()
                .flatten()
                .flat_map(|text| text.split(','))
                .all(|part| part.starts_with('@'))
            && self.after_each.is_none()
            && self.after_failure.is_none()
            && self.input_from.is_empty();
        if self.is_empty() && named.is_empty() {
            return Ok(());
        }
        let is_local = plan.start.master.is_empty();
        let mut awaited = Vec::from_iter(named.into_iter().map(|name| (name, StepWait::Succeeded)));
        let mut selections = Vec::new();
        let options = [
            (&self.after, StepWait::Succeeded),
            (&self.after_end, StepWait::Ended),
            (&self.after_each, StepWait::Each),
        ];
        for (text, wait) in
            options.into_iter().filter_map(|(text, wait)| Some((text.as_ref()?, wait)))
        {
            let names =
                text.split(',').map(|part| Some((part.strip_prefix('@')?.to_owned(), wait)));
            match names.collect::<Option<Vec<_>>>() {
                Some(names) => awaited.extend(names),
                None => selections.push((text, wait)),
            }
        }
        let has_numbers =
            !selections.is_empty() || self.after_failure.is_some() || !self.input_from.is_empty();
        if is_local && has_numbers {
            return Err(BadSelector::NoMaster.into());
        }
        let directory = &plan.start.directory;
        let study = if awaited.is_empty() {
            Study::default()
        } else if is_local {
            Study::from_records(directory, Detail::States)?
        } else {
            master.with_client(async |client| read_study_of(client, directory).await)?
        };
        let mut tasks_by_wait = tasks_of_steps(plan, &awaited, &study)?;
        plan.start.awaited_steps = awaited;
        let mut dependencies = Vec::new();
        if is_local {
            return Ok(());
        }
        let start = &plan.start;
        let master_name = &start.master;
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
        for (text, wait) in selections {
            tasks_by_wait
                .entry(wait)
                .or_default()
                .extend(ranges_of(text)?.into_iter().flat_map(tasks_of));
        }
        for (wait, tasks) in tasks_by_wait {
            dependencies.extend(match wait {
                StepWait::Each => plan.ensemble.pair_with(&with_outputs(&numbering, tasks)?),
                StepWait::Succeeded | StepWait::Ended | StepWait::Files => wait.on(&tasks),
            });
        }
        for (first, last) in self.after_failure.as_deref().map_or(Ok(Vec::new()), ranges_of)? {
            dependencies.push(TaskDependency::Common(Dependency {
                first,
                last,
                kind: DependencyKind::Failed,
            }));
        }
        let input_tasks = Vec::from_iter(self.input_from.iter().map(|(task, _)| TaskId(*task)));
        check_single_tasks(&input_tasks, master_name, &numbering)?;
        for (task, (_, kind)) in input_tasks.into_iter().zip(&self.input_from) {
            dependencies.push(TaskDependency::Common(Dependency {
                first: task,
                last: task,
                kind: kind.clone(),
            }));
        }
        plan.ensemble_mut().set_dependencies(dependencies)?;
        let predecessors = plan.ensemble.predecessors();
        master.with_client(async |client| warn_of_failed_predecessors(client, &predecessors).await)
    }
}

/// Returns the tasks of the `awaited` steps, and notes these steps as earlier ones of `plan`.
fn tasks_of_steps(
    plan: &mut RunPlan,
    awaited: &[(String, StepWait)],
    study: &Study,
) -> Result<BTreeMap<StepWait, Vec<TaskId>>, CommandError> {
    let mut tasks_by_wait = BTreeMap::<StepWait, Vec<TaskId>>::new();
    for (name, wait) in awaited {
        if plan.start.step.as_ref() == Some(name) {
            return Err(BadSelector::OwnStep { name: name.clone() }.into());
        }
        tasks_by_wait.entry(*wait).or_default().extend(tasks_of_step(study, name, *wait)?);
        if let Some(step) = study.step_named(name) {
            let start = &study.runs[study.steps[step].run].start;
            let commands = start.earlier_steps.commands.iter().chain([&start.command]);
            plan.start.earlier_steps.commands.extend(commands);
        }
    }
    Ok(tasks_by_wait)
}

/// Returns each of `tasks` with the paths of the outputs that it declares.
fn with_outputs(
    numbering: &Numbering,
    tasks: Vec<TaskId>,
) -> Result<Vec<(TaskId, Vec<String>)>, CommandError> {
    let mut records = RecordedTasks::open(numbering.master)?;
    let mut with_outputs = Vec::new();
    for task in tasks {
        let planned = records.find(numbering, task)?.and_then(|found| found.planned);
        let outputs = planned
            .iter()
            .flat_map(|planned| declared_files(planned).chain(planned.site_outputs.clone()));
        with_outputs.push((task, outputs.collect()));
    }
    Ok(with_outputs)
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
