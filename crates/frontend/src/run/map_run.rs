//! Records a Python `muster.map` call as a run, so that it can be listed and resumed. The record
//! grows as the library submits the map's tasks and receives their results.
//!
//! Each task has a *number*, which counts within the map, and an *id*, which the master assigns.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use muster_describe::arguments::PlaceholderText;
use muster_describe::ensemble::{Ensemble, EnsembleTask, MapSpec};
use muster_history::records::last_submit::LastSubmit;
use muster_history::records::recorded_tasks::RecordedTasks;
use muster_history::records::run_record::{RecordWriter, RunEntry, RunStart};
use muster_history::records::submitted_tasks::{
    RunPart, SubmitDescription, SubmitRecorder, SubmittedTasks, add_to_run,
};
use muster_proto::TaskId;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::outcome::Outcome;
use muster_proto::task_set::TaskRange;
use muster_transport::runtime::{join_blocking, spawn_blocking};

use super::adoption::AdoptedTask;
use super::end_recorder::EndRecorder;
use super::submitter::{create_record, merge_consecutive};
use super::{DeliveredTask, RunPlan, UnplacedResults};
use crate::places::{PlacedFile, UnplacedResult};
use crate::receive::download::TaskStreams;
use crate::submit::plan_recorder::PlanRecorder;
use crate::{Client, MasterUse, to_ranges};

/// The record of one `muster.map` call. Each unfinished task holds a reference, and dropping the
/// last one writes the final entry.
pub struct MapRun {
    /// The run number, as shown by `muster runs`.
    pub number: u64,
    /// The first line of the record.
    pub start: RunStart,
    ensemble: Arc<Ensemble>,
    output_dir: PlaceholderText,
    /// The unfinished tasks of earlier runs that this map adopts instead of submitting them again,
    /// by number in the map.
    adopted: HashMap<u64, AdoptedTask>,
    writers: Mutex<Writers>,
    /// The process that created the record. A forked child must not finish it.
    pid: u32,
}

struct Writers {
    record: RecordWriter,
    outcome_recorder: EndRecorder,
    /// Writes the local index that maps the master's task ids to runs. Set only if the master is
    /// shared with other programs.
    index: Option<SubmitRecorder>,
    /// The ids of the map's tasks, which `muster wait here` selects. For example, `(3, (50, 52))`
    /// means that tasks 3 to 5 of the map have the ids 50 to 52.
    task_ranges: Vec<(u64, TaskRange)>,
    succeeded_count: u64,
}

/// The downloaded result of task `number` of a map.
pub(crate) struct MapResult<'a> {
    pub number: u64,
    pub outcome: &'a Outcome,
    pub streams: &'a TaskStreams,
    pub files: Vec<PlacedFile>,
    pub unplaced: Vec<UnplacedResult>,
}

impl MapRun {
    /// Records the new tasks of a plan. Blocks while their inputs are read.
    pub(super) fn create(
        mut plan: RunPlan,
        spec: &MapSpec,
        adopted: &[AdoptedTask],
        records: RecordedTasks,
    ) -> Result<MapRun, CommandError> {
        plan.start.tasks = plan.ensemble.unsubmitted_count();
        let mut record = create_record(&mut plan)?;
        let mut outcome_recorder = EndRecorder::new(records);
        for (part, _) in adopted.iter().filter_map(|adopted_task| adopted_task.place) {
            // Lock the earlier run's record, so that another resume cannot take over the same
            // tasks.
            outcome_recorder.writer(part.run)?;
        }
        if plan.start.tasks == 0 {
            record.discard();
        } else {
            record.add(&[RunEntry::Map(spec.to_stored())])?;
            let mut recorder = PlanRecorder::new(
                RunPart::of(record.number),
                &plan.start,
                plan.identities,
                plan.output_dir.clone(),
            )?;
            recorder.read_shared(&plan.ensemble);
            let rows = recorder.read(&plan.ensemble, 0..plan.start.tasks);
            recorder.write(&plan.ensemble, rows)?;
        }
        let reused_tasks = adopted
            .iter()
            .map(|adopted_task| (adopted_task.number, adopted_task.task))
            .chain(plan.adoption.finished_tasks);
        let task_ranges = reused_tasks.map(|(number, task)| (number, (task, task))).collect();
        Ok(MapRun {
            number: record.number,
            start: plan.start,
            ensemble: plan.ensemble,
            output_dir: plan.output_dir,
            adopted: adopted
                .iter()
                .map(|adopted_task| (adopted_task.number, *adopted_task))
                .collect(),
            writers: Mutex::new(Writers {
                record,
                outcome_recorder,
                index: None,
                task_ranges,
                succeeded_count: 0,
            }),
            pid: std::process::id(),
        })
    }

    /// Starts indexing the tasks if the master is shared, so that other commands can find them.
    pub(super) fn begin_index(&self, client: &Client) -> Result<(), CommandError> {
        if self.master_use() == MasterUse::Shared {
            let mut index =
                SubmitRecorder::begin(client.master_id(), &self.start.master, client.address())?;
            index.describe(SubmitDescription {
                category: self.ensemble.category().to_owned(),
                ..SubmitDescription::default()
            });
            self.lock().index = Some(index);
        }
        self.add_submitted(client, &[])
    }

    /// Returns the earlier run's task that is reused for task `number`, if any.
    pub(crate) fn adopted_task(&self, number: u64) -> Option<TaskId> {
        Some(self.adopted.get(&number)?.task)
    }

    /// Returns the output directory of the task `number`, relative to the run's directory.
    pub(crate) fn output_dir_of(&self, number: u64) -> String {
        self.ensemble.fill(&self.output_dir, self.ensemble.position_of(number).unwrap_or_default())
    }

    /// Records tasks that the master has accepted, each with its number in the map.
    pub(crate) fn add_submitted(
        &self,
        client: &Client,
        tasks: &[(TaskId, u64)],
    ) -> Result<(), CommandError> {
        let Writers { index: Some(index), task_ranges, .. } = &mut *self.lock() else {
            return Ok(());
        };
        add_to_run(&client.known_numbering(), RunPart::of(self.number), tasks.iter().copied())?;
        for range in to_ranges(tasks.iter().map(|(task, _)| *task)) {
            index.add(&client.known_numbering(), range, |_| None)?;
        }
        task_ranges.extend(merge_consecutive(tasks));
        if task_ranges.is_empty() {
            return Ok(());
        }
        let mut last = LastSubmit::of(&self.start, &self.start.master);
        last.select(task_ranges);
        last.write(&client.known_numbering())
    }

    /// Records results, and returns the tasks whose outputs could not be saved.
    ///
    /// Each of these tasks maps to the fallback directory that holds its files. `None` means that
    /// the caller must leave the result at the master.
    pub(crate) async fn add_results(
        self: Arc<Self>,
        client: &Client,
        results: Vec<MapResult<'_>>,
    ) -> Result<BTreeMap<TaskId, Option<PathBuf>>, CommandError> {
        let (mut unplaced, mut fallback_dirs, mut left_at_master) =
            (UnplacedResults::default(), BTreeMap::new(), Vec::new());
        for result in results {
            let (id, outcome) = (result.outcome.task, result.outcome);
            let unwritten_outputs = unplaced
                .keep(client, self.master_use(), result.unplaced, std::slice::from_ref(outcome))
                .await?
                .remove(&id);
            if unplaced.tasks.contains(id) {
                fallback_dirs.insert(id, unplaced.dir.as_ref().map(|dir| dir.join(id.to_string())));
                if self.master_use() == MasterUse::Shared {
                    left_at_master.extend(client.identify(id));
                    continue;
                }
            }
            let row = self
                .ensemble
                .position_of(result.number)
                .map(|position| EnsembleTask { ensemble: &self.ensemble, position });
            let task = DeliveredTask {
                outcome,
                output_dir: ".".as_ref(),
                is_placed: unwritten_outputs.is_none(),
                was_printed: false,
                row,
                master_record: None,
                submit: None,
            };
            let place = self
                .adopted
                .get(&result.number)
                .map_or(Some((RunPart::of(self.number), result.number)), |adopted_task| {
                    adopted_task.place
                });
            let mut writers = self.lock();
            writers.succeeded_count += u64::from(outcome.is_done() && unwritten_outputs.is_none());
            writers.outcome_recorder.add(
                place,
                &task,
                result.streams,
                result.files,
                unwritten_outputs.flatten().filter(|_| outcome.is_done()),
            );
        }
        if !left_at_master.is_empty() {
            SubmittedTasks::read(client.master_id())?.note_unplaced(left_at_master);
        }
        // Move `self` to the blocking thread, because it may be the last reference, and `drop`
        // scans the run's directory for changed files.
        for warning in
            join_blocking(spawn_blocking(move || self.lock().outcome_recorder.write())).await
        {
            tracing::warn!("{warning}");
        }
        Ok(fallback_dirs)
    }

    fn master_use(&self) -> MasterUse {
        if self.start.master.is_empty() { MasterUse::Exclusive } else { MasterUse::Shared }
    }

    fn lock(&self) -> MutexGuard<'_, Writers> {
        self.writers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for MapRun {
    fn drop(&mut self) {
        if self.pid != std::process::id() {
            return;
        }
        let writers = &mut *self.lock();
        let exit = if writers.succeeded_count == self.ensemble.task_count() {
            ExitCode::Success
        } else {
            ExitCode::Failed
        };
        let scan_result = writers.outcome_recorder.scan_directories();
        if let Err(error) =
            scan_result.and_then(|()| writers.record.add(&[RunEntry::Exit(exit as i32)]))
        {
            tracing::warn!(%error, "the end of a map could not be recorded");
        }
    }
}

impl fmt::Debug for MapRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MapRun({})", self.number)
    }
}
