//! Finds the tasks that a killed run has left at a master without listing them in a run record.
//!
//! [`killed_run`] gives the key of that run's submit and the ids of its tasks. This module asks the
//! master about them, and matches them with the tasks of the new command.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use muster_host::runtime::{join_blocking, spawn_blocking};
use muster_migrate::killed_run;
use muster_plan::ensemble::{Ensemble, InputFiles, TaskDigests};
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::submit::RowRange;
use muster_proto::task_set::TaskSet;
use muster_study::dirs;

use crate::Client;

/// The pending tasks of a killed run.
#[derive(Debug, Default)]
pub(crate) struct KilledRunTasks {
    /// The tasks that match a task of the new command, keyed by that task's position.
    pub matched: BTreeMap<u64, TaskId>,
    pub unmatched: TaskSet,
}

/// Compares the killed run's pending tasks with `ensemble`, the tasks of the new command.
pub(crate) async fn find_open_tasks(
    client: &Client,
    master_name: &str,
    job_log: &Path,
    ensemble: &Arc<Ensemble>,
) -> Result<KilledRunTasks, CommandError> {
    let Some(key) = killed_run::submit_key(job_log) else {
        return Ok(KilledRunTasks::default());
    };
    let numbering = client.numbering().await?;
    let listed = killed_run::listed_tasks(&dirs::state()?, master_name, job_log, &numbering);
    let listed = match_listed(client, ensemble, &listed).await?;
    let mut matched =
        BTreeMap::from_iter(listed.into_iter().map(|(task, position)| (position, task)));
    let row_ranges = client.submit_by_key(key).await?.map(|submit| submit.runs).unwrap_or_default();
    let mut unmatched = client.pending(&row_ranges.iter().map(RowRange::range).collect()).await?;
    if unmatched.is_empty() {
        return Ok(KilledRunTasks { matched, unmatched });
    }
    let mut files = InputFiles::with_hash_cache().with_site_data(client.data_finder());
    let ensemble = Arc::clone(ensemble);
    let compare = move || {
        let template = ensemble.template(&mut files)?.value;
        let shared_digests = TaskDigests::of(&template);
        // A row is a task's index in the argument list, counted from 0. Task numbers start at 1.
        for rows in row_ranges {
            let Some(position) =
                ensemble.position_of(rows.row + 1).filter(|_| unmatched.contains(rows.first))
            else {
                continue;
            };
            let current_tasks =
                ensemble.readable_tasks(&mut files, position..position + 1)?.value.tasks;
            // A row may override the shared resources and time limits.
            let row_template =
                ensemble.request_of(position).map(|request| request.apply(&template));
            let row_digests = row_template.as_ref().map(TaskDigests::of);
            if current_tasks.iter().any(|(_, task)| {
                row_digests.as_ref().unwrap_or(&shared_digests).digest(task) == rows.digest
            }) {
                unmatched.remove(*matched.entry(position).or_insert(rows.first));
            }
        }
        Ok(KilledRunTasks { matched, unmatched })
    };
    join_blocking(spawn_blocking(compare)).await
}

/// Finds the listed tasks that the master still has. `undelivered` has each task's number in the
/// run. Returns each task's id and its position in `ensemble`.
async fn match_listed(
    client: &Client,
    ensemble: &Ensemble,
    undelivered: &BTreeMap<TaskId, u64>,
) -> Result<Vec<(TaskId, u64)>, CommandError> {
    let mut matches: Vec<(TaskId, u64)> = Vec::new();
    let Some((first, last)) = undelivered.keys().next().zip(undelivered.keys().last()) else {
        return Ok(Vec::new());
    };
    let mut next = Some(*first);
    while let Some(from) = next.filter(|from| from <= last) {
        let page = client.list_tasks(from, *last).await?;
        next = page.last().map(|record| TaskId(record.task.0 + 1));
        matches.extend(page.iter().filter_map(|record| {
            let position = ensemble.position_of(*undelivered.get(&record.task)?)?;
            // Compare the command lines, because the user may have edited the command since.
            record.has_command(&ensemble.command_of(position)).then_some((record.task, position))
        }));
    }
    // Drop newer tasks that merely reuse an id from the list. They are recognised by their
    // submit record at the master, which listed tasks do not have.
    let mut from = *first;
    while from <= *last
        && let Some(submit) = client.submit_in((from, *last)).await?
    {
        matches.retain(|(task, _)| submit.runs.iter().all(|run| run.row_of(*task).is_none()));
        from = TaskId(submit.runs.first().map_or(*last, |run| run.range().1).0 + 1);
    }
    // Drop tasks whose results another command has collected, so that they run again.
    let tasks = matches.iter().map(|(task, _)| (*task, *task)).collect();
    let pending = client.pending(&tasks).await?;
    matches.retain(|(task, _)| pending.contains(*task));
    Ok(matches)
}
