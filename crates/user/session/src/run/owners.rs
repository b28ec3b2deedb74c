//! Finds the unfinished tasks from which a new command takes an output file. They would otherwise
//! overwrite the results of their own correction.

use std::cell::LazyCell;

use muster_proto::diagnostic::CommandError;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::KnownState;
use muster_study::dirs;
use muster_study::records::output_claims;
use muster_study::records::planned_outputs::owned_files;
use muster_study::records::recorded_tasks::RecordedTasks;

use super::RunPlan;
use crate::Client;
use crate::studies::complete_index;

/// Returns the unfinished tasks that declare one of the plan's files, except those that the plan
/// adopts, and those of other steps in its pipeline.
pub(super) async fn find_earlier_owners(
    client: &Client,
    plan: &RunPlan,
) -> Result<TaskSet, CommandError> {
    let mut owners = TaskSet::default();
    if plan.start.master.is_empty() || !plan.ensemble.has_outputs() {
        return Ok(owners);
    }
    let files = LazyCell::new(|| plan.owned_files());
    let runs = output_claims::find(&dirs::state()?, &plan.start, &files)?;
    if runs.is_empty() {
        return Ok(owners);
    }
    let files = files.clone();
    let mut records = RecordedTasks::with_index(complete_index(client).await?)?;
    let numbering = client.known_numbering();
    let rows = records.submitted.tasks_of_runs(&numbering, &runs);
    let mut states =
        client.task_states(&rows.iter().map(|(_, rows)| rows.range()).collect()).await?;
    states.retain(|entry| entry.state == KnownState::Open);
    let mut spared = TaskSet::of(plan.adoption.to_adopt.iter().map(|adopted| adopted.task));
    spared.extend(plan.ensemble.dependencies().iter().flat_map(|dependency| dependency.ranges()));
    spared.extend(plan.ensemble.earlier_steps().tasks.iter().copied());
    for task in
        TaskSet::from_iter(states.iter().map(|entry| entry.range)).difference(&spared).tasks()
    {
        if let Some(found) = records.find(&numbering, task)?
            && let Some(planned) = found.planned
            && !found.run.start.depends_on(&plan.start)
            && !plan.start.depends_on(&found.run.start)
            && owned_files(&found.run.start, planned).iter().any(|file| files.contains(file))
        {
            owners.insert(task);
        }
    }
    Ok(owners)
}
