//! Plans recorded steps again from their commands, for `muster retry` and `muster status .`.

use std::collections::{BTreeSet, HashMap};

use muster_host::runtime::Runtime;
use muster_plan::ensemble::MapSpec;
use muster_plan::in_place::{DirectoryMarker, umask};
use muster_proto::diagnostic::CommandError;
use muster_session::Client;
use muster_session::run::retry::fetch_variables;
use muster_session::run::{LoggedEnds, Resume, StepRetry};
use muster_study::records::run_record::RunStart;
use muster_study::study::Study;

use crate::args::{ParseRecorded, RecordedCommand, SubmitArgs, TaskHosts, parse_recorded};

/// Plans the steps of the current directory.
pub struct Replanner<'a> {
    runtime: &'a Runtime,
    /// The connection and the master's name.
    master: Option<(&'a Client, &'a str)>,
    parse_run: ParseRecorded,
    /// The start of all new runs.
    now: RunStart,
    umask: u16,
    /// The numbers of the runs with results that have a command, or wait for it.
    runs_by_command: HashMap<u64, Vec<u64>>,
    /// Whether a project's steps are planned without its master. Such plans cannot be submitted.
    pub is_offline: bool,
}

/// The command of a planned step.
pub struct Command {
    pub recorded: Box<dyn RecordedCommand>,
    /// Lets workers recognise the directory of in-place tasks.
    _marker: Option<DirectoryMarker>,
}

impl<'a> Replanner<'a> {
    pub fn new(
        runtime: &'a Runtime,
        master: Option<(&'a Client, &'a str)>,
        parse_run: ParseRecorded,
        study: &Study,
    ) -> Replanner<'a> {
        let mut runs_by_command = HashMap::<u64, Vec<u64>>::new();
        for run in study.runs.iter().filter(|run| run.ended_ms > 0) {
            let commands = run.start.earlier_steps.commands.iter().chain([&run.start.command]);
            for command in BTreeSet::from_iter(commands) {
                runs_by_command.entry(*command).or_default().push(run.number);
            }
        }
        Replanner {
            runtime,
            master,
            parse_run,
            now: RunStart::now(),
            umask: umask(),
            runs_by_command,
            is_offline: false,
        }
    }

    /// Adds a step to `resume`. Returns `None` if the record is not enough to repeat the step here.
    pub fn plan_step(
        &self,
        resume: &mut Resume,
        retry: &StepRetry,
        is_awaited: bool,
    ) -> Result<Option<Command>, CommandError> {
        let index = resume.study.steps[retry.step].run;
        let run = &resume.study.runs[index];
        let start = &run.start;
        let master = self.master.filter(|_| !run.is_embedded());
        let map = run.files.map.as_deref().map(MapSpec::read);
        let recorded = match start.words.first().map(String::as_str) {
            _ if map.as_ref().is_some_and(|map| !map.is_repeatable) => return Ok(None),
            // Only the command itself writes the files of `--results`.
            _ if start.has_stream_files && master.is_some() && !is_awaited => return Ok(None),
            _ if start.dependencies.is_empty() && !start.predecessors.is_empty() => {
                return Ok(None);
            }
            _ if master.is_none() && !run.is_embedded() && !self.is_offline => return Ok(None),
            Some("submit") => parse_recorded::<SubmitArgs>(&start.arguments())?,
            Some("run" | "map") => (self.parse_run)(&start.arguments())?,
            Some(_) | None => return Ok(None),
        };
        let (marker, mut spec) = recorded.to_spec()?;
        if let Some(map) = map {
            let hosts = if run.is_embedded() { TaskHosts::Own } else { TaskHosts::Others };
            spec = map.to_ensemble(hosts, spec.settings.in_place.take());
        }
        let mut variables = start.context.clone();
        if let Some((client, _)) =
            master.filter(|_| variables.is_none() && start.job_log.is_empty())
        {
            variables = self.runtime.block_on(fetch_variables(client, start))?;
        }
        if let Some(variables) = &variables {
            spec.settings.environment.clone_from(&variables.environment);
            if !variables.exported.is_absent() {
                spec.settings.exported.clone_from(&variables.exported);
            }
        }
        spec.is_resumed = true;
        spec.may_read_stdin = false;
        spec.related_runs =
            Some(self.runs_by_command.get(&start.command).cloned().unwrap_or_default());
        if spec.settings.in_place.is_none() {
            spec.settings.umask = Some(self.umask);
        }
        spec.recorded_files.clone_from(&run.files.arguments);
        spec.insert_step_outputs(|name| resume.outputs_of_step(name))?;
        if master.is_none() {
            // A local run sizes its workers by the options of the whole command.
            retry.changes.apply(&mut spec.settings);
        }
        let name = master.map_or(start.master.clone(), |(_, name)| name.to_owned());
        let mut plan = recorded.to_plan(&spec, RunStart { master: name, ..self.now.clone() })?;
        // A record without its argument files cannot repeat a pipe.
        if plan.ensemble.is_single() != start.is_single && start.has_fingerprints {
            return Ok(None);
        }
        plan.start.words.clone_from(&start.words);
        plan.start.first_run = Some(start.first_run.unwrap_or(run.number));
        plan.start.context = variables.or(plan.start.context.take());
        plan.is_awaited = recorded.is_run() && (is_awaited || master.is_none());
        if !plan.is_awaited {
            plan.start.job_log.clear();
        }
        resume.repeat_dependencies(index, &mut plan)?;
        resume.link_files(&mut plan, true)?;
        let mut step = resume.match_rows(plan, Some(retry.clone()), LoggedEnds::default())?;
        if let Some((client, _)) = master {
            self.runtime.block_on(resume.query_master(client, &mut step))?;
        }
        resume.add(step)?;
        Ok(Some(Command { recorded, _marker: marker }))
    }
}
