//! `muster submit`: submits an ensemble to a running master.

use std::io::{self, Write};

use muster_frontend::describe::ensemble::{Ensemble, EnsembleSpec, TaskIdentities};
use muster_frontend::describe::in_place::MarkerLifetime;
use muster_frontend::receive::notes::Syntax;
use muster_frontend::receive::result_places::ResultPlaces;
use muster_frontend::records::failed_outputs::warn_of_failed_outputs;
use muster_frontend::records::last_submit::LastSubmit;
use muster_frontend::records::recorded_tasks::RecordedTasks;
use muster_frontend::records::run_record::RunStart;
use muster_frontend::records::submitted_tasks::RunPart;
use muster_frontend::{Client, TaskRange};
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::task::{Argv, Command, Dependency, DependencyKind, TaskBody, Template};
use muster_proto::wire::QueueSize;
use muster_proto::{Resources, os_text};
use serde_json::json;

use crate::args::{RECONNECT_TIMEOUT, ReceiveArgs, format_ranges};
use crate::output::{UnreadPipe, hint_at_expanded_input, print_warnings, stdout_error};
use crate::receive::{self, WaitSelection};
use crate::recorder::{Recorder, describe_start};
use crate::runtime::runtime;
use crate::submission::{SentRows, Submission};

pub use crate::submission::SubmitArgs;

/// A submit that is ready to be sent.
struct NewSubmit<'a> {
    args: &'a SubmitArgs,
    /// The name of the master.
    name: &'a str,
    spec: &'a EnsembleSpec,
    start: RunStart,
    submission: Submission,
}

/// Submits an ensemble, and waits for it if told to.
pub fn submit(args: &SubmitArgs) -> Result<ExitCode, CommandError> {
    let (_marker, in_place) = args.tasks.mark_directory(MarkerLifetime::Queue)?.unzip();
    let (spec, name) = (args.spec(in_place), args.master.name()?);
    let context = args.context(&spec, &args.master, &name)?;
    let mut ensemble = Ensemble::new(&spec)?;
    print_warnings(ensemble.take_warnings());
    print_warnings(crate::output::warn_of_variables(&spec, &ensemble));
    ensemble.wait_for(
        context
            .predecessors
            .iter()
            .cloned()
            .chain(args.after.outputs())
            .collect(),
    )?;
    print_warnings(ensemble.warn_of_spare_predecessors());
    ensemble.find_saved_files()?;
    let start = describe_start(None);
    print_warnings(warn_of_failed_outputs(&start, &ensemble));
    let arguments = start.words[1..].to_vec();
    let submit = NewSubmit {
        submission: Submission::new(args, &spec, &ensemble, &name, context, arguments)?,
        args,
        name: &name,
        spec: &spec,
        start,
    };
    let (related, hint) = (
        ensemble.related_files(),
        hint_at_expanded_input(&spec, &ensemble),
    );
    let runtime = runtime()?;
    let exit = runtime.block_on(submit.run(ensemble));
    runtime.shutdown_background();
    let exit = exit?;
    let has_failed = args.wait && exit == ExitCode::Failed;
    print_warnings(related.describe(Syntax::CommandLine, has_failed));
    print_warnings(hint.filter(|_| has_failed));
    UnreadPipe::default().check();
    Ok(exit)
}

impl NewSubmit<'_> {
    /// Submits the tasks, and waits for them if told to.
    async fn run(&self, ensemble: Ensemble) -> Result<ExitCode, CommandError> {
        let args = self.args;
        let places = ResultPlaces::begin(args.receive.output_dir());
        let client = args.master.connect(RECONNECT_TIMEOUT).await?;
        let master = client
            .check_room(estimate_size(args, &ensemble))
            .await?
            .master;
        crate::output::warn_of_excluded(&client, ensemble.excluded()).await;
        let (ranges, unreadable) = self.send(&client, ensemble).await?;
        let mut exit = ExitCode::Success;
        if args.wait && !ranges.is_empty() {
            // The directories are recorded, with their placeholders filled.
            let receive = ReceiveArgs {
                output_dir: None,
                ..args.receive
            };
            let selection = async { Ok(WaitSelection::submitted(master, ranges)) };
            exit = receive::receive(&receive, &client, selection, places).await?;
        }
        client.close().await;
        Ok(match (exit, unreadable) {
            (ExitCode::Success, 1..) => ExitCode::Failed,
            (exit, _) => exit,
        })
    }

    /// Records, submits and prints the tasks. Returns them, and the number of rows whose inputs
    /// cannot be read.
    async fn send(
        &self,
        client: &Client,
        mut ensemble: Ensemble,
    ) -> Result<(Vec<TaskRange>, usize), CommandError> {
        if !self.args.after.is_empty() {
            ensemble.find_passed_files(client, &mut RecordedTasks::open(client.master_id())?)?;
        }
        let identities = TaskIdentities::new(self.spec, &ensemble);
        let mut recorder = Recorder::begin(self.start.clone(), &ensemble, identities)?;
        recorder.list_planned(
            &ensemble,
            &ensemble.parse_placeholders(&self.spec.filled_texts[0]),
        )?;
        let sent = self
            .submission
            .send(client, ensemble, Some(RunPart::of(recorder.run())), &[]);
        let SentRows { rows, unreadable } = sent.await?;
        let ranges = rows.ranges();
        if ranges.is_empty() {
            // A master that does not answer may have tasks all the same.
            if unreadable
                .as_ref()
                .err()
                .is_none_or(|it| it.exit_code() != ExitCode::Unreachable)
            {
                LastSubmit::forget_key(client, self.name)?;
                recorder.discard();
            }
            return Ok((ranges, unreadable?));
        }
        LastSubmit::write(client, self.name, client.master_id(), &ranges)?;
        print_submitted(self.args, &ranges)?;
        if let Some(command) = &self.args.on_done {
            submit_last(client, command, &ranges).await?;
        }
        Ok((ranges, unreadable?))
    }
}

/// Estimates the room that an ensemble takes at its master, by the command of its middle task.
fn estimate_size(args: &SubmitArgs, ensemble: &Ensemble) -> QueueSize {
    let count = ensemble.task_count();
    let argv = Argv::new(&ensemble.command_of(count / 2)).unwrap_or_default();
    let task = TaskBody {
        argv,
        ..TaskBody::default()
    };
    let count = count.saturating_add(args.on_done.is_some().into());
    let bytes = count.saturating_mul(task.weight() as u64);
    let requests = (0..).map_while(|at| ensemble.request_of(at));
    let mut last = None;
    let templates = requests.filter(|it| last.replace(*it) != Some(*it)).count();
    let template_bytes = templates as u64 * ensemble.row_request_bytes();
    QueueSize::of(count, bytes.saturating_add(template_bytes))
}

/// Prints the numbers of submitted tasks.
fn print_submitted(args: &SubmitArgs, ranges: &[TaskRange]) -> Result<(), CommandError> {
    let tasks = format_ranges(ranges);
    let line = if args.receive.json {
        json!({"schema": "muster.submit/1", "tasks": tasks}).to_string()
    } else {
        tasks
    };
    writeln!(io::stdout(), "{line}").map_err(stdout_error)?;
    Ok(())
}

/// Submits a task that runs when those of `ranges` have ended.
async fn submit_last(
    client: &Client,
    command: &str,
    ranges: &[TaskRange],
) -> Result<(), CommandError> {
    let dependencies = ranges.iter().map(|&(first, last)| Dependency {
        first,
        last,
        kind: DependencyKind::Ended,
    });
    let command = os_text::encode(command.as_bytes()).into_owned();
    let argv = Argv::new(&["/bin/sh", "-c", &command]).map_err(|_| LongCommand)?;
    let template = Template {
        command: Command::Exec(argv),
        resources: Resources::cores(1),
        category: "on-done".to_owned(),
        prefers_bash: true,
        ..Template::default()
    };
    let last = TaskBody {
        dependencies: dependencies.collect(),
        ..TaskBody::default()
    };
    let submitted = client.submit(&template, vec![last]).await?;
    eprintln!(
        " task {} runs the command of --on-done when the other tasks have ended",
        format_ranges(&submitted)
    );
    Ok(())
}

/// The command of `--on-done` is too long.
#[derive(Debug, thiserror::Error)]
#[error("the command of --on-done is too long; put it into a script")]
struct LongCommand;

impl Diagnostic for LongCommand {
    fn code(&self) -> &'static str {
        "MU0503"
    }
}
