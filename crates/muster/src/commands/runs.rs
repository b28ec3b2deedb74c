//! `muster runs`: lists the recorded runs, or shows one.

use std::io;
use std::path::Path;

use clap::Args;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use muster_frontend::FileError;
use muster_frontend::records::dirs;
use muster_frontend::records::run_record::{Entry, RunRecord, TaskEntry, run_numbers};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::os_text;
use muster_report::escape::escape_control;
use muster_report::text_table::Align::{Left, Right};
use muster_report::text_table::TextTable;
use serde_json::{Value, json};

use crate::output::{print, shell_quote};

/// List what `muster run` has run on this computer, or show one run with its tasks
#[derive(Args, Debug)]
pub struct RunsArgs {
    /// Number of a run, or last
    #[arg(value_name = "RUN", value_parser = parse_run)]
    run: Option<RunName>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug)]
enum RunName {
    Number(u64),
    Last,
}

fn parse_run(text: &str) -> Result<RunName, &'static str> {
    match text {
        "last" => Ok(RunName::Last),
        _ => text
            .parse()
            .map(RunName::Number)
            .map_err(|_| "give a number, or last"),
    }
}

/// A record with the sums of its entries.
struct RunSummary {
    record: RunRecord,
    ok: u64,
    failed: u64,
    exit: Option<i32>,
}

/// Prints the runs, or one of them.
pub fn runs(args: &RunsArgs) -> Result<ExitCode, CommandError> {
    let state = dirs::state()?;
    match args.run {
        None => list(&state, args),
        Some(RunName::Number(number)) => show(&state, number, args),
        Some(RunName::Last) => show(&state, run_numbers(&state).pop().unwrap_or(1), args),
    }
}

fn list(state: &Path, args: &RunsArgs) -> Result<ExitCode, CommandError> {
    let mut runs = Vec::new();
    let mut table = TextTable::new([Right, Left, Left, Right, Right, Right, Left, Left]);
    table.row([
        &"run",
        &"started",
        &"state",
        &"tasks",
        &"ok",
        &"failed",
        &"directory",
        &"command",
    ]);
    for number in run_numbers(state) {
        let Some(run) = RunSummary::read(state, number, drop)? else {
            continue;
        };
        let (start, mut command) = (&run.record.start, shown(&run.command_line()));
        if let Some((end, _)) = command.char_indices().nth(COMMAND_CHARS_MAX) {
            command.replace_range(end.., " ...");
        }
        let directory = shown(&start.directory);
        table.row([
            &number,
            &run.started(),
            &run.state(),
            &start.tasks,
            &run.ok,
            &run.failed,
            &directory,
            &command,
        ]);
        runs.extend(args.json.then(|| run.to_json()));
    }
    match args.json {
        true => print(&format!(
            "{}\n",
            json!({ "schema": "muster.runs/1", "runs": runs })
        )),
        false => print(&table.to_string()),
    }
}

fn show(state: &Path, number: u64, args: &RunsArgs) -> Result<ExitCode, CommandError> {
    let mut tasks = Vec::new();
    let Some(run) = RunSummary::read(state, number, |task| tasks.push(task))? else {
        let cause = format!("run {number} has no record here; muster runs lists those that have");
        return Err(FileError::new(state, io::Error::new(io::ErrorKind::NotFound, cause)).into());
    };
    tasks.sort_by_key(|task| task.number);
    if args.json {
        let mut shown = run.to_json();
        shown["schema"] = json!("muster.runs/1");
        shown["ended"] = tasks.iter().map(task_json).collect();
        return print(&format!("{shown}\n"));
    }
    let start = &run.record.start;
    let mut table = TextTable::new([Right, Left, Right, Left]);
    table.row([&"task", &"outcome", &"seconds", &"command"]);
    for task in &tasks {
        let outcome = escape_control(task.failure.as_deref().unwrap_or("ok"));
        let seconds = format!("{:.1}", task.wall_ms as f64 / 1e3);
        table.row([&task.number, &outcome, &seconds, &shown(&task.command)]);
    }
    print(&format!(
        "run {number}, started {}, {}: {} ok and {} failed of {}\n\ncd {}\n{}\n\n{table}",
        run.started(),
        run.state(),
        run.ok,
        run.failed,
        start.tasks,
        shell_quote(std::slice::from_ref(&start.directory)),
        run.command_line(),
    ))
}

fn task_json(task: &TaskEntry) -> Value {
    let files = task
        .delivered
        .iter()
        .map(|(path, _)| os_text::display(path));
    json!({
        "task": task.number,
        "command": task.command,
        "failure": task.failure,
        "wall_ms": task.wall_ms,
        "files": Vec::from_iter(files),
    })
}

fn shown(text: &str) -> String {
    escape_control(&os_text::display(text))
}

impl RunSummary {
    /// Reads the record of a run, and passes its tasks to `visit`.
    fn read(
        state: &Path,
        number: u64,
        mut visit: impl FnMut(TaskEntry),
    ) -> Result<Option<RunSummary>, FileError> {
        let Some(record) = RunRecord::open(state, number)? else {
            return Ok(None);
        };
        let mut run = RunSummary {
            record,
            ok: 0,
            failed: 0,
            exit: None,
        };
        while let Some(entry) = run.record.next_entry()? {
            match entry {
                Entry::Open(_) => {}
                Entry::Exit(code) => run.exit = Some(code),
                Entry::Task(task) => {
                    run.ok += u64::from(task.failure.is_none());
                    run.failed += u64::from(task.failure.is_some());
                    visit(task);
                }
            }
        }
        Ok(Some(run))
    }

    fn state(&self) -> &'static str {
        match self.ok + self.failed {
            _ if self.record.is_running => "running",
            ended if ended == self.record.start.tasks => "ended",
            _ => "incomplete",
        }
    }

    fn started(&self) -> String {
        let ms = i64::try_from(self.record.start.started_ms).unwrap_or_default();
        let at = Timestamp::from_millisecond(ms).unwrap_or_default();
        at.to_zoned_datetime(TimeZone::system())
            .strftime("%Y-%m-%d %H:%M")
            .to_string()
    }

    fn command_line(&self) -> String {
        format!("muster {}", shell_quote(&self.record.start.words))
    }

    fn to_json(&self) -> Value {
        let start = &self.record.start;
        json!({
            "run": self.record.number,
            "started_ms": start.started_ms,
            "state": self.state(),
            "exit_code": self.exit,
            "directory": os_text::display(&start.directory),
            "command": self.command_line(),
            "tasks": start.tasks,
            "ok": self.ok,
            "failed": self.failed,
        })
    }
}

/// Characters of a command line in the list of runs.
const COMMAND_CHARS_MAX: usize = 80;
