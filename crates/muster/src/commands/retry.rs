//! `muster retry`: brings steps up to date without their command lines.
//!
//! `selection` finds the steps and rows that the user means, and `steps` resumes them. Tasks without a
//! record are retried from the master's copies. Every retry gets a new task number.

mod selection;
mod steps;

use clap::Args;
use muster_host::runtime::Runtime;
use muster_plan::task_options::values::{parse_memory, parse_time};
use muster_proto::Span;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::{KnownState, OptionChanges};
use muster_report::escape::escape_control;
use muster_session::Client;
use muster_session::receive::overlaps::report_overlaps;
use muster_session::run::retry::{NewNumbers, find_failed_dependents, retry_at_master};
use muster_session::run::{describe_stored_again, store_again};
use muster_session::studies::load_standings;
use muster_study::records::last_submit::LastSubmit;
use muster_study::records::run_record::RunStart;
use muster_study::records::submitted_tasks::{SubmittedTasks, sync_runs};
use muster_study::study::{History, Standings};

use crate::args::values::parse_cores;
use crate::args::{
    MasterAddressArgs, ParseRecorded, RECONNECT_TIMEOUT, ReceiveArgs, RunName, has_steps,
};
use crate::output::{PrintStyle, RunPrinter, StreamFormat, print, print_note, shell_quote};
use crate::receive::{People, WaitSelection, Waiter, worse};
use crate::runtime::runtime;

use selection::Selection;

/// Run again what has failed or is outdated, and print the new task numbers
///
/// Muster repeats the recorded commands with their recorded variables. It reads their tables and input
/// files again, so your corrections take effect, and also runs the later steps that wait for a
/// repeated task.
///
/// Tasks that were submitted through a library or from another computer are repeated from the master's
/// copies, which are kept for a week.
#[derive(Args, Debug)]
pub struct RetryArgs {
    /// Tasks to retry: `.` (this directory's named steps, and its steps with unsuccessful rows),
    /// `failed` or `cancelled` (of the whole project), or a selection such as `17`, `1-10`, `here` or
    /// `@fold`
    #[arg(default_value = "failed", value_name = "TASKS")]
    tasks: Vec<String>,
    /// Rerun the unfinished and failed tasks of an earlier run, which may be local. Give a number
    /// from `muster runs`, or `last`. Waits for the tasks if the original command waited
    #[arg(long, value_name = "RUN", value_parser = RunName::parse, conflicts_with = "tasks")]
    run: Option<RunName>,
    #[command(flatten)]
    master: MasterAddressArgs,
    /// Start from the last checkpoint even if the program has failed, or its inputs have changed
    #[arg(long = "continue")]
    continues: bool,
    /// Accept successful tasks as they are, even if their inputs have changed
    #[arg(long)]
    keep_outdated: bool,
    /// List the rows that would run, and why
    #[arg(long)]
    dry_run: bool,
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

/// The state of one `muster retry`.
struct Retry<'a> {
    args: &'a RetryArgs,
    runtime: &'a Runtime,
    /// The connection and the master's name, unless only local runs are retried.
    master: Option<(&'a Client, &'a str)>,
    /// Whether a dry run does without its project.
    is_offline: bool,
    parse_run: ParseRecorded,
    /// The earlier task of each new task that has one.
    retried: NewNumbers,
    new_tasks: TaskSet,
    /// The unsuccessful tasks with a record that only the master can repeat.
    left_to_master: TaskSet,
    /// Whether the user has been told what runs, or why nothing does.
    has_reported: bool,
    exit: ExitCode,
}

/// Submits the selected work again. Commands do not import each other, so the caller passes in the
/// parser of `muster run`.
pub fn retry(args: &RetryArgs, parse_run: ParseRecorded) -> Result<ExitCode, CommandError> {
    let runtime = runtime()?;
    let master = selection::master_for(args)?;
    let connect = |master: MasterAddressArgs| -> Result<_, CommandError> {
        let name = master.name()?;
        Ok((runtime.block_on(master.connect(RECONNECT_TIMEOUT))?, name))
    };
    let (connection, is_offline) = match master.map(connect).transpose() {
        Err(_) if args.dry_run && args.is_of_directory() && has_steps(&[])? => {
            eprintln!(
                " the project does not answer, so only named steps and downloaded results are known"
            );
            (None, true)
        }
        connection => (connection?, false),
    };
    let (client, name) = connection.unzip();
    let mut retry = Retry {
        args,
        runtime: &runtime,
        master: client.as_ref().zip(name.as_deref()),
        is_offline,
        parse_run,
        retried: NewNumbers::new(),
        new_tasks: TaskSet::default(),
        left_to_master: TaskSet::default(),
        has_reported: false,
        exit: ExitCode::Success,
    };
    let result = retry.run();
    // Print the tasks that the master has accepted, even after an error.
    let exit = retry.report_new_tasks().and(result).map(|()| retry.exit);
    if let Some(client) = client {
        runtime.block_on(client.close());
    }
    exit
}

impl Retry<'_> {
    fn run(&mut self) -> Result<(), CommandError> {
        let Selection { directories, external } = self.select()?;
        if !external.is_empty() {
            self.has_reported = true;
            print_task_note(
                &external,
                "submitted through a library or from another computer, so Muster cannot tell whether a \
                 later run has succeeded; `wait` downloads the new outputs to its current directory, \
                 and does not overwrite files",
            );
            self.runtime.block_on(self.retry_copies(&external))?;
        }
        for (directory, rows) in directories {
            self.retry_steps(&directory, &rows)?;
        }
        if self.master.is_some() {
            let tasks = std::mem::take(&mut self.left_to_master);
            self.runtime.block_on(self.retry_copies(&tasks))?;
        }
        if !self.has_reported {
            eprintln!(" no tasks to retry");
        }
        Ok(())
    }

    /// Retries `tasks` from the master's copies, and the tasks that failed because of any retried task.
    async fn retry_copies(&mut self, tasks: &TaskSet) -> Result<(), CommandError> {
        let (client, name) = self.master.expect("the tasks are at a master");
        if self.args.dry_run {
            print_task_note(tasks, "would be repeated from the master's copies");
            return Ok(());
        }
        let mut affected = TaskSet::of(self.retried.keys().copied());
        affected.extend(tasks.ranges());
        let mut all = find_failed_dependents(client, &affected).await?;
        if all.is_empty() && tasks.is_empty() {
            return Ok(());
        }
        let mut standings = Standings::default();
        load_standings(&mut standings, client, &all, History::Whole).await?;
        all = all.difference(&standings.obsolete()).difference(&self.new_tasks);
        // The rows of the steps that were planned again have had their decision.
        if tasks.is_empty() {
            all =
                SubmittedTasks::read(client.master_id())?.external(&client.known_numbering(), &all);
        }
        all.extend(tasks.ranges());
        let last_used = client.known_numbering().last_used;
        let mut retried = retry_at_master(client, name, &all, tasks, self.args.changes()).await?;
        let dropped = tasks.difference(&TaskSet::of(retried.keys().copied()));
        for (task, earlier) in retried.extract_if(.., |_, new| *new <= last_used) {
            eprintln!(" task {}: already retried as task {}", task.0, earlier.0);
        }
        let new_tasks = TaskSet::of(retried.values().copied());
        print_task_note(&new_tasks, "using the input files that the master has kept");
        self.new_tasks.extend(new_tasks.ranges());
        self.retried.append(&mut retried);
        let mut unknown = dropped.clone();
        let report = |record: TaskRecord| {
            if !record.is_partial {
                unknown.remove(record.task);
                let command = escape_control(&shell_quote(&record.shown_command()));
                let inputs = match &record.inputs[..] {
                    [] => String::new(),
                    inputs => {
                        format!("; its input files were {}", escape_control(&inputs.join(", ")))
                    }
                };
                eprintln!(
                    " the master no longer keeps {}: submit it again, as {command}{inputs}",
                    record.task
                );
            }
        };
        client.visit_tasks(&dropped, report).await?;
        print_task_note(
            &unknown,
            "not retried, because the master has kept neither command nor files",
        );
        if !dropped.is_empty() {
            self.exit = ExitCode::Failed;
        }
        Ok(())
    }

    /// Saves the outputs among `scope` that an earlier command could not write, here or at a site.
    /// Returns their tasks, which need not run again.
    async fn save_kept_results(
        &mut self,
        index: &SubmittedTasks,
        scope: &TaskSet,
    ) -> Result<TaskSet, CommandError> {
        let (client, _) = self.master.expect("the tasks are at a master");
        let unplaced = index.unplaced(&client.known_numbering(), scope);
        let unplaced = TaskSet::from_iter(unplaced.iter().flat_map(|(tasks, _)| tasks.ranges()));
        if unplaced.is_empty() || self.args.dry_run {
            return Ok(TaskSet::default());
        }
        let stored = store_again(client, &unplaced).await?;
        describe_stored_again(&stored).inspect(|note| eprintln!(" {note}"));
        let mut states = client.task_states(&unplaced).await?;
        states.retain(|entry| entry.is_undelivered && entry.state == KnownState::Done);
        let mut tasks = TaskSet::from_iter(states.iter().map(|entry| entry.range));
        if !tasks.is_empty() {
            print_task_note(&tasks, "downloading the results that the master has kept");
            let args = ReceiveArgs { output_dir: None, timeout: None, json: false };
            let mut waiter = Waiter::begin(client, &args, Some(People::Caller)).await?;
            // The user has seen what the tasks printed, and standard output is for the new numbers.
            waiter.printer =
                RunPrinter::new(PrintStyle::Wait, StreamFormat::Hidden, client.durability());
            let selection = WaitSelection::submitted(tasks.ranges().collect());
            self.exit = worse(self.exit, waiter.receive(async { Ok(selection) }).await?);
        }
        tasks.extend(stored.keys().map(|task| (*task, *task)));
        self.has_reported |= !tasks.is_empty();
        self.new_tasks.extend(stored.values().map(|task| (*task, *task)));
        self.retried.extend(stored);
        Ok(tasks)
    }

    fn report_new_tasks(&self) -> Result<(), CommandError> {
        let Some((client, name)) = self.master.filter(|_| !self.args.dry_run) else {
            return Ok(());
        };
        let is_left = |task| !self.retried.contains_key(&task);
        self.runtime.block_on(report_overlaps(client, self.exit, is_left, print_note));
        if self.new_tasks.is_empty() {
            return Ok(());
        }
        let ranges = self.new_tasks.ranges().collect();
        LastSubmit { ranges, ..LastSubmit::of(&RunStart::now(), name) }
            .write(&client.known_numbering())?;
        let runs = SubmittedTasks::read(client.master_id())?
            .runs_of(&client.known_numbering(), &self.new_tasks);
        sync_runs(client.master_id(), &Vec::from_iter(runs))?;
        if !self.retried.is_empty() {
            let old = TaskSet::of(self.retried.keys().copied());
            let new = TaskSet::of(self.retried.values().copied());
            eprintln!(" retrying {} as {}", old.describe(), new.describe());
        }
        print(&format!("{}\n", self.new_tasks.to_selector())).map(drop)
    }
}

impl RetryArgs {
    /// Returns whether only `.` or names of steps are selected.
    fn is_of_directory(&self) -> bool {
        self.tasks.iter().all(|text| text.starts_with(['.', '@']))
    }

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
}

fn print_task_note(tasks: &TaskSet, message: &str) {
    if !tasks.is_empty() {
        eprintln!(" {}: {message}", tasks.describe());
    }
}
