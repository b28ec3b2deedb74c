//! `muster runs`: lists this computer's records of `muster run` and `muster submit` commands, or
//! shows one run's tasks.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use muster_host::runtime::Runtime;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::os_text;
use muster_proto::os_text::printable;
use muster_proto::wire::KnownState;
use muster_report::escape::escape_control;
use muster_report::text_table::Align::{Left, Right};
use muster_report::text_table::TextTable;
use muster_session::Client;
use muster_session::studies::join_master;
use muster_study::dirs;
use muster_study::records::recorded_run::{Detail, EntryReader, RecordedRun};
use muster_study::records::run_record::{RunRecord, TaskEntry, run_numbers, with_shell};
use muster_study::study::{Study, Try};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::args::{MasterAddressArgs, RunName};
use crate::output::{local_time, print, print_error, shell_quote};
use crate::runtime::runtime;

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

/// A recorded run with its totals.
struct RunSummary<'a> {
    run: &'a RecordedRun,
    /// The run's last try of each task that it has planned, by task number.
    tasks: BTreeMap<u64, &'a Try>,
    /// The states of these tries.
    own: Totals,
    /// The present states of the run's rows, including those that it has kept or adopted.
    rows: Totals,
}

#[derive(Clone, Copy, Default, PartialEq, Serialize)]
struct Totals {
    total: u64,
    ok: u64,
    failed: u64,
    cancelled: u64,
}

/// Reads studies, with the states that their masters know.
struct StudyReader {
    runtime: Runtime,
    /// The connection to each master that has been tried, or `None` if it did not answer.
    clients: BTreeMap<String, Option<Client>>,
}

pub fn runs(args: &RunsArgs) -> Result<ExitCode, CommandError> {
    let mut reader = StudyReader { runtime: runtime()?, clients: BTreeMap::new() };
    let exit = match args.run {
        None => list(&mut reader, args),
        Some(name) => {
            let record = name.open(&dirs::state()?)?;
            let study = reader.read(&record.start.directory, &record.start.master)?;
            let mut summaries = RunSummary::of_study(&study).into_iter();
            let summary = summaries.find(|summary| summary.run.number == record.number);
            summary.map_or(Ok(ExitCode::Failed), |summary| show(&summary, args))
        }
    };
    for client in reader.clients.into_values().flatten() {
        reader.runtime.block_on(client.close());
    }
    exit
}

impl StudyReader {
    /// Asks the master only if a result of it has not been downloaded.
    fn read(&mut self, directory: &str, master: &str) -> Result<Study, CommandError> {
        let mut study = Study::from_records(directory, Detail::States)?;
        let is_unknown = |one: &Try| {
            one.planned.is_some()
                && one.end.is_none()
                && !one.is_withdrawn
                && study.run_of(one).start.master == master
        };
        if master.is_empty() || !study.rows.iter().flat_map(|row| &row.tries).any(is_unknown) {
            return Ok(study);
        }
        let client = self.clients.entry(master.to_owned()).or_insert_with(|| {
            let address = MasterAddressArgs::from_environment().named(master);
            let connect = async { timeout(MASTER_TIMEOUT, address.connect(MASTER_TIMEOUT)).await };
            self.runtime.block_on(connect).ok()?.ok()
        });
        if let Some(client) = client {
            // If the master stops answering, show what the records know.
            self.runtime.block_on(join_master(client, &mut study)).ok();
        }
        Ok(study)
    }
}

fn list(reader: &mut StudyReader, args: &RunsArgs) -> Result<ExitCode, CommandError> {
    let state = dirs::state()?;
    let mut places = Vec::new();
    let mut lines = BTreeMap::new();
    let mut errors = BTreeMap::new();
    let mut note_error = |error: CommandError| drop(errors.insert(error.to_string(), error));
    for number in run_numbers(&state) {
        match RunRecord::open(&state, number) {
            Ok(record) => {
                places.extend(record.map(|record| (record.start.directory, record.start.master)))
            }
            Err(error) => note_error(error.into()),
        }
    }
    places.sort();
    places.dedup();
    for (directory, master) in places {
        let Ok(study) = reader.read(&directory, &master).map_err(&mut note_error) else {
            continue;
        };
        for summary in RunSummary::of_study(&study) {
            if summary.run.start.master == master {
                lines.insert(summary.run.number, (summary.to_json(), summary.to_cells()));
            }
        }
    }
    errors.values().for_each(|error| print_error(&**error));
    let exit = if errors.is_empty() { ExitCode::Success } else { ExitCode::Failed };
    if args.json {
        let runs = Vec::from_iter(lines.into_values().map(|(json, _)| json));
        return print(&format!("{}\n", json!({ "schema": "muster.runs/1", "runs": runs })))
            .and(Ok(exit));
    }
    let mut table = TextTable::new([Right, Left, Left, Right, Right, Right, Left, Left]);
    table.row([&"run", &"started", &"state", &"tasks", &"ok", &"failed", &"directory", &"command"]);
    for (_, cells) in lines.values() {
        table.row(cells.each_ref().map(|cell| cell as &dyn std::fmt::Display));
    }
    print(&table.to_string()).and(Ok(exit))
}

fn show(summary: &RunSummary<'_>, args: &RunsArgs) -> Result<ExitCode, CommandError> {
    let run = summary.run;
    let start = &summary.run.start;
    let mut reader = EntryReader::default();
    let prefers_bash = start.description.iter().any(|submit| submit.prefers_bash);
    let mut table = TextTable::new([Right, Left, Right, Right, Left]);
    let mut ended = Vec::new();
    table.row([&"task", &"outcome", &"seconds", &"MB", &"command"]);
    for (number, one) in &summary.tasks {
        match (one.end, one.planned) {
            (Some(offset), _) if args.json => ended.push(task_json(run, &reader.end(run, offset)?)),
            (Some(offset), _) => {
                let task = reader.end(run, offset)?;
                table.row([
                    number,
                    &escape_control(task.failure.as_deref().unwrap_or("ok")),
                    &format!("{:.1}", task.wall_ms as f64 / 1e3),
                    &format!("{:.0}", task.memory_bytes as f64 / 1e6),
                    &printable(&with_shell(&task.command, task.is_in_bash)),
                ]);
            }
            (None, Some(offset)) if !args.json => {
                let outcome = match one.state {
                    KnownState::Done => "ok, not delivered",
                    KnownState::Failed => "failed, not delivered",
                    KnownState::Cancelled => "cancelled",
                    KnownState::Open | KnownState::Forgotten => "not delivered",
                };
                let command = with_shell(&reader.planned(run, offset)?.command, prefers_bash);
                table.row([number, &outcome, &"", &"", &printable(&command)]);
            }
            (None, _) => {}
        }
    }
    if args.json {
        let mut shown = summary.to_json();
        (shown["schema"], shown["ended"]) = (json!("muster.runs/1"), ended.into());
        return print(&format!("{shown}\n"));
    }
    let own = summary.own;
    let rows = summary.rows;
    let now = (rows != own).then(|| {
        format!(
            "\nwith kept tasks and later runs: {} ok and {} failed of {}",
            rows.ok, rows.failed, rows.total
        )
    });
    print(&format!(
        "run {}, started {}, {}: {} ok and {} failed of {}{}\n\ncd {}\n{}\n\n{table}",
        run.number,
        local_time(start.started_ms),
        summary.state(),
        own.ok,
        own.failed,
        start.tasks,
        now.unwrap_or_default(),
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

impl Totals {
    fn add(&mut self, state: KnownState) {
        self.total += 1;
        self.ok += u64::from(state == KnownState::Done);
        self.failed += u64::from(state == KnownState::Failed);
        self.cancelled += u64::from(state == KnownState::Cancelled);
    }
}

impl RunSummary<'_> {
    fn of_study(study: &Study) -> Vec<RunSummary<'_>> {
        let mut summaries = Vec::from_iter(study.runs.iter().map(|run| {
            let totals = Totals { total: study.unlisted_of(run.number), ..Totals::default() };
            RunSummary { run, tasks: BTreeMap::new(), own: totals, rows: totals }
        }));
        let mut inheriting_runs: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for (index, run) in study.runs.iter().enumerate() {
            run.inherited
                .iter()
                .for_each(|row| inheriting_runs.entry(*row).or_default().push(index));
        }
        for row in study.rows.iter().filter(|row| !row.last().is_on_done) {
            let inheriting = inheriting_runs.remove(&row.identity).unwrap_or_default();
            inheriting.iter().for_each(|run| summaries[*run].rows.add(row.current().state));
            for (run, one) in BTreeMap::from_iter(row.tries.iter().map(|one| (one.run, one))) {
                let summary = &mut summaries[run];
                summary.tasks.extend(one.number.map(|number| (number, one)));
                summary.own.add(one.state);
                if !inheriting.contains(&run) {
                    summary.rows.add(row.current().state);
                }
            }
        }
        summaries
    }

    fn to_cells(&self) -> [String; 8] {
        let start = &self.run.start;
        let mut command = printable(&self.command_line());
        if let Some((end, _)) = command.char_indices().nth(COMMAND_CHARS_MAX) {
            command.replace_range(end.., " ...");
        }
        [
            self.run.number.to_string(),
            local_time(start.started_ms),
            self.state().to_owned(),
            start.tasks.to_string(),
            self.own.ok.to_string(),
            self.own.failed.to_string(),
            printable(&start.directory),
            command,
        ]
    }

    fn state(&self) -> &'static str {
        match self.own.ok + self.own.failed {
            ended if ended == self.run.start.tasks => "ended",
            _ if self.run.is_running => "running",
            // Only `muster run` records a job log path, so an empty path means `muster submit`.
            _ if self.run.start.job_log.is_empty() => "submitted",
            _ => "incomplete",
        }
    }

    fn command_line(&self) -> String {
        muster_study::records::run_record::describe_command(&self.run.start.words)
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
            "ok": self.own.ok,
            "failed": self.own.failed,
            "rows": self.rows,
        })
    }
}

/// Maximum length of a command line in the list of runs.
const COMMAND_CHARS_MAX: usize = 80;
/// How long to wait for a master. The list is useful without its answer.
const MASTER_TIMEOUT: Duration = Duration::from_secs(1);
