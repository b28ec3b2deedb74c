//! Lets a resumed run adopt the unfinished work of earlier commands: tasks that are still at a
//! master, and undelivered results on this host.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use muster_proto::diagnostic::CommandError;
use muster_proto::os_text::local_path;
use muster_proto::outcome::Outcome;
use muster_proto::task_set::{TaskSet, describe_tasks};
use muster_proto::text::quantity::counted;
use muster_proto::wire::{KnownState, OptionChanges, UpdateTasks, Updated};
use muster_proto::{TaskId, tagged};
use muster_study::records::run_record::{KeptOutputs, PlannedTask, TaskEntry};
use muster_study::records::submitted_tasks::RunPart;
use muster_study::study::Settlements;

use super::left_results::{UndeliveredResults, recovered_outcome};
use super::owners::find_earlier_owners;
use super::resume::OutdatedFiles;
use super::retry::retry_at_master;
use super::{RunEvent, RunObserver, RunPlan};
use crate::Client;
use crate::studies::{UpdateReach, record_update};

/// What a resume has decided to do with earlier tasks. The `u64` keys are task numbers in the new
/// run.
#[derive(Debug, Default)]
pub(super) struct Adoption {
    /// The tasks at the master to adopt.
    pub to_adopt: Vec<AdoptedTask>,
    /// The tasks at the master whose results are no longer wanted.
    pub outdated: TaskSet,
    /// The failed and cancelled tasks that will run again and whose results were not collected, and
    /// an `--on-done` task that will be submitted again.
    pub unsuccessful: TaskSet,
    /// The tasks that the master repeats, because only it has their checkpoints or their inputs.
    pub to_continue: Vec<AdoptedTask>,
    pub outdated_files: OutdatedFiles,
    /// The dismissals of the rows that a killed run has left, and that the plan lacks.
    pub leftovers: Settlements,
    /// The earlier task of each row that runs again, with its state.
    pub earlier_tasks: BTreeMap<u64, (TaskId, KnownState)>,
    /// The identities of the step's rows, in order.
    pub inherited: Vec<u64>,
    /// Whether the step needs a new record even if no row runs.
    pub is_redefined: bool,
    /// Whether the plan repeats a recorded command, which takes no files from other steps.
    pub is_retry: bool,
    /// The number and id of each task that has finished at this master and is not run again.
    pub finished_tasks: Vec<(u64, TaskId)>,
    /// The kept and the adopted tasks of a `muster.map`, which returns their results too.
    pub reused: BTreeMap<u64, ReusedTask>,
    /// Tasks of an earlier local run whose results may still be on this host. Each value is that
    /// run and the task's number in that run.
    pub recoverable: BTreeMap<u64, (RunPart, u64)>,
    /// The outputs of recoverable tasks that could not be written to their destinations.
    pub unwritten_outputs: BTreeMap<u64, KeptOutputs>,
    /// The results that killed runs left on this host.
    pub killed_run_results: UndeliveredResults,
}

/// An earlier task that is reused instead of a planned task.
#[derive(Clone, Copy, Debug)]
pub(super) struct AdoptedTask {
    /// The number of the planned task that it replaces.
    pub number: u64,
    pub task: TaskId,
    /// The run that submitted the task, and the task's number in that run.
    pub place: Option<(RunPart, u64)>,
    /// Whether an earlier command printed the task's streams.
    pub was_printed: bool,
}

/// A kept or adopted task.
#[derive(Debug)]
pub struct ReusedTask {
    /// The number of the run that submitted the task.
    pub run: u64,
    pub planned: PlannedTask,
    /// The recorded outcome of a kept task.
    pub end: Option<TaskEntry>,
}

/// The adopted tasks. They are moved to the end of the plan's task list (its `ensemble`), in the
/// order of `tasks`.
#[derive(Debug, Default)]
pub(super) struct Adopted {
    pub tasks: Vec<AdoptedTask>,
    /// The outcomes that were recovered from this host.
    pub recovered: Vec<Outcome>,
    /// Saved copies of outputs that an earlier run could not write to their destinations.
    saved_copies: Vec<PathBuf>,
}

impl Adopted {
    /// Removes the saved copies of outputs that have now been delivered.
    pub fn remove_saved_copies(&self) {
        for file in &self.saved_copies {
            // Ignore errors, because a leftover copy only wastes disk space.
            std::fs::remove_file(file).ok();
            // Also remove the two directories above the file, if they are now empty.
            file.ancestors().skip(1).take(2).try_for_each(std::fs::remove_dir).ok();
        }
    }
}

impl RunPlan {
    /// Counts the adopted tasks that have already failed. This command's `--max-fails` ignores them.
    pub async fn count_earlier_failures(&self, client: &Client) -> Result<u64, CommandError> {
        if self.adoption.to_adopt.is_empty() {
            return Ok(0);
        }
        let tasks = TaskSet::from_iter(
            self.adoption
                .to_adopt
                .iter()
                .map(|adopted_task| (adopted_task.task, adopted_task.task)),
        );
        let states = client.task_states(&tasks).await?;
        let failed = states.iter().filter(|entry| entry.state == KnownState::Failed);
        Ok(failed.map(|entry| entry.range).map(|(first, last)| last.0 - first.0 + 1).sum())
    }
}

/// Cancels the plan's outdated tasks, and marks the adopted tasks as already submitted.
pub(super) async fn adopt(
    client: &Client,
    plan: &mut RunPlan,
    observer: &mut dyn RunObserver,
) -> Result<Adopted, CommandError> {
    plan.adoption.leftovers.write()?;
    client.discard(&plan.adoption.unsuccessful).await?;
    let mut outdated = plan.adoption.outdated.clone();
    if !plan.adoption.is_retry {
        outdated.extend(find_earlier_owners(client, plan).await?.ranges());
    }
    if !outdated.is_empty() {
        let tasks = outdated.describe();
        observer.observe(RunEvent::Note(format!(
            "{tasks} of an earlier command: cancelled, because new tasks replace them"
        )))?;
        cancel_dependents(client, &outdated, plan, observer).await?;
        client.discard(&outdated).await?;
    }
    if let Some(dir) = plan.adoption.outdated_files.move_aside()? {
        plan.ensemble_mut().forget_moved_files();
        observer.observe(RunEvent::Note(format!(
            "moved the checkpoints and outputs of earlier tries to {}, because the tasks start afresh",
            dir.display()
        )))?;
    }
    continue_tasks(client, plan).await?;
    if !plan.adoption.is_retry {
        update_options(client, plan, observer).await?;
    }
    let mut adopted = recover(client, plan).await?;
    adopted.tasks.append(&mut plan.adoption.to_adopt);
    let rows = Vec::from_iter(
        adopted
            .tasks
            .iter()
            .filter_map(|adopted_task| plan.ensemble.position_of(adopted_task.number)),
    );
    if !rows.is_empty() {
        plan.ensemble_mut().mark_submitted(&rows);
    }
    Ok(adopted)
}

/// Cancels the dependent tasks that would otherwise start without the results of the `replaced`
/// tasks.
async fn cancel_dependents(
    client: &Client,
    replaced: &TaskSet,
    plan: &RunPlan,
    observer: &mut dyn RunObserver,
) -> Result<(), CommandError> {
    let request = UpdateTasks {
        ranges: replaced.ranges().collect(),
        lists_followers: true,
        ..UpdateTasks::default()
    };
    let dependents = client.update(request).await?.followers;
    let dependents =
        TaskSet::from_iter(dependents.into_iter().flat_map(|range| replaced.absent_in(range)));
    let states = client.task_states(&dependents).await?;
    let own_tasks =
        Vec::from_iter(states.iter().filter(|entry| entry.is_own).map(|entry| entry.range));
    if own_tasks.is_empty() {
        return Ok(());
    }
    if !plan.adoption.is_retry {
        observer.observe(RunEvent::Note(format!(
            "{}: also cancelled, because --after-end or --on-done would now run too early; `muster retry .` submits them again",
            describe_tasks(&own_tasks)
        )))?;
    }
    Ok(client.discard(&own_tasks.into_iter().collect()).await?)
}

/// Has the master continue the stopped tasks with this command's options, and adopts the new tasks. A
/// task whose checkpoint the master has dropped meanwhile is submitted like the others.
async fn continue_tasks(client: &Client, plan: &mut RunPlan) -> Result<(), CommandError> {
    let stopped = std::mem::take(&mut plan.adoption.to_continue);
    let ensemble = &plan.ensemble;
    let changes_of = |task: &AdoptedTask| {
        let mut updates = ensemble.inherited_updates().iter();
        let update = updates.find(|update| update.covers(Some(task.number)));
        let options = ensemble.changeable_options(ensemble.position_of(task.number).unwrap_or(0));
        options.followed_by(update.map(|update| update.changes.decode()).unwrap_or_default())
    };
    for group in stopped.chunk_by(|one, next| changes_of(one) == changes_of(next)) {
        let options = changes_of(&group[0]);
        let changes = OptionChanges {
            cores_milli: options.cores_milli,
            memory_bytes: options.memory_bytes,
            disk_bytes: options.disk_bytes,
            time_limit: options.time_limit.flatten(),
            retries: options.retries,
            priority: options.priority,
            continues: ensemble.has_checkpoints(),
        };
        let tasks = TaskSet::of(group.iter().map(|stopped| stopped.task));
        let retried = retry_at_master(client, &plan.start.master, &tasks, &tasks, changes).await?;
        record_update(
            client,
            &TaskSet::of(retried.values().copied()),
            &options,
            UpdateReach::Tasks,
        )
        .await?;
        let continued = group
            .iter()
            .filter_map(|old| Some(AdoptedTask { task: *retried.get(&old.task)?, ..*old }));
        plan.adoption.to_adopt.extend(continued);
    }
    Ok(())
}

/// Asks the master to apply this command's options to the adopted tasks.
async fn update_options(
    client: &Client,
    plan: &RunPlan,
    observer: &mut dyn RunObserver,
) -> Result<(), CommandError> {
    // Group the tasks by their options. A group has its first task's position and all task ids.
    let mut groups: BTreeMap<Vec<String>, (u64, TaskSet)> = BTreeMap::new();
    for adopted_task in &plan.adoption.to_adopt {
        if let Some(position) = plan.ensemble.position_of(adopted_task.number) {
            groups
                .entry(plan.ensemble.request_words(position))
                .or_insert((position, TaskSet::default()))
                .1
                .insert(adopted_task.task);
        }
    }
    let mut changed = 0;
    let mut unreached_sites = BTreeSet::new();
    for (position, tasks) in groups.into_values() {
        let request = UpdateTasks {
            ranges: tasks.ranges().collect(),
            changes: plan.ensemble.changeable_options(position),
            is_resubmit: true,
            ..UpdateTasks::default()
        };
        let updated = client.update(request).await?;
        changed += updated.changed;
        unreached_sites.extend(updated.unreached);
    }
    if changed > 0 {
        observer.observe(RunEvent::Note(format!(
            "updated {} with the options of this command",
            counted(changed, "unfinished task")
        )))?;
    }
    unreached_sites
        .iter()
        .try_for_each(|site| observer.observe(RunEvent::Warning(Updated::describe_unreached(site))))
}

/// Recovers results that earlier runs left on this host, and uploads their files to this run's
/// embedded master.
async fn recover(client: &Client, plan: &mut RunPlan) -> Result<Adopted, CommandError> {
    let adoption = &plan.adoption;
    let mut adopted = Adopted::default();
    let killed_run_tasks = BTreeSet::from_iter(
        adoption
            .recoverable
            .keys()
            .filter(|number| !adoption.unwritten_outputs.contains_key(number))
            .copied(),
    );
    let (mut results, mut files) = adoption.killed_run_results.match_tasks(
        &plan.ensemble,
        &plan.output_dir,
        &killed_run_tasks,
    );
    for (number, unwritten) in &adoption.unwritten_outputs {
        let paths = Vec::from_iter(
            unwritten.files.iter().map(|(digest, path)| (*digest, local_path(path))),
        );
        if let Ok(result) = tagged::read(&unwritten.result)
            && paths.iter().all(|(_, path)| path.is_file())
        {
            results.push((*number, result));
            adopted.saved_copies.extend(paths.iter().map(|(_, path)| path.clone()));
            files.extend(paths);
        }
    }
    for (number, result) in results {
        let outcome = recovered_outcome(adopted.tasks.len() as u64, result);
        adopted.tasks.push(AdoptedTask {
            number,
            task: outcome.task,
            place: adoption.recoverable.get(&number).copied(),
            was_printed: !killed_run_tasks.contains(&number),
        });
        adopted.recovered.push(outcome);
    }
    if !files.is_empty() {
        client.put_files(&files).await?;
    }
    Ok(adopted)
}
