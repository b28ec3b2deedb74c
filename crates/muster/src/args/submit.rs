//! The options of `muster submit`. `muster retry` also uses them to parse a recorded command line.

use clap::Args;
use muster_plan::ensemble::EnsembleSpec;
use muster_plan::in_place::{DirectoryMarker, MarkerLifetime};
use muster_proto::diagnostic::CommandError;
use muster_proto::os_text;
use muster_session::run::RunPlan;
use muster_study::records::run_record::RunStart;

use super::failure_limit::{FailureLimit, HaltCondition, parse_failure_limit};
use super::{
    AfterArgs, MasterAddressArgs, PlanningArgs, ReceiveArgs, RecordedCommand, TaskArgs, TaskHosts,
};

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

impl RecordedCommand for SubmitArgs {
    fn to_spec(&self) -> Result<(Option<DirectoryMarker>, EnsembleSpec), CommandError> {
        // With `--in-place`, a marker file lets workers check that they see this same directory.
        let (marker, in_place) = self.tasks.mark_directory(MarkerLifetime::Queue)?.unzip();
        // The output directory may contain placeholders, which are filled in for each task.
        let output_dir = os_text::text_of(self.receive.output_dir());
        let spec = self.tasks.spec(TaskHosts::Others, in_place);
        Ok((marker, EnsembleSpec { result_paths: vec![output_dir], ..spec }))
    }

    fn to_plan(&self, spec: &EnsembleSpec, start: RunStart) -> Result<RunPlan, CommandError> {
        let mut plan = RunPlan::new(spec, start)?;
        plan.has_output_dir = self.receive.output_dir.is_some();
        if let Some(command) = self.on_done.as_ref().filter(|_| plan.ensemble.task_count() > 0) {
            plan.add_on_done(command);
        }
        Ok(plan)
    }

    fn limit_failures(&self, plan: &mut RunPlan) {
        if let Some(limit) = self.max_fails {
            HaltCondition::now(limit).add_to(plan);
        }
    }

    fn receive_args(&self) -> Option<&ReceiveArgs> {
        self.wait.then_some(&self.receive)
    }
}
