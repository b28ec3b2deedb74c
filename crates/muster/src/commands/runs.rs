//! `muster runs`: lists this computer's records of `muster run` and `muster submit` commands, or
//! shows one run's tasks.

use std::collections::BTreeMap;
use std::path::Path;

use clap::Args;
use muster_frontend::records::dirs;
use muster_frontend::records::recorded_tasks::RecordedRun;
use muster_frontend::records::run_record::{TaskEntry, run_numbers, with_shell};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::os_text;
use muster_report::escape::escape_control;
use muster_report::text_table::Align::{Left, Right};
use muster_report::text_table::TextTable;
use serde_json::{Value, json};

use crate::args::RunName;
use crate::output::{local_time, print, shell_quote};

/// List the runs started on this computer with `muster run` or `muster submit`, or show one run's
/// tasks
#[derive(Args, Debug)]
pub struct RunsArgs {
    /// Run to show: its number in the list, or `last` for the most recent run
    #[arg(value_name = "RUN", value_parser = RunName::parse)]
    run: Option<RunName>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// A recorded run with its task totals.
struct RunSummary<'a> {
    run: &'a RecordedRun,
    /// The latest outcome of each task, by task number.
    outcomes: BTreeMap<u64, &'a TaskEntry>,
    ok: u64,
    failed: u64,
}

pub fn runs(args: &RunsArgs) -> Result<ExitCode, CommandError> {
    let state = dirs::state()?;
    match args.run {
        None => list(&state, args),
        Some(name) => show(&RunSummary::of(&name.read(&state)?), args),
    }
}

fn list(state: &Path, args: &RunsArgs) -> Result<ExitCode, CommandError> {
    let mut runs = Vec::new();
    let mut table = TextTable::new([Right, Left, Left, Right, Right, Right, Left, Left]);
    table.row([&"run", &"started", &"state", &"tasks", &"ok", &"failed", &"directory", &"command"]);
    for number in run_numbers(state) {
        let Some(run) = RecordedRun::read(state, number)? else {
            continue;
        };
        let (start, run) = (&run.start, RunSummary::of(&run));
        let mut command = printable(&run.command_line());
        if let Some((end, _)) = command.char_indices().nth(COMMAND_CHARS_MAX) {
            command.replace_range(end.., " ...");
        }
        let (started, directory) = (local_time(start.started_ms), printable(&start.directory));
        table.row([
            &number,
            &started,
            &run.state(),
            &start.tasks,
            &run.ok,
            &run.failed,
            &directory,
            &command,
        ]);
        runs.extend(args.json.then(|| run.to_json()));
    }
    if args.json {
        return print(&format!("{}\n", json!({ "schema": "muster.runs/1", "runs": runs })));
    }
    print(&table.to_string())
}

fn show(summary: &RunSummary<'_>, args: &RunsArgs) -> Result<ExitCode, CommandError> {
    let (run, start) = (summary.run, &summary.run.start);
    if args.json {
        let mut shown = summary.to_json();
        shown["schema"] = json!("muster.runs/1");
        shown["ended"] = summary.outcomes.values().map(|task| task_json(run, task)).collect();
        return print(&format!("{shown}\n"));
    }
    let prefers_bash = start.description.iter().any(|submit| submit.prefers_bash);
    let planned = run.planned.values().map(|task| (task.number, (&task.command, None)));
    let ended =
        summary.outcomes.iter().map(|(number, task)| (*number, (&task.command, Some(*task))));
    let mut table = TextTable::new([Right, Left, Right, Right, Left]);
    table.row([&"task", &"outcome", &"seconds", &"MB", &"command"]);
    for (number, (command, entry)) in BTreeMap::from_iter(planned.chain(ended)) {
        let outcome = entry.map_or("not delivered", |task| task.failure.as_deref().unwrap_or("ok"));
        let seconds =
            entry.map(|task| format!("{:.1}", task.wall_ms as f64 / 1e3)).unwrap_or_default();
        let memory =
            entry.map(|task| format!("{:.0}", task.memory_bytes as f64 / 1e6)).unwrap_or_default();
        table.row([
            &number,
            &escape_control(outcome),
            &seconds,
            &memory,
            &printable(&with_shell(command, entry.map_or(prefers_bash, |entry| entry.is_in_bash))),
        ]);
    }
    print(&format!(
        "run {}, started {}, {}: {} ok and {} failed of {}\n\ncd {}\n{}\n\n{table}",
        run.number,
        local_time(start.started_ms),
        summary.state(),
        summary.ok,
        summary.failed,
        start.tasks,
        shell_quote(std::slice::from_ref(&start.directory)),
        summary.command_line(),
    ))
}

fn task_json(run: &RecordedRun, task: &TaskEntry) -> Value {
    let files = task.delivered.iter().map(|(path, _)| os_text::display(path));
    json!({
        "task": task.number,
        "task_at_master": (!run.is_embedded()).then_some(task.task),
        "command": with_shell(&task.command, task.is_in_bash),
        "failure": task.failure,
        "worker": task.worker,
        "wall_ms": task.wall_ms,
        "cpu_ms": task.cpu_ms,
        "memory_bytes": task.memory_bytes,
        "files": Vec::from_iter(files),
    })
}

fn printable(text: &str) -> String {
    escape_control(&os_text::display(text))
}

impl RunSummary<'_> {
    fn of(run: &RecordedRun) -> RunSummary<'_> {
        let outcomes = BTreeMap::from_iter(run.ended.values().map(|task| (task.number, task)));
        let count = |predicate: fn(&TaskEntry) -> bool| {
            outcomes.values().filter(|task| predicate(task)).count() as u64
        };
        RunSummary {
            run,
            ok: count(|task| task.failure.is_none()),
            failed: count(|task| task.failure.is_some() && !task.is_cancelled),
            outcomes,
        }
    }

    fn state(&self) -> &'static str {
        match self.ok + self.failed {
            ended if ended == self.run.start.tasks => "ended",
            _ if self.run.is_running => "running",
            // Only `muster run` records a job log path, so an empty path means `muster submit`.
            _ if self.run.start.job_log.is_empty() => "submitted",
            _ => "incomplete",
        }
    }

    fn command_line(&self) -> String {
        muster_frontend::records::run_record::describe_command(&self.run.start.words)
    }

    fn to_json(&self) -> Value {
        let start = &self.run.start;
        json!({
            "run": self.run.number,
            "started_ms": start.started_ms,
            "state": self.state(),
            "exit_code": self.run.exit,
            "directory": os_text::display(&start.directory),
            "command": self.command_line(),
            "tasks": start.tasks,
            "ok": self.ok,
            "failed": self.failed,
        })
    }
}

/// Maximum length of a command line in the list of runs.
const COMMAND_CHARS_MAX: usize = 80;
