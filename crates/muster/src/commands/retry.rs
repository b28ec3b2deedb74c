//! `muster retry`: resubmits tasks under new numbers, so the original tasks keep their outcomes.
//!
//! For example, if task 3 has failed, it may be retried as task 11. Tasks that failed only because
//! they waited for task 3 (its dependents) are resubmitted too. Where possible, tasks are rebuilt
//! from the `submit` or `run` command that created them, which a `RememberedSubmit` records.

mod dependencies;
mod recorded_commands;
mod selection;
mod whole_run;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;

use clap::Args;
use muster_plan::ensemble::MapSpec;
use muster_plan::task_options::values::{parse_memory, parse_time};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::logs::task_record::TaskState;
use muster_proto::task_set::{TaskSet, tasks_of};
use muster_proto::wire::{KnownState, OptionChanges, QueueSize};
use muster_proto::{Span, TaskId, os_text};
use muster_report::escape::escape_control;
use muster_session::receive::overlaps::report_overlaps;
use muster_session::run::UnfinishedRun;
use muster_session::run::retry::{EndedTask, NewNumbers, Records, Retry};
use muster_session::studies::fetch_submits;
use muster_session::{Client, to_ranges};
use muster_study::records::last_submit::LastSubmit;
use muster_study::records::recorded_tasks::RecordedTasks;
use muster_study::records::remembered_submits::RememberedSubmit;
use muster_study::records::run_record::{RunStart, describe_command};
use muster_study::records::submitted_tasks::SubmittedTasks;

use crate::args::values::parse_cores;
use crate::args::{
    MasterAddressArgs, RECONNECT_TIMEOUT, ReceiveArgs, Replay, RunName, SubmitArgs, TaskSelector,
    describe_tasks, existing_tasks, format_ranges, read_study,
};
use crate::error::SystemError;
use crate::output::{PrintStyle, RunPrinter, StreamFormat, print, print_note, shell_quote};
use crate::receive::{People, WaitSelection, Waiter, worse};
use crate::runtime::runtime;
use crate::task_list::TaskFilter;

use dependencies::Dependencies;
use recorded_commands::RecordedCommands;
use selection::{Chosen, RetrySelection};

/// Resubmit tasks, for example failed tasks, and print their new numbers
///
/// The tasks keep their environment variables and dependencies. Tasks that failed because they
/// depend on a retried task are also resubmitted.
///
/// On the computer that submitted the tasks, Muster reads the input files again, so your
/// corrections take effect. On other computers it uses the master's copies, which are kept for a
/// week.
///
/// Each piece of work runs once, with the command that you submitted last. Unless you select tasks by
/// number, Muster retries only your own tasks, and skips a task if later commands write its output
/// files, or may be its correction.
#[derive(Args, Debug)]
pub struct RetryArgs {
    /// Tasks to retry: `.` (the failed and cancelled tasks of this directory), `failed` or
    /// `cancelled` (of the whole project), or a selection such as `17`, `1-10`, `here` or `@fold`
    #[arg(default_value = "failed", value_name = "TASKS")]
    tasks: Vec<String>,
    /// Rerun the unfinished and failed tasks of an earlier run, which may be local. Give a number
    /// from `muster runs`, or `last`. Waits for the tasks if the original command waited. A `muster
    /// run` is repeated with your current environment variables
    #[arg(long, value_name = "RUN", value_parser = RunName::parse, conflicts_with_all = ["tasks", "continues"])]
    run: Option<RunName>,
    #[command(flatten)]
    master: MasterAddressArgs,
    /// Start from the last checkpoint instead of the beginning
    #[arg(long = "continue")]
    continues: bool,
    /// CPU cores per task
    #[arg(long, value_parser = parse_cores, help_heading = OVERRIDES_HEADING)]
    cores: Option<u32>,
    /// Memory per task
    #[arg(long, value_name = "SIZE", value_parser = parse_memory, help_heading = OVERRIDES_HEADING)]
    memory: Option<u64>,
    /// Disk space per task, not counting its inputs
    #[arg(long, value_name = "SIZE", value_parser = parse_memory, help_heading = OVERRIDES_HEADING)]
    disk: Option<u64>,
    /// Run time limit
    #[arg(long, value_name = "TIME", value_parser = parse_time, help_heading = OVERRIDES_HEADING)]
    time_limit: Option<Span>,
    /// Priority of the tasks; higher numbers run first
    #[arg(long, allow_negative_numbers = true, help_heading = OVERRIDES_HEADING)]
    priority: Option<i32>,
    /// Number of times to retry a failed task
    #[arg(long, help_heading = OVERRIDES_HEADING)]
    retries: Option<u16>,
}

const OVERRIDES_HEADING: &str = "Options that override the tasks' settings";

/// The entry point that reruns a recorded `muster run`.
type RunCommand<Run> = fn(Run, Replay) -> Result<ExitCode, CommandError>;
type SubmitCommand = fn(&SubmitArgs) -> Result<ExitCode, CommandError>;

/// Submits the selected tasks again.
///
/// Commands do not import each other, so the caller passes in the entry points of `muster run` and
/// `muster submit`. `Run` is the argument type of `muster run`.
pub fn retry<Run: Args + Into<SubmitArgs>>(
    args: &RetryArgs,
    run: RunCommand<Run>,
    submit: SubmitCommand,
) -> Result<ExitCode, CommandError> {
    if let Some(name) = args.run {
        return whole_run::finish(args, name, run, submit);
    }
    let Retried { mut exit, unsubmitted } = retry_tasks::<Run>(args, &args.master, None)?;
    for run in unsubmitted {
        exit = worse(exit, whole_run::submit_rest::<Run>(args, run, submit)?);
    }
    Ok(exit)
}

struct Retried {
    exit: ExitCode,
    /// The runs with selected rows that have no task at the master.
    unsubmitted: Vec<UnfinishedRun>,
}

/// Retries `tasks` at `master`, or else the tasks that the command line selects.
///
/// If a task succeeded but its outputs could not be written to disk, they are only downloaded
/// again. The other tasks are rebuilt from the commands that submitted them and resubmitted, and
/// their new numbers are printed.
fn retry_tasks<Run: Args + Into<SubmitArgs>>(
    args: &RetryArgs,
    master: &MasterAddressArgs,
    tasks: Option<TaskSet>,
) -> Result<Retried, CommandError> {
    discard_stdin()?;
    let master_name = master.name()?;
    let text = args.tasks.join(",");
    let filter = match &tasks {
        Some(tasks) => TaskFilter::of(tasks.ranges().collect()),
        None => TaskFilter::parse(&text, master)?,
    };
    let runtime = runtime()?;
    let client = runtime.block_on(master.connect(RECONNECT_TIMEOUT))?;
    let numbering = runtime.block_on(client.numbering())?;
    let mut selection = RetrySelection::new(Chosen::State);
    let mut scope = TaskSet::from_iter([(TaskId(1), numbering.last_used)]);
    let mut unsubmitted = Vec::new();
    let mut download_scope = None;
    match (tasks, TaskSelector::parse(&text)) {
        (Some(tasks), _) => (scope, selection.chosen) = (tasks, Chosen::Numbers),
        (None, Ok(TaskSelector::Study)) => {
            let study = runtime.block_on(read_study(&client, &master_name))?;
            download_scope = Some(study.states().pending);
            (scope, unsubmitted) = selection.add_study(&study)?;
        }
        (None, Ok(selector)) => {
            scope = existing_tasks(&text, &master_name, &numbering)?;
            let is_by_number = matches!(selector, TaskSelector::Ranges(_));
            selection.chosen = if is_by_number { Chosen::Numbers } else { Chosen::Group };
        }
        (None, Err(_)) if filter.is_by_state() => {}
        (None, Err(_)) => selection.chosen = Chosen::Group,
    }
    // The master counts these tasks as done, so filtering by the state `failed` would miss them.
    let download_scope = match download_scope {
        Some(pending) => pending,
        None if filter.state() == Some(TaskState::Failed) => scope.clone(),
        None => runtime.block_on(filter.ranges(&client))?.into_iter().collect(),
    };
    let (download_only, download_exit) =
        runtime.block_on(download_pending_results(&client, &download_scope))?;
    let mut records = RecordedTasks::open(numbering.master)?;
    let (converted, mut already_retried) = muster_migrate::named_files::submits(
        &muster_study::dirs::state()?,
        &master_name,
        &numbering,
    );
    let mut submits: Vec<RememberedSubmit> =
        converted.into_iter().flat_map(serde_json::from_value).collect();
    if selection.chosen == Chosen::State {
        already_retried.extend(records.submitted.retried(&client.known_numbering()));
        scope = scope.difference(&TaskSet::of(already_retried));
    }
    let scope = scope.difference(&download_only);
    runtime.block_on(selection.add_tasks(&client, &scope, &filter, &mut records))?;
    let dependencies =
        runtime.block_on(Dependencies::resolve(&client, &mut selection, &mut records))?;
    let selected = selection.to_set();
    if selected.is_empty() && download_only.is_empty() && unsubmitted.is_empty() {
        eprintln!(" no tasks to retry");
    }
    runtime.block_on(client.check_room(QueueSize::of(selected.len(), 0)))?;
    submits.extend(runtime.block_on(fetch_submits(&client, &selected))?);
    submits.extend(RememberedSubmit::of_runs(&client.known_numbering(), &mut records, &selected)?);
    if args.run.is_none() {
        print_commands(&submits, &selected);
        let is_unselected = |task| !selected.contains(task);
        runtime.block_on(report_overlaps(&client, download_exit, is_unselected, print_note));
    }
    let recorded_commands = RecordedCommands::new::<Run>(master, &master_name);
    let retry = Retry {
        runtime: &runtime,
        client: &client,
        master_name: &master_name,
        records: RefCell::new(records),
        submits,
        changes: args.changes(),
        tasks_to_change: args.tasks_with_overrides(&selection, &dependencies.added),
        replaced_predecessors: dependencies.replaced_predecessors,
        with_replaced_predecessor: dependencies.with_replaced_predecessor,
        links: RefCell::new(dependencies.links),
        abandoned: dependencies.abandoned,
        start: RunStart::now(None),
        command: &recorded_commands,
    };
    let RetrySelection { mut tasks, is_incomplete, standings, .. } = selection;
    drop(standings);
    let retried = retry.run(&tasks)?;
    // Dependents were added automatically, so do not report those that were not retried.
    tasks.retain(|task, _| !dependencies.added.contains(*task) || retried.contains_key(task));
    let is_complete = report_retries(&retry, tasks, &retried)? && !is_incomplete;
    runtime.block_on(client.close());
    Ok(Retried { exit: if is_complete { download_exit } else { ExitCode::Failed }, unsubmitted })
}

/// Redirects standard input to `/dev/null`. Otherwise, replaying a submit that read its arguments
/// from a pipe would consume this command's input.
fn discard_stdin() -> Result<(), SystemError> {
    let dev_null = File::open("/dev/null").map_err(SystemError)?;
    rustix::stdio::dup2_stdin(dev_null).map_err(|error| SystemError(error.into()))
}

/// Downloads the outputs that an earlier command failed to write to disk, although the tasks had
/// succeeded. Such tasks need no retry. Returns these tasks and the exit code of the download.
async fn download_pending_results(
    client: &Client,
    scope: &TaskSet,
) -> Result<(TaskSet, ExitCode), CommandError> {
    let submitted_tasks = SubmittedTasks::read(client.master_id())?;
    let undownloaded = submitted_tasks.unplaced(&client.known_numbering(), scope);
    let states = client
        .task_states(&undownloaded.iter().flat_map(|(tasks, _)| tasks.ranges()).collect())
        .await?;
    let undelivered =
        states.iter().filter(|entry| entry.is_undelivered && entry.state == KnownState::Done);
    let tasks = Vec::from_iter(undelivered.map(|entry| entry.range));
    if tasks.is_empty() {
        return Ok((TaskSet::default(), ExitCode::Success));
    }
    eprintln!(" {}: downloading the results that the master has kept", describe_tasks(&tasks));
    let args = ReceiveArgs { output_dir: None, timeout: None, json: false };
    let mut waiter = Waiter::begin(client, &args, Some(People::Caller)).await?;
    // Hide what the tasks printed, because the user has already seen it, and standard output is
    // reserved for the new task numbers.
    waiter.printer = RunPrinter::new(PrintStyle::Wait, StreamFormat::Hidden, client.durability());
    let exit = waiter.receive(async { Ok(WaitSelection::submitted(tasks.clone())) }).await?;
    Ok((tasks.into_iter().collect(), exit))
}

/// Prints the command and the directory from which each of the `tasks` was submitted.
fn print_commands(submits: &[RememberedSubmit], tasks: &TaskSet) {
    let mut by_submit = BTreeMap::<usize, Vec<TaskId>>::new();
    for task in tasks.ranges().flat_map(tasks_of) {
        if let Some(index) = submits.iter().rposition(|submit| submit.row(task).is_some()) {
            by_submit.entry(index).or_default().push(task);
        }
    }
    for (index, tasks) in by_submit {
        let submit = &submits[index];
        let map = submit.map.as_deref().map(MapSpec::read);
        let (command, arguments) = match &map {
            Some(map) => ("map", &map.command),
            None if submit.is_run => ("run", &submit.arguments),
            None => ("submit", &submit.arguments),
        };
        print_command(
            &describe_tasks(&to_ranges(tasks)),
            &submit.directory,
            &[&[command.to_owned()], &arguments[..]].concat(),
        );
    }
}

/// Prints a line such as `run 3, in /data/study: muster run gzip ::: a b`.
fn print_command(subject: &str, directory: &str, args: &[String]) {
    let mut arguments = describe_command(args);
    if let Some((end, _)) = arguments.char_indices().nth(ARGUMENT_CHARS_MAX) {
        arguments.replace_range(end.., "...");
    }
    eprintln!(
        " {}",
        escape_control(&os_text::display(&format!("{subject}, in {directory}: {arguments}")))
    );
}

/// Maximum length of a printed command line. A glob can expand to thousands of arguments.
const ARGUMENT_CHARS_MAX: usize = 300;

impl RetryArgs {
    fn changes(&self) -> OptionChanges {
        OptionChanges {
            cores_milli: self.cores,
            memory_bytes: self.memory,
            disk_bytes: self.disk,
            time_limit: self.time_limit,
            retries: self.retries,
            priority: self.priority,
            continues: self.continues,
        }
    }

    /// Returns the tasks to which overrides such as `--memory` apply. With `--continue`, also
    /// reports the tasks that have no checkpoint.
    ///
    /// Tasks that failed only because of a predecessor keep their options unless the user names
    /// them.
    fn tasks_with_overrides(&self, selection: &RetrySelection, added: &TaskSet) -> TaskSet {
        let gets_overrides = |record: &&EndedTask| {
            self.changes() != OptionChanges::default()
                && !added.contains(record.task)
                && (selection.chosen == Chosen::Numbers || record.prevented_by.is_none())
        };
        let changed = selection.tasks.values().map(Box::as_ref).filter(gets_overrides);
        let without_checkpoint = changed.clone().filter(|record| {
            self.continues && !record.has_checkpoints && record.retried_as.is_none()
        });
        let without_checkpoint = to_ranges(without_checkpoint.map(|record| record.task));
        if !without_checkpoint.is_empty() {
            eprintln!(
                " {}: the master has no checkpoint to continue from",
                describe_tasks(&without_checkpoint)
            );
        }
        changed.map(|record| (record.task, record.task)).collect()
    }
}

/// Prints the new task numbers, and how to resubmit tasks that the master no longer has. Returns
/// whether every task was retried.
fn report_retries(
    retry: &Retry<'_>,
    mut tasks: Records,
    retried: &NewNumbers,
) -> Result<bool, CommandError> {
    let mut old_ids = BTreeSet::new();
    let mut new_ids = BTreeSet::new();
    let mut already_retried = Vec::new();
    for (task, retry_id) in retried {
        let record = tasks.remove(task);
        if record.and_then(|record| record.retried_as) == Some(*retry_id) {
            already_retried.push((*task, *retry_id));
            continue;
        }
        // If task 1 was retried as 5, and 5 as 9, report only that 1 is retried as 9. Such a chain
        // arises when a new task fails because its predecessor has not been resubmitted yet.
        if !new_ids.remove(task) {
            old_ids.insert(*task);
        }
        new_ids.insert(*retry_id);
    }
    if !already_retried.is_empty() {
        let (original_ids, retry_ids): (Vec<_>, BTreeSet<_>) = already_retried.into_iter().unzip();
        eprintln!(
            " {}: already retried as {}",
            describe_tasks(&to_ranges(original_ids)),
            describe_tasks(&to_ranges(retry_ids))
        );
    }
    // The remaining `tasks` were not retried. A partial record lacks even the task's command.
    let partial = tasks.values().filter(|record| record.is_partial);
    let partial = to_ranges(partial.map(|record| record.task));
    if !partial.is_empty() {
        eprintln!(
            " {}: not retried, because the master has kept neither command nor files; use \
                 `muster submit`",
            describe_tasks(&partial)
        );
    }
    for (task, record) in tasks.iter().filter(|(_, record)| !record.is_partial) {
        let command = escape_control(&shell_quote(&record.to_record().shown_command()));
        let inputs = match &record.inputs[..] {
            [] => String::new(),
            inputs => format!("; its input files were {}", escape_control(&inputs.join(", "))),
        };
        eprintln!(" the master no longer keeps {task}: submit it again, as {command}{inputs}");
    }
    if !new_ids.is_empty() {
        let old_ids = to_ranges(old_ids);
        let new_ids = to_ranges(new_ids);
        LastSubmit { ranges: new_ids.clone(), ..LastSubmit::of(&retry.start, retry.master_name) }
            .write(&retry.client.known_numbering())?;
        eprintln!(" retrying {} as {}", describe_tasks(&old_ids), describe_tasks(&new_ids));
        print(&format!("{}\n", format_ranges(&new_ids)))?;
    }
    Ok(tasks.is_empty())
}
