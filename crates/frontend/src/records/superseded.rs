//! Finds the failed tasks that a later run of this computer has repaired or is repeating.

use crate::Client;
use crate::records::deliveries::Deliveries;
use crate::records::earlier_runs::EarlierRuns;
use crate::records::recorded_tasks::{RecordedTasks, TaskInRun};
use muster_proto::diagnostic::CommandError;
use muster_proto::task_set::TaskSet;
use muster_proto::task_set::tasks_of;

/// Returns the `tasks` for which a later run has a successful task with the same identity or
/// output, or whose delivered result the user has edited.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn find_superseded(
    client: &Client,
    tasks: &TaskSet,
    records: &mut RecordedTasks,
) -> Result<TaskSet, CommandError> {
    find(client, tasks, records, |found, later| {
        is_superseded(found, later) || found.has_edited_output()
    })
}

/// Returns the `tasks` that a later run has repeated successfully.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn find_repaired(
    client: &Client,
    tasks: &TaskSet,
    records: &mut RecordedTasks,
) -> Result<TaskSet, CommandError> {
    find(client, tasks, records, |found, later| {
        found
            .planned
            .and_then(|planned| later.last_success_of(&found.run.start.directory, planned.identity))
            > Some(found.run.number)
    })
}

/// Returns the `tasks` that a resume has submitted again, without a recorded result so far.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn find_resumed(
    client: &Client,
    tasks: &TaskSet,
    records: &mut RecordedTasks,
) -> Result<TaskSet, CommandError> {
    let mut resumed = TaskSet::default();
    for directory in records.origins(client, tasks)? {
        let earlier = EarlierRuns::read(records.state(), &directory)?;
        let is_resumed = |found: TaskInRun<'_>| {
            let open = earlier.tasks.get(&found.planned?.identity)?.open.as_ref()?;
            let later = &earlier.runs[open.run];
            // The tasks of an embedded federation end with their command.
            let may_be_running = later.is_running || !later.start.master.is_empty();
            Some(
                found.run.start.directory == directory
                    && later.number > found.run.number
                    && later.start.is_resume
                    && may_be_running,
            )
        };
        for task in tasks.ranges().flat_map(tasks_of) {
            if records.find(client, task)?.and_then(is_resumed) == Some(true) {
                resumed.insert(task);
            }
        }
    }
    Ok(resumed)
}

fn find(
    client: &Client,
    tasks: &TaskSet,
    records: &mut RecordedTasks,
    matches: fn(TaskInRun<'_>, &Deliveries) -> bool,
) -> Result<TaskSet, CommandError> {
    let mut superseded = TaskSet::default();
    let runs = records.submitted.samples_of_runs(tasks).into_iter();
    let Some((first_run, _)) = runs
        .filter_map(|task| records.submitted.place_in_run(client, task))
        .min()
    else {
        return Ok(superseded);
    };
    let later = Deliveries::read(records.state(), |record| record.number > first_run.run)?;
    for task in tasks.ranges().flat_map(tasks_of) {
        if records
            .find(client, task)?
            .is_some_and(|found| matches(found, &later))
        {
            superseded.insert(task);
        }
    }
    Ok(superseded)
}

fn is_superseded(found: TaskInRun<'_>, later: &Deliveries) -> bool {
    let (run, Some(planned)) = (found.run, found.planned) else {
        return false;
    };
    let place = run.start.locate(&planned.place);
    let outputs = planned
        .outputs
        .iter()
        .map(|name| place.join(crate::describe::sandbox_path::local_path(name)));
    let of_identity = later.last_success_of(&run.start.directory, planned.identity);
    let mut successes = outputs
        .map(|path| later.last_success_at(&path))
        .chain([of_identity]);
    successes.any(|it| it > Some(run.number))
}
