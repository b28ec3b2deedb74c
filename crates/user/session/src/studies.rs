//! Joins this computer's records with what a master knows. `muster-study` has the rules, and this
//! module fetches the data for them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::submit::RowRange;
use muster_proto::task::TaskChanges;
use muster_proto::task_set::TaskSet;
use muster_study::dirs;
use muster_study::records::last_submit::LastSubmit;
use muster_study::records::run_record::{RecordWriter, RunEntry};
use muster_study::records::submitted_tasks::SubmittedTasks;
use muster_study::records::updates::{EncodedChanges, RunUpdate};
use muster_study::study::{History, MasterTasks, Standings, Study};
use tokio::time::sleep;

use crate::receive::overlaps::find_overlapped;
use crate::{Client, FileError};

pub use killed_submits::complete_index;

/// Returns the rows of `directory`, with the states at the master.
///
/// # Errors
/// Fails if a record cannot be read, or the master cannot be reached. So do the other functions of
/// this module.
pub async fn read_study_of(client: &Client, directory: &str) -> Result<Study, CommandError> {
    read_study_since(client, directory, 0).await
}

/// Returns the studies that `runs` belong to.
pub async fn read_studies_of_runs(
    client: &Client,
    runs: &BTreeSet<u64>,
    history: History,
) -> Result<Vec<Study>, CommandError> {
    let mut studies = Vec::new();
    if !runs.is_empty() {
        for (directory, first_run) in Study::first_runs(&client.known_numbering(), runs, history)? {
            studies.push(read_study_since(client, &directory, first_run).await?);
        }
    }
    Ok(studies)
}

async fn read_study_since(
    client: &Client,
    directory: &str,
    first_run: u64,
) -> Result<Study, CommandError> {
    let mut study = Study::since(directory, first_run)?;
    join_master(client, &mut study).await?;
    Ok(study)
}

/// Adds the master's tasks and their states to `study`. After an error, the study is unchanged.
pub async fn join_master(client: &Client, study: &mut Study) -> Result<(), CommandError> {
    let index = complete_index(client).await?;
    let mut master = MasterTasks::new(&client.known_numbering(), &index, &study.runs);
    drop(index);
    master.states = client.task_states(&master.tasks()).await?;
    if study.runs.iter().any(|run| run.start.is_in_place && !run.is_embedded()) {
        master.overlapped = find_overlapped(client).await;
    }
    study.join(&master)
}

/// Reads the studies that `tasks` belong to, unless `standings` has them already.
pub async fn load_standings(
    standings: &mut Standings,
    client: &Client,
    tasks: &TaskSet,
    history: History,
) -> Result<(), CommandError> {
    if !tasks.is_empty() {
        let runs = &complete_index(client).await?.runs_of(&client.known_numbering(), tasks)
            - &standings.runs;
        let studies = read_studies_of_runs(client, &runs, history).await?;
        studies.iter().for_each(|study| standings.add(study));
    }
    Ok(())
}

/// Reads new index entries. While a submit is in progress, waits until all `tasks` are recorded or
/// the submit has finished.
pub async fn await_records(
    index: &mut SubmittedTasks,
    client: &Client,
    tasks: &[TaskId],
) -> Result<(), FileError> {
    while !index.catch_up(&client.known_numbering(), tasks)? {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Completes the task list of an interrupted submit by asking the master.
pub async fn complete_last_submit(
    client: &Client,
    last: &mut LastSubmit,
) -> Result<(), CommandError> {
    if let Some(key) = last.key {
        let row_ranges = client.submit_by_key(key).await?.map(|submit| submit.runs);
        let tasks = row_ranges.iter().flatten().map(RowRange::range).chain(last.ranges.drain(..));
        last.ranges = TaskSet::from_iter(tasks).ranges().collect();
    }
    Ok(())
}

/// Which tasks of a run an update is recorded for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateReach {
    /// Only the updated tasks.
    Tasks,
    /// All tasks of the runs that have an updated task.
    Runs,
}

/// Adds an update of `tasks` to the records of their runs.
///
/// # Errors
/// Fails if the master cannot be reached, or a record cannot be written.
pub async fn record_update(
    client: &Client,
    tasks: &TaskSet,
    changes: &TaskChanges,
    reach: UpdateReach,
) -> Result<(), CommandError> {
    let index = complete_index(client).await?;
    let state = dirs::state()?;
    let mut numbers_by_run: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
    for (part, number) in
        tasks.tasks().filter_map(|task| index.place_in_run(&client.known_numbering(), task))
    {
        numbers_by_run.entry(part.run).or_default().insert(number);
    }
    let changes = EncodedChanges::of(changes);
    for (run, numbers) in numbers_by_run {
        let updates = match reach {
            UpdateReach::Runs => vec![RunUpdate { numbers: None, changes: changes.clone() }],
            UpdateReach::Tasks => {
                RunUpdate::group(numbers.iter().map(|number| (*number, changes.clone())).collect())
            }
        };
        let entries = Vec::from_iter(updates.into_iter().map(RunEntry::Updated));
        RecordWriter::reopen(&state, run)?.add(&entries)?;
    }
    Ok(())
}

/// The polling interval while a submit is in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

mod killed_submits;
