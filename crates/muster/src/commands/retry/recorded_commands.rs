//! Rebuilds tasks for `muster retry` from the recorded arguments of the `muster submit` or
//! `muster run` that created them.
//!
//! If the master still has the tasks, only their input files are read again (`Reading::Files`).
//! Otherwise the complete tasks are rebuilt (`Reading::Tasks`).

use std::io;

use muster_host::output::print_warnings;
use muster_plan::ensemble::{EnsembleSpec, MapSpec};
use muster_plan::in_place::MarkerLifetime;
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::os_text::local_path;
use muster_session::FileError;
use muster_session::run::RunPlan;
use muster_session::run::retry::{Reading, RetryCommand};
use muster_study::dependency::TaskDependency;
use muster_study::records::remembered_submits::{RememberedSubmit, SubmitContext};
use muster_study::records::run_record::RunStart;

use crate::args::failure_limit::HaltCondition;
use crate::args::{MasterAddressArgs, SubmitArgs, TaskHosts};

/// Rebuilds task plans from recorded command lines, for a retry at one master.
pub(super) struct RecordedCommands<'a> {
    address: &'a MasterAddressArgs,
    master_name: &'a str,
    parse_run: fn(&[String]) -> Result<SubmitArgs, FileError>,
}

impl<'a> RecordedCommands<'a> {
    /// The type parameter `Run` is the argument parser of `muster run`.
    pub fn new<Run: clap::Args + Into<SubmitArgs>>(
        address: &'a MasterAddressArgs,
        name: &'a str,
    ) -> Self {
        RecordedCommands {
            address,
            master_name: name,
            parse_run: |arguments| parse_arguments::<Run>(arguments).map(Into::into),
        }
    }

    /// Returns the environment and predecessors with which `task` was submitted, if they are known.
    fn context_of(
        &self,
        submit: &RememberedSubmit,
        task: TaskId,
        args: &SubmitArgs,
        spec: &EnsembleSpec,
        reading: Reading<'_>,
    ) -> Result<Option<SubmitContext>, CommandError> {
        let current = |predecessors| SubmitContext {
            environment: spec.settings.environment.clone(),
            exported: spec.settings.exported.clone(),
            predecessors,
        };
        Ok(match (&submit.context, reading) {
            (Some(context), _) => Some(context.clone()),
            (None, Reading::Files) => Some(current(Vec::new())),
            // A `muster run` does not record its environment, so it gets the current one.
            (None, Reading::Tasks { .. }) if submit.is_run => {
                let is_from_option = |dependency: &TaskDependency| matches!(dependency, TaskDependency::Common(common) if common.output().is_some());
                let mut predecessors = submit.dependencies.clone();
                predecessors.retain(|dependency| !is_from_option(dependency));
                Some(current(predecessors))
            }
            // The record lacks the context. Recompute it from the
            // arguments, unless that could give a different answer now: `--env NAME` would copy
            // today's value, and `--after last` may select newer tasks.
            (None, Reading::Tasks { .. }) => {
                let start = RunStart { master: self.master_name.to_owned(), ..RunStart::default() };
                Some(args.context(spec, self.address, &start)?).filter(|context| {
                    !spec.options.reads_environment() && !has_newer_predecessor(context, task)
                })
            }
        })
    }
}

impl RetryCommand for RecordedCommands<'_> {
    fn plan(
        &self,
        submit: &RememberedSubmit,
        task: TaskId,
        reading: Reading<'_>,
    ) -> Result<Option<RunPlan>, CommandError> {
        let parse = if submit.is_run { self.parse_run } else { parse_arguments };
        let args: SubmitArgs = parse(&submit.arguments)?;
        let (_marker, in_place) = args.tasks.mark_directory(MarkerLifetime::Queue)?.unzip();
        // `submit.map` is set if the tasks came from a library's `map` call, not a command line.
        let mut spec = match submit.map.as_deref().map(MapSpec::read) {
            Some(map) if !map.is_repeatable => return Ok(None),
            Some(map) => map.to_ensemble(TaskHosts::Others, in_place),
            None => args.spec(in_place),
        };
        spec.is_resumed = true;
        let Some(context) = self.context_of(submit, task, &args, &spec, reading)? else {
            return Ok(None);
        };
        spec.settings.environment.clone_from(&context.environment);
        if !context.exported.is_absent() {
            spec.settings.exported.clone_from(&context.exported);
        }
        if let Reading::Tasks { changes, .. } = reading {
            changes.apply(&mut spec.settings);
            spec.row_options.retain(|(option, _)| !option.is_replaced_by(&changes));
        }
        let mut plan = args.plan(&spec, self.master_name)?;
        if let Some(limit) = args.max_fails {
            HaltCondition::now(limit).add_to(&mut plan);
        }
        let predecessors = context.predecessors.iter().cloned();
        plan.ensemble_mut().set_dependencies(predecessors.chain(args.after.outputs()).collect())?;
        plan.start.words = [vec!["submit".to_owned()], submit.arguments.clone()].concat();
        plan.start.context = Some(context);
        // `muster run` always has an output directory (`result_paths[0]`), because it defaults to
        // `.`. That default does not count as a directory that the user chose.
        if submit.is_run && spec.result_paths[0] == "." {
            plan.has_output_dir = false;
        }
        Ok(Some(plan))
    }

    fn has_failure_limit(&self, submit: &RememberedSubmit) -> bool {
        let parse = if submit.is_run { self.parse_run } else { parse_arguments };
        submit.map.is_none() && parse(&submit.arguments).is_ok_and(|args| args.max_fails.is_some())
    }

    fn note(&self, text: &str) {
        eprintln!(" {text}");
    }

    fn warn(&self, text: String) {
        print_warnings([text]);
    }
}

pub(super) fn parse_arguments<T: clap::Args>(arguments: &[String]) -> Result<T, FileError> {
    let command = T::augment_args(clap::Command::new("submit").no_binary_name(true));
    let matches = command.try_get_matches_from(arguments.iter().map(local_path));
    let args = matches.and_then(|matches| T::from_arg_matches(&matches));
    args.map_err(|error| FileError::new("the arguments of the submit", io::Error::other(error)))
}

/// Whether any predecessor has an ID at least as high as `task`. A task can only wait for older
/// tasks. A newer predecessor therefore means that `--after last` or `--after all` now selects
/// other tasks than it did originally.
fn has_newer_predecessor(context: &SubmitContext, task: TaskId) -> bool {
    context.predecessors.iter().any(|dependency| match dependency {
        TaskDependency::Common(common) => common.last >= task,
        TaskDependency::Each(ranges) => ranges.iter().any(|&(_, last)| last >= task),
    })
}
