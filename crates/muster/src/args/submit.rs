//! The options of `muster submit`. `muster retry` also uses them to parse a recorded command line.

use clap::Args;
use muster_plan::ensemble::EnsembleSpec;
use muster_proto::diagnostic::CommandError;
use muster_proto::os_text;
use muster_proto::task::InPlace;
use muster_session::run::{RunPlan, table_digest};
use muster_study::dependency::TaskDependency;
use muster_study::records::remembered_submits::SubmitContext;
use muster_study::records::run_record::RunStart;

use super::failure_limit::{FailureLimit, parse_failure_limit};
use super::{AfterArgs, MasterAddressArgs, PlanningArgs, ReceiveArgs, TaskArgs, TaskHosts};

/// Submit tasks to a running master and print their ids
#[derive(Args, Debug)]
pub struct SubmitArgs {
    #[command(flatten)]
    pub tasks: TaskArgs,
    #[command(flatten)]
    pub planning: PlanningArgs,
    #[command(flatten)]
    pub after: AfterArgs,
    #[command(flatten)]
    pub master: MasterAddressArgs,
    /// Submit an extra task that runs this command on a worker after all the other tasks have
    /// ended, even if some failed
    #[arg(long, value_name = "COMMAND")]
    pub on_done: Option<String>,
    /// Wait for the tasks to end, as `muster wait` does
    #[arg(long)]
    pub wait: bool,
    /// Cancel the remaining tasks when more than this number or percentage has failed
    #[arg(long, value_name = "N|P%", value_parser = parse_failure_limit)]
    pub max_fails: Option<FailureLimit>,
    /// With --wait, print task output in argument order instead of completion order
    #[arg(short, long, requires = "wait")]
    pub keep_order: bool,
    /// With --wait, prefix each output line with the task's arguments
    #[arg(long, requires = "wait", conflicts_with = "json")]
    pub tag: bool,
    /// With --wait, print neither the task numbers nor a summary
    #[arg(short, long, requires = "wait")]
    pub quiet: bool,
    /// No effect, as for `muster run`
    #[arg(long = "bar", aliases = ["eta", "progress", "group", "line-buffer", "lb"], hide = true)]
    pub shows_progress: bool,
    #[command(flatten)]
    pub receive: ReceiveArgs,
}

impl SubmitArgs {
    /// Returns the ensemble that the options describe. The output directory may contain
    /// placeholders, so it is added to `result_paths`, which are expanded for each task.
    pub fn spec(&self, in_place: Option<InPlace>) -> EnsembleSpec {
        let output_dir = os_text::encode(self.receive.output_dir().as_os_str().as_encoded_bytes());
        let mut spec = EnsembleSpec {
            result_paths: vec![output_dir.into_owned()],
            ..self.tasks.spec(TaskHosts::Others, in_place)
        };
        self.planning.override_options(&mut spec);
        spec
    }

    /// Plans the tasks of `spec` for the master `master_name`.
    ///
    /// # Errors
    /// Fails if `spec` is invalid.
    pub fn plan(&self, spec: &EnsembleSpec, master_name: &str) -> Result<RunPlan, CommandError> {
        let mut plan =
            RunPlan::new(spec, RunStart { master: master_name.to_owned(), ..RunStart::now(None) })?;
        plan.has_output_dir = self.receive.output_dir.is_some();
        plan.start.table = self.tasks.has_table().then(|| table_digest(&plan.ensemble));
        Ok(plan)
    }

    /// Returns the tasks' environment variables, and the tasks that they wait for. Selectors such
    /// as `--after last` are resolved by asking the master.
    ///
    /// # Errors
    /// Fails if a selection of predecessors is invalid, or the master is unreachable.
    pub fn context(
        &self,
        spec: &EnsembleSpec,
        master: &MasterAddressArgs,
        start: &RunStart,
    ) -> Result<SubmitContext, CommandError> {
        let mut predecessors = self.planning.dependencies(&self.after, master, start)?;
        // Leave out the dependencies of `--input-from`. They name fixed task numbers, so a retry
        // takes them from the recorded arguments.
        predecessors.retain(|dependency| match dependency {
            TaskDependency::Common(common) => common.output().is_none(),
            TaskDependency::Each(_) => true,
        });
        Ok(SubmitContext {
            environment: spec.settings.environment.clone(),
            exported: spec.settings.exported.clone(),
            predecessors,
        })
    }
}
