//! Delivers results, always in this order: write the outputs, notify the observer, record the
//! outcomes, and acknowledge them to the master. The master keeps a result until it is
//! acknowledged, so a command that is killed at an earlier step loses nothing.
//!
//! An output is *unstored* if it could not be written to its destination in site storage.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use muster_host::runtime::{join_blocking, spawn_blocking};
use muster_plan::ensemble::EnsembleTask;
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::os_text::text_of;
use muster_proto::outcome::Outcome;
use muster_proto::task_set::TaskSet;
use muster_study::file_time::end_of_ms;
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::records::run_record::KeptOutputs;
use muster_study::records::submitted_tasks::RunPlace;
use tokio::sync::Mutex;

use super::end_recorder::EndRecorder;
use super::origins::{Origins, Route};
use super::submitter::Submitter;
use super::unplaced::UnplacedResults;
use super::{DeliveredTask, KeptAt, RunEvent, RunObserver, RunPolicy, RunReport};
use crate::places::origin::TaskOrigin;
use crate::places::{ResultPlaces, UnplacedCause, UnplacedResult};
use crate::receive::download::{TaskStreams, download};
use crate::studies::await_records;
use crate::{Client, MasterUse};

/// Delivers the results of one command or queue.
pub(crate) struct Delivery<'a> {
    pub policy: RunPolicy,
    pub received: TaskSet,
    client: &'a Client,
    places: Arc<ResultPlaces>,
    streams_dir: PathBuf,
    /// Finds out from where each task was submitted, and so where its outputs go.
    pub(super) origins: Origins,
    /// Shared with the blocking thread that fingerprints files and writes the records.
    recorder: Arc<Mutex<EndRecorder>>,
    unplaced: UnplacedResults,
}

/// The route of each task in a batch of outcomes.
type Routes = BTreeMap<TaskId, Route>;

impl<'a> Delivery<'a> {
    pub fn new(
        client: &'a Client,
        policy: RunPolicy,
        mut places: ResultPlaces,
        records: RecordedTasks,
        streams_dir: PathBuf,
    ) -> Delivery<'a> {
        places.stops_at_errors = policy.stops_at_errors;
        Delivery {
            origins: Origins::new(policy.output_dir.clone()),
            recorder: Arc::new(Mutex::new(EndRecorder::new(records))),
            places: Arc::new(places),
            received: TaskSet::default(),
            unplaced: UnplacedResults::default(),
            policy,
            client,
            streams_dir,
        }
    }

    /// Registers the directories from which `tasks` were submitted.
    pub async fn register_origins(&mut self, tasks: &TaskSet) -> Result<(), CommandError> {
        let records = &mut self.recorder.lock().await.records;
        self.origins.directories.extend(records.origins(&self.client.known_numbering(), tasks)?);
        Ok(())
    }

    pub async fn unlock_records(&self) {
        self.recorder.lock().await.close_writers();
    }

    /// Delivers outcomes, and returns how many may be acknowledged. The master keeps the others.
    pub async fn deliver(
        &mut self,
        outcomes: &[Outcome],
        routes: &Routes,
        observer: &mut dyn RunObserver,
    ) -> Result<usize, CommandError> {
        let client = self.client;
        let mut recorder = Arc::clone(&self.recorder).lock_owned().await;
        for note in self.origins.notes.drain(..) {
            observer.observe(RunEvent::Note(note))?;
        }
        let origins = routes.iter().map(|(task, route)| (*task, Arc::clone(&route.origin)));
        self.places.set_origins(origins.collect());
        let (streams, failures) = self.download(outcomes, routes).await?;
        let (outcomes, failures) = self.fail_lost(outcomes, failures);
        let outcomes = &outcomes[..];
        let mut copies_by_task = self.keep_unplaced(&failures, outcomes, routes, observer).await?;
        let first_failures =
            BTreeMap::from_iter(failures.iter().rev().map(|file| (file.task, file)));
        if let Some(warning) = client.take_restore_warning() {
            observer.observe(RunEvent::Diverged(warning))?;
        }
        // `unwritten` has the tasks with unplaced or unstored outputs.
        let mut acknowledged = Vec::new();
        let mut unwritten = Vec::new();
        let mut conflicts = Vec::new();
        let mut first_conflict = None;
        let numbering = client.known_numbering();
        for (outcome, streams) in outcomes.iter().zip(streams) {
            let id = outcome.task;
            let route = &routes[&outcome.task];
            let files = self.places.take_files(id);
            let kept_at = self.unplaced.place_of(id, self.policy.master_use);
            let place = route.place.filter(|_| !outcome.is_done());
            // The recorder reports an unreadable record.
            let found = place.and_then(|place| recorder.records.find_at(place, id).ok()?);
            let label = found.and_then(|found| found.planned?.label.clone());
            let task = DeliveredTask {
                outcome,
                output_dir: &route.dir,
                is_placed: !first_failures.contains_key(&id),
                unplaced: first_failures.get(&id).map(|file| (*file, kept_at.clone())),
                files: &files.placed,
                renamed: &files.renamed,
                was_printed: route.was_printed,
                row: route
                    .row
                    .as_ref()
                    .map(|(ensemble, position)| EnsembleTask { ensemble, position: *position }),
                master_record: route.master_record.as_ref(),
                submit: None,
                label,
            };
            if let Some(result) = task.conflict() {
                conflicts.extend(client.identify(id));
                first_conflict.get_or_insert_with(|| text_of(&result.path));
            }
            if kept_at == KeptAt::Master {
                unwritten.extend(client.identify(id));
            } else {
                acknowledged.push(id);
                let unstored = super::unstored::kept_outputs(outcome);
                unwritten.extend(unstored.as_ref().and_then(|_| client.identify(id)));
                let copies = copies_by_task.remove(&id).flatten().filter(|_| outcome.is_done());
                recorder.add(route.place, &task, &streams, copies.or(unstored));
            }
            let submit =
                recorder.records.description(&numbering, id).filter(|_| route.row.is_none());
            observer.observe(RunEvent::Ended(&DeliveredTask { submit, ..task }, streams))?;
            self.received.insert(id);
        }
        observer.observe(RunEvent::Flush)?;
        if !unwritten.is_empty() {
            recorder.records.submitted.note_unplaced(unwritten, String::new());
        }
        // The master knows these tasks as successful, so a later wait needs this entry to fail too.
        if let Some(path) = first_conflict.filter(|_| self.policy.master_use == MasterUse::Shared) {
            recorder.records.submitted.note_unplaced(conflicts, path);
        }
        if recorder.has_pending() {
            for warning in join_blocking(spawn_blocking(move || recorder.write())).await {
                observer.observe(RunEvent::Warning(warning))?;
            }
        }
        if !self.policy.acknowledges_late {
            client.mark_delivered(&acknowledged).await?;
        }
        Ok(acknowledged.len())
    }

    /// Downloads the files of `outcomes`. Returns each task's streams, and the files that were not
    /// written. Files that the master cannot read are tried again as often as the policy says.
    async fn download(
        &self,
        outcomes: &[Outcome],
        routes: &Routes,
    ) -> Result<(Vec<TaskStreams>, Vec<UnplacedResult>), CommandError> {
        let destinations = |task| routes[&task].destinations.clone();
        let client = self.client;
        let dir = &self.streams_dir;
        let places = &self.places;
        let mut streams = download(client, dir, places, outcomes, destinations).await?;
        let mut failures = places.take_unplaced();
        for _ in 0..self.policy.unreadable_tries {
            let unreadable = failures.iter().filter(|file| file.cause == UnplacedCause::Unreadable);
            let tasks = TaskSet::of(unreadable.map(|file| file.task));
            if tasks.is_empty() {
                break;
            }
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            failures.retain(|file| !tasks.contains(file.task));
            let again = outcomes
                .iter()
                .zip(&mut streams)
                .filter(|(outcome, _)| tasks.contains(outcome.task));
            let (again, places_of_streams): (Vec<_>, Vec<_>) =
                again.map(|(outcome, streams)| (outcome.clone(), streams)).unzip();
            let new_streams = download(client, dir, places, &again, destinations).await?;
            places_of_streams.into_iter().zip(new_streams).for_each(|(old, new)| *old = new);
            failures.extend(places.take_unplaced());
        }
        Ok((streams, failures))
    }

    /// Returns the outcomes without the files that turned out to be lost, as the master now records
    /// them, and the other files that were not written.
    fn fail_lost<'o>(
        &self,
        outcomes: &'o [Outcome],
        mut failures: Vec<UnplacedResult>,
    ) -> (Cow<'o, [Outcome]>, Vec<UnplacedResult>) {
        let mut outcomes = Cow::Borrowed(outcomes);
        // Nobody can download an unreadable file later from a master that exits with this command.
        let is_lost = |file: &mut UnplacedResult| match file.cause {
            UnplacedCause::Lost => true,
            UnplacedCause::Unreadable => self.policy.master_use == MasterUse::Exclusive,
            UnplacedCause::NotWritten => false,
        };
        for lost in failures.extract_if(.., is_lost) {
            let outcome = outcomes.to_mut().iter_mut().find(|outcome| outcome.task == lost.task);
            outcome.into_iter().for_each(|outcome| outcome.lose_file(lost.file.target.file.digest));
        }
        (outcomes, failures)
    }

    /// Keeps the results that could not be written. See [`UnplacedResults::keep`].
    async fn keep_unplaced(
        &mut self,
        failures: &[UnplacedResult],
        outcomes: &[Outcome],
        routes: &Routes,
        observer: &mut dyn RunObserver,
    ) -> Result<BTreeMap<TaskId, Option<KeptOutputs>>, CommandError> {
        let policy = &self.policy;
        // A queue receives a result again if a task with the same key is submitted.
        for outcome in outcomes.iter() {
            self.unplaced.tasks.remove(outcome.task);
        }
        let is_kept = |file: &&UnplacedResult| {
            policy.keeps_unrecorded_results || routes[&file.task].place.is_some()
        };
        let files = failures.iter().filter(is_kept).cloned().collect();
        match self.unplaced.keep(self.client, policy.master_use, files, outcomes).await {
            Err(error) if !policy.stops_at_errors => {
                observer.observe(RunEvent::Warning(error.to_string()))?;
                Ok(BTreeMap::new())
            }
            kept => kept,
        }
    }

    /// Returns the origin of a queue's task. `place` is set if the task has a record.
    pub async fn origin_of(
        &self,
        place: Option<RunPlace>,
        task: TaskId,
        has_succeeded: bool,
    ) -> TaskOrigin {
        let records = &mut self.recorder.lock().await.records;
        // Ignore an unreadable record, which is reported when the outcome is added to it.
        let recorded = place.and_then(|place| records.find_at(place, task).ok()?);
        TaskOrigin::new(task, has_succeeded, recorded)
    }

    /// Determines where a command's tasks put their outputs, and fetches the master's records of
    /// tasks that this command did not submit.
    pub async fn route(
        &mut self,
        outcomes: &[Outcome],
        submitter: Option<&Submitter>,
    ) -> Result<Routes, CommandError> {
        let records = &mut self.recorder.lock().await.records;
        let mut routes = Routes::new();
        let mut tasks_to_list = TaskSet::default();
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
        let add = |record: TaskRecord| {
            if let Some(route) = routes.get_mut(&record.task) {
                if let (None, Some(submitted_ms)) = (route.origin.submitted, record.submitted_ms) {
                    let origin = Arc::make_mut(&mut route.origin);
                    origin.submitted = Some(end_of_ms(submitted_ms));
                    Arc::make_mut(&mut origin.source).submitted_ms = submitted_ms;
                }
                route.master_record = Some(record);
            }
        };
        self.client.visit_tasks(&tasks_to_list, add).await?;
        Ok(routes)
    }

    /// Records what has changed in the directories of the runs that have received results.
    pub async fn scan_directories(&self) {
        let mut recorder = Arc::clone(&self.recorder).lock_owned().await;
        if let Err(error) = join_blocking(spawn_blocking(move || recorder.scan_directories())).await
        {
            tracing::warn!(%error, "the files in the run's directory could not be recorded");
        }
    }

    pub fn report(&self) -> RunReport {
        RunReport { notes: self.places.notes(), unplaced: self.unplaced.clone() }
    }

    /// Finishes the records: scans the runs' directories for changes, and notes which results the
    /// user has received. These results are not reported as lost if the master is later restored
    /// from a backup.
    pub async fn finish(self) {
        self.scan_directories().await;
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
