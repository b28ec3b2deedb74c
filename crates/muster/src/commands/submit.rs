//! `muster submit`: submits an ensemble to a running master.

mod again;

use std::env;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use muster_frontend::describe::arguments::PlaceholderText;
use muster_frontend::describe::ensemble::{Ensemble, EnsembleSpec, TaskDependency};
use muster_frontend::describe::in_place::MarkerLifetime;
use muster_frontend::describe::sandbox_path::local_path;
use muster_frontend::receive::notes::Syntax;
use muster_frontend::receive::result_places::ResultPlaces;
use muster_frontend::records::signer::{Signer, random_key};
use muster_frontend::records::submitted_tasks::{
    OutputPatterns, SubmitDescription, SubmitRecorder,
};
use muster_frontend::submit::submit_ensemble::{
    SUBMITTED_PARTS_MAX, SubmitOptions, SubmittedPart, submit_ensemble,
};
use muster_frontend::{Client, FileError, TaskRange};
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::task::{Argv, Command, Dependency, DependencyKind, TaskBody, Template};
use muster_proto::wire::QueueSize;
use muster_proto::{MasterId, Resources, TaskId, os_text};
use muster_report::escape::escape_control;
use serde_json::json;
use tokio::sync::{mpsc, watch};

use crate::args::{
    AfterArgs, MasterAddressArgs, RECONNECT_TIMEOUT, ReceiveArgs, TaskArgs, TaskHosts,
    format_ranges,
};
use crate::error::SystemError;
use crate::output::{UnreadPipe, hint_at_expanded_input, print, print_warnings, stdout_error};
use crate::receive::{self, Selection};
use crate::runtime::runtime;
use crate::submitted::{LastSubmit, RememberedSubmit, SubmitContext, TaskRows};
use again::{
    EarlierTasks, own_arguments, pair_with_new, remember_arguments, select_again, table_digest,
};

use crate::submitted::AgainTasks;

/// Submit tasks to a running master and print their ids
#[derive(Args, Debug)]
pub struct SubmitArgs {
    #[command(flatten)]
    tasks: TaskArgs,
    #[command(flatten)]
    after: AfterArgs,
    #[command(flatten)]
    master: MasterAddressArgs,
    /// Submit one more task, which runs this command at a worker when the others have ended, however they have
    #[arg(long, value_name = "COMMAND")]
    on_done: Option<String>,
    /// Wait for the tasks to end, as muster wait does
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    receive: ReceiveArgs,
    /// Submit only what these tasks were; used by `muster retry`
    #[arg(long, value_name = "TASKS", hide = true, value_parser = AgainTasks::parse)]
    again: Option<AgainTasks>,
}

/// Submits an ensemble, and waits for it if told to.
pub fn submit(args: &SubmitArgs) -> Result<ExitCode, CommandError> {
    let in_place = args.tasks.mark_directory(MarkerLifetime::Queue)?;
    let (_marker, in_place) = in_place.unzip();
    let mut spec = args.tasks.spec(TaskHosts::Others, in_place);
    let name = args.master.name()?;
    let read = |it: &AgainTasks| {
        args.master
            .with_client(async |client| EarlierTasks::read(client, &name, &it.tasks).await)
    };
    let earlier = args.again.as_ref().map(read).transpose()?;
    let recorded = earlier.as_ref().and_then(EarlierTasks::context);
    let Some(context) = context_of(args, (&spec, &name), recorded)? else {
        return Ok(ExitCode::Success);
    };
    spec.settings.environment.clone_from(&context.environment);
    let output_dir = os_text::encode(args.receive.output_dir().as_os_str().as_encoded_bytes());
    spec.filled_texts = vec![output_dir.clone().into_owned()];
    let mut ensemble = Ensemble::new(&spec)?;
    print_warnings(ensemble.take_warnings());
    print_warnings(crate::output::warn_of_variables(&spec, &ensemble));
    let mut dependencies = context.predecessors.clone();
    dependencies.extend(args.after.outputs());
    if let Some(again) = args
        .again
        .as_ref()
        .filter(|it| !it.are_kept && !dependencies.is_empty())
    {
        let redirect = async |client: &Client| again.redirect(client, dependencies).await;
        dependencies = args.master.with_client(redirect)?;
    }
    ensemble.wait_for(dependencies)?;
    let table = args.tasks.has_table().then(|| table_digest(&ensemble));
    let again = earlier.map_or_else(Vec::new, |earlier| {
        select_again(&mut ensemble, earlier, table)
    });
    match &args.again {
        Some(_) if again.is_empty() => return Ok(ExitCode::Success),
        Some(tasks) if tasks.are_kept => {
            args.master
                .with_client(async |client| again::amend(client, ensemble, again).await)?;
            return Ok(ExitCode::Success);
        }
        Some(_) | None => {}
    }
    let output_dir = ensemble.parse_placeholders(&output_dir);
    ensemble.check_outputs(&output_dir)?;
    let output_dir = args.receive.output_dir.is_some().then_some(output_dir);
    let submission = Submission {
        args,
        name,
        output_dir,
        description: describe(&spec, &ensemble),
        again,
        table,
        context,
    };
    let (related, hint) = (
        ensemble.related_files(),
        hint_at_expanded_input(&spec, &ensemble),
    );
    let exit = run(&submission, ensemble)?;
    let has_failed = args.wait && exit == ExitCode::Failed;
    print_warnings(related.describe(Syntax::CommandLine, has_failed));
    print_warnings(hint.filter(|_| has_failed));
    UnreadPipe::default().check();
    Ok(exit)
}

/// Returns what a later `wait` needs to know of the tasks.
fn describe(spec: &EnsembleSpec, ensemble: &Ensemble) -> SubmitDescription {
    let directory = env::current_dir().ok();
    let directory =
        directory.map(|it| os_text::encode(it.as_os_str().as_encoded_bytes()).into_owned());
    SubmitDescription {
        category: ensemble.category().to_owned(),
        patterns: OutputPatterns::of_spec(spec),
        prefers_bash: ensemble.prefers_bash(),
        origin: directory.clone(),
        files: directory.zip(ensemble.declared_files(RECORDED_FILES_MAX)),
    }
}

/// Returns the variables and predecessors of the tasks: those of this moment, or for a retry the
/// recorded ones. None if a retry cannot know them. The master then repeats the tasks, if it can.
fn context_of(
    args: &SubmitArgs,
    (spec, name): (&EnsembleSpec, &str),
    recorded: Option<SubmitContext>,
) -> Result<Option<SubmitContext>, CommandError> {
    let environment = spec.settings.environment.clone();
    match &args.again {
        Some(_) if recorded.is_some() => return Ok(recorded),
        Some(again) if again.are_kept => {
            return Ok(Some(SubmitContext {
                environment,
                predecessors: Vec::new(),
            }));
        }
        Some(_) if spec.options.reads_environment() => return Ok(None),
        Some(_) | None => {}
    }
    let mut predecessors = args.after.dependencies(&args.master, name)?;
    if args
        .again
        .as_ref()
        .is_some_and(|again| again.precede_any(&predecessors))
    {
        return Ok(None);
    }
    predecessors.retain(|it| !matches!(it, TaskDependency::Common(it) if it.output().is_some()));
    Ok(Some(SubmitContext {
        environment,
        predecessors,
    }))
}

/// Submits the tasks, and waits for them if told to.
fn run(submission: &Submission<'_>, ensemble: Ensemble) -> Result<ExitCode, CommandError> {
    let args = submission.args;
    let places = ResultPlaces::begin(args.receive.output_dir());
    let runtime = runtime()?;
    let exit = runtime.block_on(async {
        let client = args.master.connect(RECONNECT_TIMEOUT).await?;
        let master = client
            .check_room(estimate_size(args, &ensemble))
            .await?
            .master;
        let (ranges, unreadable) = submission.submit(&client, master, ensemble).await?;
        let mut exit = ExitCode::Success;
        if args.wait && args.again.is_none() && !ranges.is_empty() {
            // The directories are recorded, with their placeholders filled.
            let receive = ReceiveArgs {
                output_dir: None,
                ..args.receive
            };
            let selection = async { Ok(Selection::submitted(master, ranges)) };
            exit = receive::receive(&receive, &client, selection, places).await?;
        }
        client.close().await;
        Ok(match (exit, unreadable) {
            (ExitCode::Success, 1..) => ExitCode::Failed,
            (exit, _) => exit,
        })
    });
    runtime.shutdown_background();
    exit
}

/// One submit, with what later commands need to know of it.
struct Submission<'a> {
    args: &'a SubmitArgs,
    /// The name of the master.
    name: String,
    output_dir: Option<PlaceholderText>,
    description: SubmitDescription,
    /// The tasks that its rows run again.
    again: Vec<TaskId>,
    /// The digest of its rows, if they come from a file.
    table: Option<u64>,
    context: SubmitContext,
}

impl Submission<'_> {
    /// Submits and prints the tasks. Returns them, and the number of rows whose inputs cannot be read.
    async fn submit(
        &self,
        client: &Client,
        master: MasterId,
        mut ensemble: Ensemble,
    ) -> Result<(Vec<TaskRange>, usize), CommandError> {
        let (name, is_again) = (&self.name, !self.again.is_empty());
        let arguments = own_arguments(is_again);
        let (options, has_note) = self.begin(client, &mut ensemble, &arguments)?;
        let ensemble = Arc::new(ensemble);
        let mut recorder = SubmitRecorder::begin(client, name, master)?;
        recorder.describe(self.description.clone());
        let dirs = self.output_dir.as_ref().filter(|_| !client.keeps_submits());
        let dir_of_row = dirs.map(|dir| |row| local_path(&ensemble.fill(dir, row)));
        let mut rows = TaskRows::default();
        let submitted = submit_rows(
            client,
            recorder,
            (&ensemble, options),
            dir_of_row,
            &mut rows,
        )
        .await;
        print_warnings(ensemble.take_warnings());
        let ranges = rows.ranges();
        let Some((_, last)) = ranges.last() else {
            // A master that does not answer may have tasks all the same.
            if !is_again
                && submitted
                    .as_ref()
                    .err()
                    .is_none_or(|it| it.exit_code() != ExitCode::Unreachable)
            {
                LastSubmit::forget_key(client, name)?;
            }
            return Ok((ranges, submitted?));
        };
        let last = client.identify(*last);
        if !has_note
            && let Err(error) = remember_arguments(
                (name, (arguments, self.context.clone())),
                (&ensemble, &rows),
                last,
                &self.again,
            )
        {
            tracing::warn!(%error, "muster retry will not be able to submit these tasks again");
        }
        if is_again {
            print(&pair_with_new(&self.again, &rows))?;
        } else {
            LastSubmit::write(client, (name, master), &ranges)?;
            print_submitted(self.args, &ranges)?;
        }
        if let Some(command) = self.args.on_done.as_ref().filter(|_| !is_again) {
            submit_last(client, command, &ranges).await?;
        }
        Ok((ranges, submitted?))
    }

    /// Gives the tasks their submit and their output directory, if the master keeps these. Returns
    /// also whether it keeps the arguments.
    fn begin(
        &self,
        client: &Client,
        ensemble: &mut Ensemble,
        arguments: &[String],
    ) -> Result<(SubmitOptions, bool), CommandError> {
        if !client.keeps_submits() {
            return Ok((SubmitOptions::default(), false));
        }
        let signer = Signer::open()?;
        if let Some(dir) = &self.output_dir {
            let base = env::current_dir().map_err(|source| FileError::new(".", source))?;
            ensemble.keep_output_dir(dir, base, signer.clone());
        }
        if ensemble.submit_key().is_some() {
            return Ok((SubmitOptions::default(), true));
        }
        let key = random_key().map_err(SystemError)?;
        ensemble.join_submit(key);
        if self.again.is_empty() {
            LastSubmit::write_key(client, &self.name, key)?;
        }
        let begins = RememberedSubmit::note(&signer, (arguments, &self.context), self.table);
        let has_note = begins.is_some();
        Ok((
            SubmitOptions {
                begins,
                ..SubmitOptions::default()
            },
            has_note,
        ))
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
    QueueSize::of(count, count.saturating_mul(task.weight() as u64))
}

/// Submits an ensemble, and adds its tasks to `rows` and to the records of this computer as the
/// master accepts them. Returns the number of rows whose inputs cannot be read.
async fn submit_rows(
    client: &Client,
    mut recorder: SubmitRecorder,
    ensemble: (&Arc<Ensemble>, SubmitOptions),
    dir_of_row: Option<impl Fn(u64) -> PathBuf>,
    rows: &mut TaskRows,
) -> Result<usize, CommandError> {
    if dir_of_row.is_some() {
        recorder.hold_results();
    }
    let (sender, mut fed) = mpsc::channel::<SubmittedPart>(SUBMITTED_PARTS_MAX);
    // An interrupt does not set it, but ends the command at once.
    let stop = watch::Sender::new(false);
    let (mut unreadable, mut recorded) = (0, Ok(()));
    let record = async {
        while let Some(part) = fed.recv().await {
            unreadable += part.unreadable.len();
            report_unreadable(&part);
            let ranges = part.ranges.clone();
            rows.add(part);
            let dir = |task| Some(dir_of_row.as_ref()?(rows.row(task)?));
            if let Err(error) = ranges
                .into_iter()
                .try_for_each(|range| recorder.add(client, range, dir))
            {
                recorded = Err(error);
                stop.send_replace(true);
            }
        }
    };
    let (submitted, ()) = tokio::join!(
        submit_ensemble(client, ensemble, stop.subscribe(), sender),
        record
    );
    submitted?;
    recorded?;
    Ok(unreadable)
}

/// Prints the numbers of submitted tasks.
fn print_submitted(args: &SubmitArgs, ranges: &[TaskRange]) -> Result<(), CommandError> {
    let tasks = format_ranges(ranges);
    let line = match args.receive.json {
        true => json!({"schema": "muster.submit/1", "tasks": tasks}).to_string(),
        false => tasks,
    };
    writeln!(io::stdout(), "{line}").map_err(stdout_error)?;
    Ok(())
}

/// Says which tasks are not submitted, because an input cannot be read.
fn report_unreadable(part: &SubmittedPart) {
    for (row, error) in &part.unreadable {
        let error = escape_control(error);
        eprintln!(" task {} is not submitted: {error}", row + 1);
    }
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
    eprintln!(" {} runs when they have ended", format_ranges(&submitted));
    Ok(())
}

/// Inputs and outputs of one submit that are recorded, so that `wait` can name unsent files.
const RECORDED_FILES_MAX: usize = 4_000;

/// The command of `--on-done` is too long.
#[derive(Debug, thiserror::Error)]
#[error("the command of --on-done is too long")]
struct LongCommand;

impl Diagnostic for LongCommand {
    fn code(&self) -> &'static str {
        "MU0503"
    }
}
