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
use muster_session::Client;
use muster_session::run::{LoggedEnds, Resume, ResumeNotes, RunPlan, outputs_of_step};
use muster_session::studies::complete_index;
use muster_study::decision::Policy;
use muster_study::records::recorded_run::Detail;
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::study::Study;

use super::{MasterAddressArgs, current_directory};
use crate::error::SystemError;
use crate::output::dry_run;

/// The options that resume earlier work, and `--dry-run`.
#[derive(Args, Debug)]
pub struct PlanningArgs {
    /// Resume an earlier run: run the tasks that are new, have failed, are outdated or lack an output
    #[arg(long)]
    resume_failed: bool,
    /// Like --resume-failed, but report the failed tasks instead of running them again
    #[arg(long)]
    resume: bool,
    /// Like --resume-failed, and also with --joblog
    #[arg(long)]
    pub resume_changed: bool,
    /// Resume, and accept successful tasks as they are, even if their inputs have changed
    #[arg(long)]
    keep_outdated: bool,
    /// Print the command lines without running them
    #[arg(long)]
    pub dry_run: bool,
    /// With --dry-run, also list the files that would be uploaded and downloaded
    #[arg(long, requires = "dry_run")]
    files: bool,
}

impl PlanningArgs {
    /// Says whether `spec` is resumed, and fills in `{@NAME}`. Returns the names of these steps.
    ///
    /// # Errors
    /// Fails if such a step does not exist, or declares no outputs.
    pub fn prepare(&self, spec: &mut EnsembleSpec) -> Result<Vec<String>, CommandError> {
        spec.is_resumed = self.resume
            || self.resume_failed
            || self.resume_changed
            || self.keep_outdated
            || spec.options.step.is_some();
        let mut study = None;
        spec.insert_step_outputs(|name| {
            let study = match &mut study {
                Some(study) => study,
                None => study.insert(Study::from_records(&current_directory(), Detail::States)?),
            };
            outputs_of_step(study, name)
        })
    }

    /// Completes `plan` with what is known from earlier runs. A resume, for which `logged` is given,
    /// removes the rows that it keeps.
    ///
    /// Also looks up the existing files that the remaining tasks start with: the outputs of their
    /// predecessors, and the files saved by earlier tasks that did not succeed.
    ///
    /// # Errors
    /// Fails if the master is unreachable, or another command is working on some of the tasks.
    pub fn complete(
        &self,
        mut plan: RunPlan,
        master: &MasterAddressArgs,
        logged: Option<LoggedEnds>,
        is_quiet: bool,
    ) -> Result<(RunPlan, ResumeNotes), CommandError> {
        let mut notes = ResumeNotes::default();
        if let Some(logged) = logged {
            let row_count = plan.ensemble.task_count();
            (plan, notes) = self.resume(plan, master, logged)?;
            let is_all_new = notes.reasons.get("new") == Some(&row_count) && notes.forgotten == 0;
            if !is_quiet && !is_all_new && row_count > 0 {
                eprintln!(
                    " {}",
                    ResumeNotes::summarize([(&notes, row_count as usize)].into_iter())
                );
            }
            print_warnings(notes.commit(self.dry_run)?);
        } else {
            plan = plan.without_other_checkpoints()?;
        }
        plan.ensemble_mut().find_saved_files()?;
        if !plan.ensemble.dependencies().is_empty() {
            master.with_client(async |client| {
                let mut records = RecordedTasks::with_index(complete_index(client).await?)?;
                plan.ensemble_mut().find_passed_files(&client.known_numbering(), &mut records)
            })?;
        }
        Ok((plan, notes))
    }

    fn resume(
        &self,
        plan: RunPlan,
        master: &MasterAddressArgs,
        logged: LoggedEnds,
    ) -> Result<(RunPlan, ResumeNotes), CommandError> {
        let policy = Policy {
            keeps_failures: self.resume && !self.resume_failed && !self.resume_changed,
            keeps_outdated: self.keep_outdated,
            keeps_deleted: false,
        };
        let mut resume = Resume::read(&plan.start.directory, policy)?;
        let mut step = resume.match_rows(plan, None, logged)?;
        // An empty master name means a local run, which has no existing master to ask.
        if !step.plan.start.master.is_empty() {
            // Contact the master even if all tasks are skipped, because a later `--after last` or
            // `--after here` needs the IDs of the skipped tasks. However, `muster run` (recognised
            // by its job log) must succeed while the project is down if it has nothing to do.
            let is_master_optional =
                !resume.needs_master(&step) && !step.plan.start.job_log.is_empty();
            let query_master = async |client: &Client| {
                resume.join(client).await?;
                if step.plan.ensemble.has_destinations() && !self.dry_run {
                    resume.store_kept_outputs(client, &step).await?;
                }
                resume.query_master(client, &mut step).await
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
        for name in resume.other_masters(&step) {
            let other = master.named(name);
            match other
                .with_client(async |client| Ok(resume.check_other_master(client, &step).await))
            {
                Ok(check_result) => check_result?,
                Err(_) => print_warnings([format!(
                    "some of these tasks were submitted to {name}, which does not answer; they may run there too"
                )]),
            }
        }
        resume.link_files(&mut step.plan, false)?;
        resume.decide_one(step).map(|step| (step.plan, step.notes))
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
