//! Links queue tasks to the calls of Python's `muster.map` that created them.
//!
//! Each call (a *map*, represented by a `MapRun`) has a record on disk, with one *row* per task.
//! This module adds the tasks' ids and results to that record. A task's *id* is assigned by the
//! master, whereas its *number* identifies it in this process's queue.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use muster_history::dirs;
use muster_history::paths::text_of;
use muster_history::records::run_record::{PlannedTask, RunStart, TaskEntry};
use muster_history::signer::Signer;
use muster_proto::outcome::Outcome;
use muster_proto::submit::OutputDir;
use muster_proto::{Span, TaskId};

use super::notes::print_message;
use super::outcome::{EndedTask, ReturnedOutput};
use crate::places::{ResultPlaces, UnplacedResult};
use crate::receive::download::TaskStreams;
use crate::run::{MapResult, MapRun};
use crate::{Client, StreamContents};

/// The map and row of each unfinished map task, keyed by the task's number in the queue.
#[derive(Debug, Default)]
pub struct MapRows(Mutex<HashMap<u64, MapRow>>);

/// A map and the row number in it, counted from 1.
type MapRow = (Arc<MapRun>, u64);

impl MapRows {
    /// Registers task `number` as `row` of a map, counted from 1.
    pub fn insert(&self, number: u64, run: Arc<MapRun>, row: u64) {
        self.lock().insert(number, (run, row));
    }

    /// Forgets a task that will have no outcome.
    pub fn remove(&self, number: u64) {
        self.lock().remove(&number);
    }

    /// Releases all maps, which closes their records. Called when the queue closes.
    pub(super) fn clear(&self) {
        self.lock().clear();
    }

    /// A resumed map adopts tasks that an earlier run has submitted. Returns the id of the task
    /// that was adopted as task `number`, if any.
    pub(super) fn adopted_task(&self, number: u64) -> Option<TaskId> {
        self.lock().get(&number).and_then(|(run, row)| run.adopted_task(*row))
    }

    /// Returns the directory in which `muster wait` saves the outputs if this process dies.
    pub(super) fn output_dir(&self, number: u64, signer: &Signer) -> Option<Arc<OutputDir>> {
        self.lock()
            .get(&number)
            .map(|(run, row)| signer.output_dir(&run.start.locate(""), run.output_dir_of(*row)))
    }

    /// Records submitted tasks, given as pairs of task id and number.
    pub(super) fn add_submitted(
        &self,
        client: &Client,
        tasks: impl Iterator<Item = (TaskId, u64)>,
    ) {
        let rows = tasks.filter_map(|(id, number)| {
            self.lock().get(&number).map(|(run, row)| (Arc::clone(run), (id, *row)))
        });
        for (run, tasks) in group_by_run(rows) {
            if let Err(error) = run.add_submitted(client, &tasks) {
                print_message(&format!(
                    "warning: tasks are missing in the record of run {}: {error}",
                    run.number
                ));
            }
        }
    }

    /// Adds downloaded results, each paired with its queue number, to the maps' records.
    ///
    /// `write_failures` lists each task's files that could not be written. Returns a fallback
    /// directory for each of these tasks, which is `None` if only the master has the files.
    pub(super) async fn add_results(
        &self,
        client: &Client,
        results: impl Iterator<Item = (u64, (&Outcome, &TaskStreams))>,
        places: &ResultPlaces,
        write_failures: &BTreeMap<TaskId, Vec<UnplacedResult>>,
    ) -> BTreeMap<TaskId, Option<PathBuf>> {
        let rows = results.filter_map(|(number, (outcome, streams))| {
            let (run, row) = self.lock().remove(&number)?;
            let unplaced = write_failures.get(&outcome.task).cloned().unwrap_or_default();
            Some((
                run,
                MapResult {
                    number: row,
                    outcome,
                    streams,
                    files: places.take_files(outcome.task),
                    unplaced,
                },
            ))
        });
        let mut fallback_dirs = BTreeMap::new();
        for (run, results) in group_by_run(rows) {
            match run.add_results(client, results).await {
                Ok(run_fallback_dirs) => fallback_dirs.extend(run_fallback_dirs),
                Err(error) => print_message(&format!("warning: {error}")),
            }
        }
        fallback_dirs
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, MapRow>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn group_by_run<T>(rows: impl Iterator<Item = (Arc<MapRun>, T)>) -> Vec<(Arc<MapRun>, Vec<T>)> {
    let mut groups = BTreeMap::new();
    for (run, row) in rows {
        groups.entry(Arc::as_ptr(&run)).or_insert_with(|| (run, Vec::new())).1.push(row);
    }
    groups.into_values().collect()
}

impl EndedTask {
    /// Rebuilds the result of task `number` from a successful task in an earlier run's record.
    pub fn from_record(
        number: u64,
        start: &RunStart,
        planned: &PlannedTask,
        entry: TaskEntry,
    ) -> EndedTask {
        let mut task = EndedTask { worker: entry.worker, ..EndedTask::default() };
        (task.record.number, task.record.finished_ms) = (number, entry.delivered_ms);
        (task.usage.wall, task.usage.cpu) =
            (Span(entry.wall_ms * 1_000), Span(entry.cpu_ms * 1_000));
        task.usage.rss_bytes_max = entry.memory_bytes;
        let files = &mut task.downloaded;
        if let Some(location) = &entry.streams {
            let streams =
                dirs::state().ok().and_then(|state| location.read(&state)).unwrap_or_default();
            // Index 0 is stdout, and 1 is stderr. The record may hold less than the task wrote.
            files.truncated_streams =
                [0, 1].map(|index| (streams[index].len() as u64) < location.written[index]);
            [files.stdout, files.stderr] = streams.map(StreamContents::Memory);
        }
        // Pairs of output name and local path. The empty name stands for the task's whole
        // directory, whose files go to the output directory `planned.place`.
        let destinations = planned
            .renamed_outputs
            .iter()
            .map(|(name, path)| (name.as_str(), path))
            .chain([("", &planned.place)]);
        let outputs = entry.touched.iter().filter(|_| !start.is_in_place).filter_map(|file| {
            let path = start.locate(&file.path);
            // Recover the name that the task gave the file. If the output `plots` was
            // downloaded to `results/1`, then `results/1/a.png` was `plots/a.png`.
            let name = destinations.clone().find_map(|(name, location)| {
                Some(
                    Path::new(name)
                        .components()
                        .chain(path.strip_prefix(start.locate(location)).ok()?.components())
                        .collect::<PathBuf>(),
                )
            })?;
            let bytes = path.metadata().ok().filter(std::fs::Metadata::is_file)?.len();
            Some(ReturnedOutput { name: text_of(name), path: Some(path), bytes })
        });
        files.outputs = outputs.collect();
        task
    }
}
