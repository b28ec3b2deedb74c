//! Submits a command's tasks, and writes two local files from which later commands find them. The
//! run's record describes the tasks, and the index lists the ids that the master gave them.
//!
//! A resumed run may also adopt tasks.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use muster_host::runtime::{join_blocking, spawn_blocking};
use muster_plan::arguments::PlaceholderText;
use muster_plan::ensemble::Ensemble;
use muster_proto::TaskId;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::os_text::local_path;
use muster_proto::task_set::TaskRange;
use muster_study::dirs;
use muster_study::records::last_submit::{LastSubmit, SubmitProgress};
use muster_study::records::output_claims;
use muster_study::records::run_record::{RecordWriter, RunEntry};
use muster_study::records::submitted_tasks::{
    RunPart, SubmitDescription, SubmitRecorder, add_to_run,
};
use muster_study::records::updates::EncodedChanges;
use muster_study::signer::{Signer, random_key};
use tokio::sync::{Mutex, mpsc, watch};

use super::adoption::{self, AdoptedTask, ReusedTask};
use super::{RunObserver, RunPlan, RunPolicy};
use crate::submit::plan_recorder::PlanRecorder;
use crate::submit::submit_ensemble::{SubmitOptions, SubmittedPart, submit_ensemble};
use crate::submit::task_rows::TaskRows;
use crate::{Client, FileError, MasterUse};

/// The tasks that a command submits or has adopted.
pub(crate) struct Submitter {
    /// The command's tasks, one for each row of arguments.
    pub ensemble: Arc<Ensemble>,
    pub output_dir: PlaceholderText,
    /// Maps task ids to their positions in `ensemble`.
    pub rows: TaskRows,
    /// The adopted tasks. Their outcomes go to the records of the runs that submitted them.
    pub(super) adopted: HashMap<TaskId, AdoptedTask>,
    /// The ids of the adopted tasks, in the order of their positions.
    adopted_ids: Vec<TaskId>,
    options: SubmitOptions,
    pub run: Option<RunPart>,
    /// The run's record, kept open to hold its lock.
    record: Option<RecordWriter>,
    /// The records of the adopted tasks. Their locks keep other resumes from taking the same tasks.
    _adopted_records: Vec<RecordWriter>,
    has_own_sender: bool,
    /// Whether the record is kept even without tasks.
    is_redefined: bool,
    index: Option<SubmitRecorder>,
    last_submit: Option<LastSubmit>,
    /// The task ids that `muster wait last` and `muster wait here` select. For example,
    /// `(3, (50, 52))` means that tasks 3 to 5 of the run have the ids 50 to 52.
    task_ranges: Vec<(u64, TaskRange)>,
    /// The positions of the tasks whose inputs could not be read.
    unreadable: Vec<u64>,
}

impl Submitter {
    /// Opens the record and the index for a plan. The `adopted` tasks are the plan's last rows.
    pub(super) fn begin(
        client: &Client,
        mut plan: RunPlan,
        policy: &RunPolicy,
        adopted: &[AdoptedTask],
    ) -> Result<Submitter, CommandError> {
        let is_shared = policy.master_use == MasterUse::Shared;
        let mut options =
            SubmitOptions { collects_results: policy.is_windowed, ..SubmitOptions::default() };
        if is_shared && !policy.has_own_sender {
            options.begins_submit = join_submit(&mut plan)?;
        }
        let unrecorded =
            adopted.iter().filter(|adopted_task| adopted_task.place.is_none()).count() as u64;
        plan.start.tasks = plan.ensemble.unsubmitted_count() + unrecorded;
        let record = policy.is_recorded.then(|| create_record(&mut plan)).transpose()?;
        let run = record.as_ref().map(|record| RunPart::of(record.number));
        let RunPlan { ensemble, start, output_dir, identities, .. } = plan;
        let recorder = run
            .map(|run| PlanRecorder::new(run, &start, &ensemble, identities, output_dir.clone()));
        options.recorder = recorder.transpose()?.map(|recorder| Arc::new(Mutex::new(recorder)));
        let mut index = None;
        let mut last = None;
        if is_shared && policy.is_recorded {
            let index = index.insert(SubmitRecorder::begin(
                client.master_id(),
                &start.master,
                client.address(),
            )?);
            index.describe(SubmitDescription {
                category: ensemble.category().to_owned(),
                ..SubmitDescription::default()
            });
            last = Some(LastSubmit {
                run: run.map(|part| part.run),
                ..LastSubmit::of(&start, &start.master)
            });
        }
        let finished = plan.adoption.finished_tasks.into_iter();
        let adopted_runs =
            BTreeSet::from_iter(adopted.iter().filter_map(|task| Some(task.place?.0.run)));
        // Ignore errors here. They are reported when the first outcome is written.
        let lock = |run| RecordWriter::reopen(&dirs::state().ok()?, run).ok();
        let mut submitter = Submitter {
            _adopted_records: adopted_runs.into_iter().filter_map(lock).collect(),
            has_own_sender: policy.has_own_sender,
            is_redefined: plan.adoption.is_redefined,
            rows: TaskRows::default(),
            adopted: adopted
                .iter()
                .map(|adopted_task| (adopted_task.task, *adopted_task))
                .collect(),
            task_ranges: finished.map(|(row, task)| (row, (task, task))).collect(),
            adopted_ids: adopted.iter().map(|task| task.task).collect(),
            unreadable: Vec::new(),
            ensemble,
            output_dir,
            options,
            run,
            record,
            index,
            last_submit: last,
        };
        submitter.add_adopted(client, adopted)?;
        submitter.write_progress(client)?;
        Ok(submitter)
    }

    /// Prepares a plan for a caller with its own sender: adopts earlier tasks, and records the
    /// others. Also returns the earlier tasks that are reused, by their numbers in the plan.
    pub async fn begin_unsent(
        client: &Client,
        mut plan: RunPlan,
        policy: &RunPolicy,
        observer: &mut dyn RunObserver,
    ) -> Result<(Submitter, BTreeMap<u64, ReusedTask>), CommandError> {
        // Results that a killed local run has left reach only a command.
        plan.adoption.recoverable.clear();
        plan.adoption.unwritten_outputs.clear();
        let adopted = adoption::adopt(client, &mut plan, observer).await?.tasks;
        let reused = std::mem::take(&mut plan.adoption.reused);
        let mut submitter = Submitter::begin(client, plan, policy, &adopted)?;
        submitter.record_plan().await?;
        if submitter.ensemble.unsubmitted_count() == 0 {
            submitter.complete(client, None)?;
        }
        Ok((submitter, reused))
    }

    /// Returns a future that records all tasks, which otherwise happens just before they are sent.
    fn record_plan(&self) -> impl Future<Output = Result<(), FileError>> + use<> {
        let ensemble = Arc::clone(&self.ensemble);
        let recorder = self.options.recorder.clone();
        let read = move || {
            let Some(mut recorder) = recorder.as_ref().map(|recorder| recorder.blocking_lock())
            else {
                return Ok(());
            };
            recorder.read_shared(&ensemble);
            let files = recorder.read(&ensemble, 0..ensemble.unsubmitted_count());
            recorder.write(&ensemble, files)
        };
        async move { join_blocking(spawn_blocking(read)).await }
    }

    fn add_adopted(
        &mut self,
        client: &Client,
        adopted: &[AdoptedTask],
    ) -> Result<(), CommandError> {
        for (adopted_task, position) in adopted.iter().zip(self.ensemble.unsubmitted_count()..) {
            let range = (adopted_task.task, adopted_task.task);
            self.task_ranges.push((adopted_task.number, range));
            self.rows.add(SubmittedPart {
                first_row: position,
                ranges: vec![range],
                ..SubmittedPart::default()
            });
            // A task that no record lists is added to this run's record.
            if let (None, Some(run), Some(recorder)) =
                (adopted_task.place, self.run, &self.options.recorder)
                && let Ok(mut recorder) = recorder.try_lock()
            {
                let files = recorder.read(&self.ensemble, position..position + 1);
                recorder.write(&self.ensemble, files)?;
                add_to_run(
                    &client.known_numbering(),
                    run,
                    [(adopted_task.task, adopted_task.number)],
                )?;
            }
        }
        Ok(())
    }

    /// Returns the future that submits the tasks. The caller passes each batch from `batches` to
    /// [`Submitter::add`].
    pub fn send<'a>(
        &self,
        client: &'a Client,
        stop: watch::Receiver<bool>,
        batches: mpsc::Sender<SubmittedPart>,
        window_end: watch::Receiver<u64>,
    ) -> impl Future<Output = Result<(), CommandError>> + use<'a> {
        let ensemble = Arc::clone(&self.ensemble);
        let options = self.options.clone();
        let record_plan = self.record_plan();
        async move {
            if ensemble.unsubmitted_count() == 0 {
                return Ok(record_plan.await?);
            }
            submit_ensemble(client, &ensemble, options, stop, batches, window_end).await
        }
    }

    /// Records tasks that the master has accepted.
    pub fn add(&mut self, client: &Client, batch: SubmittedPart) -> Result<(), CommandError> {
        self.unreadable.extend(batch.unreadable.iter().map(|(position, _)| position));
        let Some((index, run)) = self.index.as_mut().zip(self.run) else {
            self.rows.add(batch);
            return Ok(());
        };
        let ranges = batch.ranges.clone();
        let numbered = batch.numbered(&self.ensemble);
        self.rows.add(batch);
        self.task_ranges.extend(merge_consecutive(&numbered));
        add_to_run(&client.known_numbering(), run, numbered)?;
        ranges
            .into_iter()
            .try_for_each(|range| index.add(&client.known_numbering(), range, |_| None))?;
        if self.has_own_sender { self.write_progress(client) } else { Ok(()) }
    }

    /// Records that submitting has finished, possibly with an error.
    pub fn complete(
        &mut self,
        client: &Client,
        error: Option<&CommandError>,
    ) -> Result<(), CommandError> {
        self.index = None;
        // Leave the submit marked as incomplete, because an unreachable master may have accepted
        // more tasks.
        if error.is_some_and(|error| error.exit_code() == ExitCode::Unreachable) {
            return Ok(());
        }
        // Withdraw the tasks that were recorded but never submitted. The recorder is locked while
        // it reads input files, so only try the lock: an interrupted command should not wait.
        if let Some(Ok(mut recorder)) = self.options.recorder.take().map(Mutex::try_lock_owned) {
            let unsent = self.rows.submitted() - self.adopted.len() as u64
                ..recorder.next_position.min(self.ensemble.unsubmitted_count());
            recorder.withdraw(&self.ensemble, self.unreadable.iter().copied().chain(unsent))?;
        }
        // Discard the record of a new `muster submit` if no task reached the master.
        if self.rows.submitted() == self.unreadable.len() as u64
            && !self.options.collects_results
            && !(self.is_redefined && self.ensemble.task_count() == 0)
        {
            self.record.take().inspect(RecordWriter::discard);
        }
        let is_refused = self.task_ranges.is_empty()
            && (error.is_some() || self.ensemble.task_count() > 0 || !self.ensemble.has_rows());
        self.write_last_submit(
            client,
            if is_refused { SubmitProgress::Refused } else { SubmitProgress::Complete },
        )
    }

    /// Returns the adopted task at a position of the ensemble, if any.
    pub fn adopted_at(&self, position: u64) -> Option<TaskId> {
        let index = position.checked_sub(self.ensemble.unsubmitted_count())?;
        self.adopted_ids.get(index as usize).copied()
    }

    /// Returns a task's run, and its number in that run.
    pub fn place_of(&self, task: TaskId) -> Option<(RunPart, u64)> {
        let adopted = self.adopted.get(&task).and_then(|adopted_task| adopted_task.place);
        adopted.or_else(|| Some((self.run?, self.ensemble.number_of(self.rows.row(task)?))))
    }

    /// Writes the exit code as the record's final entry.
    pub fn end(&mut self, exit: ExitCode) -> Result<(), CommandError> {
        Ok(self
            .record
            .take()
            .map_or(Ok(()), |mut record| record.add(&[RunEntry::Exit(exit as i32)]))?)
    }

    /// Records that submitting is in progress. The master cannot list the tasks of a caller with
    /// its own sender, so the entry of such a caller is always complete.
    fn write_progress(&mut self, client: &Client) -> Result<(), CommandError> {
        match self.has_own_sender {
            true if self.task_ranges.is_empty() => Ok(()),
            true => self.write_last_submit(client, SubmitProgress::Complete),
            false => self.write_last_submit(client, SubmitProgress::Begun),
        }
    }

    fn write_last_submit(
        &mut self,
        client: &Client,
        progress: SubmitProgress,
    ) -> Result<(), CommandError> {
        let Some(last) = &mut self.last_submit else {
            return Ok(());
        };
        last.select(&mut self.task_ranges);
        last.progress = progress;
        last.write(&client.known_numbering())
    }
}

/// Makes the plan's tasks join a submit, which the master knows by a random key. Also attaches the
/// signed output directory to the tasks.
///
/// If the tasks have no key yet, starts a new submit and returns true.
fn join_submit(plan: &mut RunPlan) -> Result<bool, CommandError> {
    let signer = Signer::open()?;
    let base = local_path(&plan.start.directory);
    let output_dir = if plan.has_output_dir {
        plan.output_dir.clone()
    } else {
        plan.ensemble.parse_placeholders("")
    };
    plan.ensemble_mut().store_output_dir(&output_dir, base, signer.clone());
    let earlier_key = plan.ensemble.submit_key();
    let key = earlier_key
        .map_or_else(random_key, Ok)
        .map_err(|source| FileError::new("getrandom", source))?;
    plan.start.key = Some(key);
    plan.ensemble_mut().join_submit(key);
    Ok(earlier_key.is_none())
}

/// Merges consecutive `(id, number)` pairs: `(50, 3)` and `(51, 4)` become `(3, (50, 51))`.
fn merge_consecutive(tasks: &[(TaskId, u64)]) -> impl Iterator<Item = (u64, TaskRange)> {
    let groups = tasks.chunk_by(|&(id, number), &(next_id, next_number)| {
        id.0 + 1 == next_id.0 && number + 1 == next_number
    });
    groups.map(|group| {
        let (first_id, first_number) = group[0];
        let (last_id, _) = group[group.len() - 1];
        (first_number, (first_id, last_id))
    })
}

pub(super) fn create_record(plan: &mut RunPlan) -> Result<RecordWriter, CommandError> {
    let arguments = std::mem::take(&mut plan.ensemble_mut().argument_files);
    let RunPlan { ensemble, start, identities, adoption, .. } = plan;
    start.predecessors = ensemble.predecessors().ranges().collect();
    start.dependencies = ensemble.dependencies().to_vec();
    let awaited_commands = std::mem::take(&mut start.earlier_steps.commands);
    start.earlier_steps = ensemble.earlier_steps().clone();
    start.earlier_steps.commands.extend(awaited_commands);
    start.excluded = ensemble.excluded().to_vec();
    start.running_max = ensemble.running_max();
    start.fixed_options = Some(ensemble.fixed_options_digest());
    start.options = Some(EncodedChanges::of(&ensemble.common_options()));
    let mut record = RecordWriter::create(&dirs::state()?, start)?;
    let commands =
        Vec::from_iter(start.earlier_steps.commands.iter().copied().chain([start.command]));
    output_claims::add(&dirs::state()?, start, record.number, &commands)?;
    // For a very large run, list only the first tasks. That is enough to show other commands that
    // the run is in progress.
    let full_count = Some(ensemble.unsubmitted_count()).filter(|count| *count <= LISTED_TASKS_MAX);
    let task_identities = (0..full_count.unwrap_or(100))
        .map(|position| identities.of(ensemble, ensemble.number_of(position)));
    let mut entries = vec![RunEntry::Open(task_identities.collect())];
    entries.extend(ensemble.map_spec().map(|map| RunEntry::Map(map.to_stored())));
    entries.extend((!arguments.is_empty()).then_some(RunEntry::Arguments(arguments)));
    let inherited = std::mem::take(&mut adoption.inherited);
    entries.extend((!inherited.is_empty()).then_some(RunEntry::Inherited(inherited)));
    entries.extend(ensemble.inherited_updates().iter().cloned().map(RunEntry::Updated));
    record.add(&entries)?;
    Ok(record)
}

/// The most tasks that a new record lists before any of them is submitted.
const LISTED_TASKS_MAX: u64 = 100_000;
