//! The `--resume*` and `--dry-run` options of `run` and `submit`.
//!
//! This computer keeps a record of each run. A resume uses the records to skip tasks that need not
//! run again. For example, if 3 of 100 tasks failed, repeating the command with `--resume-failed`
//! runs only those 3.

use std::sync::Arc;

use clap::Args;
use muster_host::output::print_warnings;
use muster_host::runtime::spawn_blocking;
use muster_plan::ensemble::{EnsembleSpec, InputFiles};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::earlier_work::Resumed;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::OptionChanges;
use muster_session::Client;
use muster_session::run::{LoggedEnds, Resume, ResumeNotes, RunPlan, UnfinishedRun};
use muster_study::dependency::TaskDependency;
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::records::run_record::RunStart;

use super::{AfterArgs, MasterAddressArgs, TaskHosts};
use crate::error::SystemError;
use crate::output::dry_run;

/// The options that resume earlier work, and `--dry-run`.
#[derive(Args, Debug)]
pub struct PlanningArgs {
    /// Resume an earlier run: skip the tasks that succeeded, and run the rest
    #[arg(long)]
    resume_failed: bool,
    /// Resume an earlier run: skip the tasks that succeeded or failed, and run the rest
    #[arg(long)]
    resume: bool,
    /// Like --resume-failed, but also rerun tasks whose inputs have changed or whose outputs are
    /// missing
    #[arg(long)]
    resume_changed: bool,
    /// Print the command lines without running them
    #[arg(long)]
    pub dry_run: bool,
    /// With --dry-run, also list the files that would be uploaded and downloaded
    #[arg(long, requires = "dry_run")]
    files: bool,
    /// Set if `muster retry --run` repeats the command.
    #[arg(skip)]
    pub replay: Option<Replay>,
}

/// A recorded command that `muster retry --run` repeats, limited to its unfinished tasks.
#[derive(Debug)]
pub struct Replay {
    pub run: UnfinishedRun,
    /// Options given to `muster retry` that override the original command's options.
    pub changes: OptionChanges,
    /// The run's predecessors, for example because of `--after`. A predecessor that has been
    /// retried is replaced by its latest retry.
    pub dependencies: Vec<TaskDependency>,
    /// Predecessors that need not be waited for, because a later run has delivered their results.
    pub satisfied_predecessors: TaskSet,
}

impl PlanningArgs {
    /// Returns which tasks of earlier runs to skip. For example, `--resume-failed` skips the tasks
    /// that succeeded.
    pub fn tasks_to_skip(&self) -> Resumed {
        match (self.resume_failed, self.resume) {
            _ if self.replay.is_some() => Resumed::Succeeded,
            _ if self.resume_changed => Resumed::Unchanged,
            (true, _) => Resumed::Succeeded,
            (false, true) => Resumed::Ended,
            (false, false) => Resumed::Nothing,
        }
    }

    /// Whether this is a dry run that does not depend on earlier runs.
    pub fn is_plain_dry_run(&self) -> bool {
        self.dry_run && self.tasks_to_skip() == Resumed::Nothing
    }

    /// Tells `spec` whether it is resumed. For `muster retry --run`, applies overrides such as
    /// `--memory`. If the run was a library's `map` call, first rebuilds `spec` from that call.
    pub fn override_options(&self, spec: &mut EnsembleSpec) {
        if let Some(Replay { changes, run, .. }) = &self.replay {
            if let Some(map) = &run.map {
                // An empty master name means a local run.
                let hosts =
                    if run.start.master.is_empty() { TaskHosts::Own } else { TaskHosts::Others };
                *spec = map.to_ensemble(hosts, spec.settings.in_place.take());
            }
            changes.apply(&mut spec.settings);
            spec.row_options.retain(|(option, _)| !option.is_replaced_by(changes));
        }
        spec.is_resumed = self.tasks_to_skip() != Resumed::Nothing;
    }

    /// Returns what the tasks wait for. A retry uses the recorded dependencies, because a selection
    /// such as `--after last` would now mean other tasks.
    ///
    /// # Errors
    /// Fails if a selection is invalid, or the master is unreachable.
    pub fn dependencies(
        &self,
        after: &AfterArgs,
        master: &MasterAddressArgs,
        start: &RunStart,
    ) -> Result<Vec<TaskDependency>, CommandError> {
        match &self.replay {
            Some(replay) if !replay.dependencies.is_empty() => Ok(replay.dependencies.clone()),
            Some(_) | None => after.dependencies(master, start),
        }
    }

    /// Completes `plan` with what is known from earlier runs. Removes and returns the tasks that a
    /// resume skips, whose earlier results are kept.
    ///
    /// Also looks up the existing files that the remaining tasks start with: the outputs of their
    /// predecessors, and the files saved by earlier tasks that did not succeed.
    ///
    /// # Errors
    /// Fails if the master is unreachable, or another command is working on some of the tasks.
    pub fn complete(
        &self,
        plan: &mut RunPlan,
        master: &MasterAddressArgs,
        after: &AfterArgs,
        logged: &LoggedEnds,
    ) -> Result<ResumeNotes, CommandError> {
        if let Some(replay) = &self.replay {
            replay.run.apply_to(plan)?;
            plan.ensemble_mut().skip_predecessors(replay.satisfied_predecessors.clone());
        }
        let kept_tasks = match self.tasks_to_skip() {
            Resumed::Nothing => ResumeNotes::default(),
            Resumed::Ended | Resumed::Succeeded | Resumed::Unchanged => {
                self.load_resume_state(plan, master)?.decide(plan, logged)?
            }
        };
        print_warnings(kept_tasks.commit(self.dry_run)?);
        // Tell the user which file changed. The whole directory is an input here, so the cause can
        // be surprising, for example a log that `tee` writes.
        if let Some(path) = kept_tasks
            .changed_input
            .as_ref()
            .filter(|_| self.resume_changed && plan.ensemble.returns_whole_directory())
        {
            eprintln!(
                " tasks run again because {} has changed",
                muster_report::escape::escape_control(path)
            );
        }
        if plan.ensemble.task_count() == 0 {
            return Ok(kept_tasks);
        }
        plan.ensemble_mut().find_saved_files()?;
        if !after.is_empty() {
            master.with_client(async |client| {
                let mut records = RecordedTasks::open(client.numbering().await?.master)?;
                plan.ensemble_mut().find_passed_files(&client.known_numbering(), &mut records)
            })?;
        }
        Ok(kept_tasks)
    }

    fn load_resume_state(
        &self,
        plan: &mut RunPlan,
        master: &MasterAddressArgs,
    ) -> Result<Resume, CommandError> {
        let mut resume = Resume::read(plan, self.tasks_to_skip())?;
        // An empty master name means a local run, which has no existing master to ask.
        if !plan.start.master.is_empty() {
            // Contact the master even if all tasks are skipped, because a later `--after last` or
            // `--after here` needs the IDs of the skipped tasks. However, `muster run` (recognised
            // by its job log) must succeed while the project is down if it has nothing to do.
            let is_master_optional = !resume.needs_master(plan) && !plan.start.job_log.is_empty();
            let query_master = async |client: &Client| {
                if plan.ensemble.has_destinations() && !self.dry_run {
                    resume.store_kept_outputs(client).await?;
                }
                resume.query_master(client, plan).await
            };
            match master.with_client(query_master) {
                Err(_) if is_master_optional => {}
                Err(error) if self.dry_run => {
                    print_warnings([format!("only the records of this computer are used: {error}")])
                }
                result => result?,
            }
        }
        // Earlier runs may have submitted the same tasks to other masters.
        for name in resume.other_masters(plan) {
            let other = master.named(name);
            match other.with_client(async |client| Ok(resume.check_other_master(client).await)) {
                Ok(check_result) => check_result?,
                Err(_) => print_warnings([format!(
                    "some of these tasks were submitted to {name}, which does not answer; they may run there too"
                )]),
            }
        }
        Ok(resume)
    }

    /// Prints the tasks of a dry run. Contacts the master only for inputs that are stored at sites.
    ///
    /// # Errors
    /// Fails if an input cannot be read.
    pub fn print_tasks(
        &self,
        mut plan: RunPlan,
        spec: &EnsembleSpec,
        master: &MasterAddressArgs,
    ) -> Result<ExitCode, CommandError> {
        // If the master still has tasks of an earlier run, a real run would adopt them instead of
        // submitting them again.
        if let Some(tasks) = plan.leave_out_adopted() {
            eprintln!(" {tasks} of an earlier command would be adopted");
        }
        let ensemble = Arc::clone(&plan.ensemble);
        let spec = self.files.then(|| spec.clone());
        let print =
            move |files| dry_run(&ensemble, files, spec.as_ref().zip(Some(&plan.output_dir)));
        if plan.start.master.is_empty() || !plan.ensemble.has_site_inputs(0) {
            return print(InputFiles::default());
        }
        master.with_client(async |client| {
            let files = InputFiles::default().with_site_data(client.data_finder());
            spawn_blocking(move || print(files)).await.map_err(|error| SystemError(error.into()))?
        })
    }
}
