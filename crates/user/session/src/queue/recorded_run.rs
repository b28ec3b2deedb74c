//! A recorded run whose tasks a queue sends, because they may depend on its other tasks. Each call
//! of `muster.map` is such a run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use muster_host::clock::wall_ms;
use muster_host::runtime::{join_blocking, spawn_blocking};
use muster_plan::ensemble::{Ensemble, EnsembleSpec};
use muster_proto::TaskId;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::submit::OutputDir;
use muster_proto::sync::Locked as _;
use muster_study::decision::Policy;
use muster_study::dirs;
use muster_study::records::run_record::RunStart;
use muster_study::signer::Signer;

use super::notes::print_message;
use crate::run::{
    LoggedEnds, Resume, ResumeNotes, ReusedTask, RunEvent, RunObserver, RunPlan, RunPolicy,
    Submitter,
};
use crate::submit::submit_ensemble::SubmittedPart;
use crate::{Client, to_ranges};

/// The request to record an ensemble.
#[derive(Debug)]
pub struct RunRequest {
    pub spec: EnsembleSpec,
    /// The ensemble of `spec`.
    pub ensemble: Ensemble,
    /// Whether earlier outcomes are reused.
    pub is_resumed: bool,
    /// For each task, the number of the latest run that it depends on, or 0 if there is none.
    pub predecessor_runs: Vec<u64>,
    /// The [`RunStart::command`] digests of all runs that the tasks depend on.
    pub earlier_commands: BTreeSet<u64>,
}

/// A run whose new tasks are recorded, and can be submitted.
#[derive(Debug)]
pub struct BegunRun {
    pub run: Arc<QueueRun>,
    /// The tasks that do not run again, by their numbers in the run.
    pub reused: BTreeMap<u64, ReusedTask>,
    pub resume_notes: ResumeNotes,
    /// The other warnings. They name no option.
    pub warnings: Vec<String>,
}

/// The record of a run. Each unfinished task holds a reference, and dropping the last one writes
/// the final entry.
pub struct QueueRun {
    /// The run number, as shown by `muster runs`.
    pub number: u64,
    /// The first line of the record.
    pub start: RunStart,
    pub ensemble: Arc<Ensemble>,
    submitter: Mutex<Submitter>,
    ended_count: AtomicU64,
    succeeded_count: AtomicU64,
    /// The process that created the record. A forked child must not finish it.
    pid: u32,
}

/// A task of a run.
#[derive(Clone, Debug)]
pub(super) struct RunTask {
    pub run: Arc<QueueRun>,
    /// The task's position in the run's ensemble.
    pub position: u64,
}

impl RunRequest {
    /// Resumes and records the run. `master` is empty if the master belongs to this process.
    pub(super) async fn begin(
        self,
        client: &Client,
        master: String,
        policy: &RunPolicy,
    ) -> Result<BegunRun, CommandError> {
        let is_resumed = self.is_resumed;
        let finder = client.data_finder();
        let prepare = move || {
            if self.ensemble.has_site_inputs(0) {
                // Ignore errors, because the queue reports a missing input when it submits the task.
                drop(self.ensemble.find_site_inputs(finder));
            }
            let plan = self.into_plan(master)?;
            let plan = if is_resumed { plan } else { plan.without_other_checkpoints()? };
            let resume = is_resumed.then(|| Resume::read(&plan.start.directory, Policy::default()));
            Ok::<_, CommandError>((resume.transpose()?, plan))
        };
        let (resume, mut plan) = join_blocking(spawn_blocking(prepare)).await?;
        let mut warnings = Vec::new();
        let mut resume_notes = ResumeNotes::default();
        if let Some(mut resume) = resume {
            let mut step = resume.match_rows(plan, None, LoggedEnds::default())?;
            if !step.plan.start.master.is_empty() {
                resume.join(client).await?;
                resume.query_master(client, &mut step).await?;
            }
            warnings.extend(resume.other_masters(&step).iter().map(|name| {
                format!("some of these tasks were submitted to {name}; they may run there too")
            }));
            let step = join_blocking(spawn_blocking(move || resume.decide_one(step))).await?;
            (resume_notes, plan) = (step.notes, step.plan);
            if let Some(reason) = resume_notes.refusals().pop() {
                return Err(Refused(reason).into());
            }
            warnings.extend(resume_notes.commit(false)?);
        }
        let start = plan.start.clone();
        let (submitter, reused) =
            Submitter::begin_unsent(client, plan, policy, &mut warnings).await?;
        let run = QueueRun {
            number: submitter.run.map_or(0, |part| part.run),
            start,
            ensemble: Arc::clone(&submitter.ensemble),
            submitter: Mutex::new(submitter),
            ended_count: AtomicU64::new(0),
            succeeded_count: AtomicU64::new(0),
            pid: std::process::id(),
        };
        Ok(BegunRun { run: Arc::new(run), reused, resume_notes, warnings })
    }

    fn into_plan(self, master: String) -> Result<RunPlan, CommandError> {
        // A resume cancels the unwanted tasks of earlier commands that had the same job log path.
        // To protect the tasks of other calls, give each a unique path, although none writes a log.
        let job_log = dirs::state()?.join(format!("map-{}", wall_ms()));
        let words = [&["map".to_owned()], &self.spec.command[..]].concat();
        let mut start = RunStart { master, words, ..RunStart::now() };
        start.set_job_log(&job_log);
        start.earlier_steps.commands = self.earlier_commands;
        let mut plan = RunPlan::of_ensemble(&self.spec, self.ensemble, start)?;
        plan.predecessor_runs = self.predecessor_runs;
        Ok(plan)
    }
}

/// A map returns a result for every row, so it cannot leave out a row that is in doubt.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.replace("accept it with --keep-outdated", "declare its outputs"))]
struct Refused(String);

impl Diagnostic for Refused {
    fn code(&self) -> &'static str {
        "MU0311"
    }
}

impl RunObserver for Vec<String> {
    fn observe(&mut self, event: RunEvent<'_>) -> Result<(), CommandError> {
        if let RunEvent::Note(text) | RunEvent::Warning(text) = event {
            self.push(text);
        }
        Ok(())
    }
}

impl RunTask {
    /// Returns the earlier run's task that is reused for this task, if any.
    pub fn adopted_task(&self) -> Option<TaskId> {
        self.run.submitter().adopted_at(self.position)
    }

    /// Returns the directory in which `muster wait` saves the outputs if this process dies.
    pub fn output_dir(&self, signer: &Signer) -> Arc<OutputDir> {
        let path = self.run.ensemble.fill(&self.run.submitter().output_dir, self.position);
        signer.output_dir(&self.run.start.locate(""), path)
    }

    /// Counts the task's result. Returns whether it was the last of its run.
    pub fn end(&self, has_succeeded: bool) -> bool {
        self.run.succeeded_count.fetch_add(has_succeeded.into(), Ordering::Relaxed);
        self.run.ended_count.fetch_add(1, Ordering::Relaxed) + 1 == self.run.ensemble.task_count()
    }
}

/// Records tasks that the master has accepted.
pub(super) fn add_submitted(client: &Client, tasks: &[(TaskId, RunTask)]) {
    let parts = tasks.chunk_by(|(_, one), (_, next)| {
        Arc::ptr_eq(&one.run, &next.run) && one.position + 1 == next.position
    });
    for part in parts {
        let RunTask { run, position } = &part[0].1;
        let ranges = to_ranges(part.iter().map(|(task, _)| *task));
        let part = SubmittedPart { first_row: *position, ranges, unreadable: Vec::new() };
        if let Err(error) = run.submitter().add(client, part) {
            print_message(&format!(
                "warning: tasks are missing in the record of run {}: {error}",
                run.number
            ));
        }
    }
}

impl QueueRun {
    pub(super) fn submitter(&self) -> MutexGuard<'_, Submitter> {
        self.submitter.locked()
    }
}

impl Drop for QueueRun {
    fn drop(&mut self) {
        let has_succeeded = *self.succeeded_count.get_mut() == self.ensemble.task_count();
        let exit = if has_succeeded { ExitCode::Success } else { ExitCode::Failed };
        if self.pid == std::process::id()
            && let Err(error) = self.submitter().end(exit)
        {
            tracing::warn!(%error, "the end of a map could not be recorded");
        }
    }
}

impl fmt::Debug for QueueRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "QueueRun({})", self.number)
    }
}
