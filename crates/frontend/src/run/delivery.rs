//! Delivers results, always in this order: write the outputs, notify the observer, record the
//! outcomes, and acknowledge them to the master. The master keeps a result until it is
//! acknowledged, so a command that is killed at an earlier step loses nothing.
//!
//! An output is *unplaced* if it could not be written to its local destination, and *unstored* if
//! it could not be written to its destination in site storage.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use muster_describe::ensemble::EnsembleTask;
use muster_history::records::recorded_tasks::RecordedTasks;
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::outcome::Outcome;
use muster_proto::task_set::TaskSet;
use muster_transport::clock::wall_ms;
use muster_transport::runtime::{join_blocking, spawn_blocking};
use tokio::sync::Mutex;

use super::adoption::AdoptedTask;
use super::end_recorder::EndRecorder;
use super::origins::{Origins, Route};
use super::submitter::Submitter;
use super::unplaced::{UnplacedResults, fallback_dir};
use super::{DeliveredTask, RunEvent, RunObserver, RunPolicy, RunReport};
use crate::places::{PlacedFile, ResultPlaces};
use crate::receive::download::download;
use crate::studies::await_records;
use crate::{Client, MasterUse};

/// Delivers the results of one command.
pub(super) struct Delivery<'a> {
    pub policy: RunPolicy,
    pub received: TaskSet,
    client: &'a Client,
    places: Arc<ResultPlaces>,
    streams_dir: PathBuf,
    started_ms: u64,
    /// Finds out from where each task was submitted, and so where its outputs go.
    pub origins: Origins,
    /// Shared with the blocking thread that fingerprints files and writes the records.
    recorder: Arc<Mutex<EndRecorder>>,
    unplaced: UnplacedResults,
}

impl<'a> Delivery<'a> {
    pub fn new(
        client: &'a Client,
        policy: RunPolicy,
        places: ResultPlaces,
        streams_dir: PathBuf,
    ) -> Result<Delivery<'a>, CommandError> {
        Ok(Delivery {
            origins: Origins::new(policy.output_dir.clone()),
            recorder: Arc::new(Mutex::new(EndRecorder::new(RecordedTasks::open(
                client.master_id(),
            )?))),
            places: Arc::new(places),
            started_ms: wall_ms(),
            received: TaskSet::default(),
            unplaced: UnplacedResults::default(),
            policy,
            client,
            streams_dir,
        })
    }

    /// Registers the directories from which `tasks` were submitted.
    pub async fn register_origins(&mut self, tasks: &TaskSet) -> Result<(), CommandError> {
        let records = &mut self.recorder.lock().await.records;
        self.origins.directories.extend(records.origins(&self.client.known_numbering(), tasks)?);
        Ok(())
    }

    /// Locks the records of the earlier tasks that this run takes over, so that no other resume
    /// takes them too.
    pub async fn lock_records(&self, adopted: &[AdoptedTask]) {
        let mut recorder = self.recorder.lock().await;
        for (part, _) in adopted.iter().filter_map(|adopted_task| adopted_task.place) {
            // Ignore errors here. They are reported when the first outcome is written.
            recorder.writer(part.run).ok();
        }
    }

    pub async fn unlock_records(&self) {
        self.recorder.lock().await.close_writers();
    }

    /// Delivers outcomes, and returns how many were acknowledged. The master keeps the others.
    pub async fn deliver(
        &mut self,
        outcomes: &[Outcome],
        mut submitter: Option<&mut Submitter>,
        observer: &mut dyn RunObserver,
    ) -> Result<usize, CommandError> {
        let (client, mut recorder) = (self.client, Arc::clone(&self.recorder).lock_owned().await);
        let (routes, master_records) =
            self.route(outcomes, submitter.as_deref(), &mut recorder).await?;
        for note in self.origins.notes.drain(..) {
            observer.observe(RunEvent::Note(note))?;
        }
        let destinations = |task| routes[&task].destinations();
        let (places, master_use) = (&self.places, self.policy.master_use);
        let streams = download(client, &self.streams_dir, places, outcomes, destinations).await?;
        let mut copies_by_task =
            self.unplaced.keep(client, master_use, places.take_unplaced(), outcomes).await?;
        if let Some(warning) = client.take_restore_warning() {
            observer.observe(RunEvent::Diverged(warning))?;
        }
        // `unwritten` has the tasks with unplaced or unstored outputs.
        let (mut acknowledged, mut unwritten) = (Vec::new(), Vec::new());
        for (outcome, streams) in outcomes.iter().zip(streams) {
            let (id, route) = (outcome.task, &routes[&outcome.task]);
            // `Some` if the task has unplaced outputs. It holds their local copies, if any.
            let unplaced_copies = copies_by_task.remove(&id);
            let task = DeliveredTask {
                outcome,
                output_dir: &route.dir,
                is_placed: unplaced_copies.is_none(),
                was_printed: submitter
                    .as_ref()
                    .and_then(|submitter| submitter.adopted.get(&id))
                    .is_some_and(|adopted_task| adopted_task.was_printed),
                row: submitter.as_ref().and_then(|submitter| {
                    Some(EnsembleTask {
                        ensemble: &submitter.ensemble,
                        position: submitter.rows.row(id)?,
                    })
                }),
                master_record: master_records.get(&id),
                submit: None,
            };
            let files = self.take_files(&task, &mut recorder)?;
            // A shared master outlives this command, so it can keep a result with unplaced outputs.
            if self.policy.master_use == MasterUse::Shared && self.unplaced.tasks.contains(id) {
                unwritten.extend(client.identify(id));
            } else {
                acknowledged.push(id);
                let unstored = super::unstored::kept_outputs(outcome);
                unwritten.extend(unstored.as_ref().and(client.identify(id)));
                let copies = unplaced_copies.flatten().filter(|_| outcome.is_done());
                recorder.add(route.place, &task, &streams, files, copies.or(unstored));
            }
            let submit = task
                .row
                .is_none()
                .then(|| recorder.records.description(&client.known_numbering(), id))
                .flatten();
            observer.observe(RunEvent::Ended(&DeliveredTask { submit, ..task }, streams))?;
            submitter.iter_mut().for_each(|submitter| submitter.rows.mark_ended(id));
            self.received.insert(id);
        }
        observer.observe(RunEvent::Flush)?;
        if !unwritten.is_empty() {
            recorder.records.submitted.note_unplaced(unwritten);
        }
        for warning in join_blocking(spawn_blocking(move || recorder.write())).await {
            observer.observe(RunEvent::Warning(warning))?;
        }
        client.mark_delivered(&acknowledged).await?;
        Ok(acknowledged.len())
    }

    /// Returns the files that were written for a task.
    fn take_files(
        &self,
        task: &DeliveredTask<'_>,
        recorder: &mut EndRecorder,
    ) -> Result<Vec<PlacedFile>, CommandError> {
        let id = task.outcome.task;
        let returns_whole_directory = match &task.row {
            Some(row) => row.ensemble.returns_whole_directory(),
            None => recorder
                .records
                .description(&self.client.known_numbering(), id)
                .is_some_and(|(_, submit)| submit.returns_whole_directory),
        };
        // With `--output .`, move away the files that collided with another task's files.
        if returns_whole_directory {
            self.places.set_aside(id, &fallback_dir(self.started_ms)?);
        }
        Ok(self.places.take_files(id))
    }

    /// Determines where each task's outputs go, and fetches the master's records of tasks that this
    /// command did not submit.
    async fn route(
        &mut self,
        outcomes: &[Outcome],
        submitter: Option<&Submitter>,
        recorder: &mut EndRecorder,
    ) -> Result<(BTreeMap<TaskId, Route>, BTreeMap<TaskId, TaskRecord>), CommandError> {
        let (records, mut routes, mut tasks_to_list) =
            (&mut recorder.records, BTreeMap::new(), TaskSet::default());
        if submitter.is_none() {
            let tasks = Vec::from_iter(outcomes.iter().map(|outcome| outcome.task));
            await_records(&mut records.submitted, self.client, &tasks).await?;
            self.origins.add_signed(outcomes);
        }
        for outcome in outcomes {
            let route = self.origins.route(self.client, outcome, submitter, records)?;
            if submitter.is_none()
                && (self.policy.lists_successes
                    || !outcome.is_done()
                    || route.origin.submitted.is_none())
            {
                tasks_to_list.insert(outcome.task);
            }
            routes.insert(outcome.task, route);
        }
        let mut master_records = BTreeMap::new();
        let add = |record: TaskRecord| drop(master_records.insert(record.task, record));
        self.client.visit_tasks(&tasks_to_list, add).await?;
        for (task, route) in &mut routes {
            // If the submit time is not known locally, take it from the master's record. Convert it
            // to `(seconds, nanoseconds)`, rounding up to the end of the millisecond.
            let submitted = master_records.get(task).and_then(|record| record.submitted_ms);
            let time = submitted
                .map(|ms| ((ms / 1_000) as i64, (ms % 1_000) as i64 * 1_000_000 + 999_999));
            route.origin.submitted = route.origin.submitted.or(time);
        }
        let origins = routes.iter().map(|(task, route)| (*task, route.origin));
        self.places.set_origins(origins.collect());
        Ok((routes, master_records))
    }

    pub fn report(&self) -> RunReport {
        RunReport { notes: self.places.notes(), unplaced: self.unplaced.clone() }
    }

    /// Finishes the records: scans the runs' directories for changes, and notes which results the
    /// user has received. These results are not reported as lost if the master is later restored
    /// from a backup.
    pub async fn finish(self) {
        if let Err(error) = self.recorder.lock().await.scan_directories() {
            tracing::warn!(%error, "the files in the run's directory could not be recorded");
        }
        let delivered_ranges =
            self.received.ranges().flat_map(|range| self.unplaced.tasks.absent_in(range));
        // Taking the lock also waits for outcomes that are still being written.
        let submitted = &mut self.recorder.lock().await.records.submitted;
        if self.policy.master_use == MasterUse::Shared
            && await_records(submitted, self.client, &[]).await.is_ok()
        {
            submitted.note_received(&self.client.known_numbering(), &delivered_ranges.collect());
        }
    }
}
