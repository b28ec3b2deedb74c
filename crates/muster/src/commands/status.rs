//! `muster status`: shows the progress of a project, its failures, why tasks wait, and its workers.

mod steps;
mod text;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;
use muster_host::clock::Clock;
use muster_proto::TaskId;
use muster_proto::certificates::PEOPLE;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::phase::Phase;
use muster_proto::reason::NoteKind;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::{KnownState, StatusReply};
use muster_report::live::LiveProject;
use muster_session::Client;
use muster_session::FileError;
use muster_session::connect::status_json;
use muster_session::studies::load_standings;
use muster_study::running_runs::running_runs;
use muster_study::study::{History, Standings};
use muster_transport::identity::Authority;
use tokio::time::sleep;

use self::text::Details;
use crate::args::{KeysArgs, MasterAddressArgs, ParseRecorded};
use crate::output::print;
use crate::own_tunnels::with_own_tunnels;
use crate::task_list::{ListFormat, print_tasks};

/// Show a project's progress, failures and workers, and why tasks are waiting
#[derive(Args, Debug)]
pub struct StatusArgs {
    /// Give `.` for a line about each step of this directory, even while the project is down
    #[arg(value_name = ".", value_parser = [".", "./"], hide_possible_values = true, conflicts_with_all = ["tasks", "watch", "verbose"])]
    study: Option<String>,
    #[command(flatten)]
    master: MasterAddressArgs,
    /// List tasks instead of the summary. List all tasks, those of the study in this directory (.),
    /// or select them by number (1-10, last) or by state (waiting, held, running, done, failed,
    /// cancelled). `running` includes tasks that are assigned but have not started; use
    /// `phase=running` to leave them out. Separate several selectors with commas, as in
    /// `.,failed,cancelled`
    #[arg(long, value_name = "TASKS", num_args = 0..=1, default_missing_value = "all")]
    tasks: Option<String>,
    /// Print the status again every two seconds, until interrupted
    #[arg(short, long, conflicts_with = "tasks")]
    watch: bool,
    /// Also show the master's epoch (a number that increases at each start), its memory use,
    /// network links, caches, and how workers protect keys
    #[arg(short, long, conflicts_with = "tasks")]
    verbose: bool,
    /// Print JSON; a task list has one line per task
    #[arg(long)]
    json: bool,
    /// Print tasks as comma-separated values
    #[arg(long, requires = "tasks", conflicts_with = "json")]
    csv: bool,
}

pub fn status(args: &StatusArgs, parse_run: ParseRecorded) -> Result<ExitCode, CommandError> {
    let result = print_status(args, parse_run);
    // A script that watches `problems` learns of a master or catalog of another release too.
    if let Err(error) = &result
        && error.exit_code() == ExitCode::VersionMismatch
        && args.json
        && args.tasks.is_none()
    {
        print(&format!("{}\n", status_json::refused_status(&error.to_string())))?;
    }
    result
}

fn print_status(args: &StatusArgs, parse_run: ParseRecorded) -> Result<ExitCode, CommandError> {
    if args.study.is_some() {
        return steps::print_steps(&args.master, args.json, parse_run);
    }
    let master = args.master.with_runs();
    if let Some(tasks) = &args.tasks {
        let format = match (args.json, args.csv) {
            (true, _) => ListFormat::Json,
            (false, true) => ListFormat::Csv,
            (false, false) => ListFormat::Table,
        };
        return print_tasks(&master, tasks, format);
    }
    let mut live = LiveProject::default();
    live.name = master.name()?;
    master.with_client(async |client| {
        let details = Details {
            is_verbose: args.verbose,
            has_invited_people: !args.json && has_invited_people(&master, client),
        };
        // The clock counts microseconds, and `live` takes milliseconds.
        let clock = Clock::start();
        loop {
            live.set_overview_and_status(
                clock.now().0 / 1_000,
                with_own_tunnels(client.status().await?),
            );
            if !has_stalled_disk(&live.status) {
                // Ask why tasks wait or have failed. These requests may hang on a stalled disk, so
                // give up if the master's disk stalls meanwhile.
                tokio::select! {
                    added = add_reasons(client, &mut live) => added?,
                    stalled = wait_for_stall(client) => live.set_overview_and_status(clock.now().0 / 1_000, stalled?),
                }
            }
            let text = if args.json {
                to_json(&master, &live)
            } else {
                text::describe(&live, details) + &describe_other_runs(&live.name)
            };
            if !args.watch {
                return print(&text);
            }
            let clear = if io::stdout().is_terminal() {
                CLEAR
            } else {
                ""
            };
            match io::Write::write_all(&mut io::stdout(), format!("{clear}{text}").as_bytes()) {
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                    return Ok(ExitCode::Success);
                }
                written => written.map_err(FileError::of_stdout)?,
            }
            sleep(WATCH_INTERVAL).await;
        }
    })
}

/// Returns whether the queried daemon's own disk has stalled. Requests that read its event log may
/// then hang.
fn has_stalled_disk(status: &StatusReply) -> bool {
    let mut notes = status.notes.iter().filter_map(|note| note.typed());
    notes.any(|note| {
        note.origin.is_none() && matches!(note.kind, NoteKind::DiskStalled { worker: None, .. })
    })
}

async fn wait_for_stall(client: &Client) -> Result<StatusReply, CommandError> {
    loop {
        sleep(WATCH_INTERVAL / 2).await;
        let status = client.status().await?;
        if has_stalled_disk(&status) {
            return Ok(status);
        }
    }
}

/// Asks the master for the reasons behind any waiting or failed tasks.
async fn add_reasons(client: &Client, live: &mut LiveProject) -> Result<(), CommandError> {
    // The epoch counts a master's starts, so 0 means that a foreman answered. A foreman knows
    // neither wait reasons nor failures.
    let is_master = live.status.epoch > 0;
    let phases = live.phases();
    if is_master && live.status.tasks.waiting > 0 {
        live.overview.queues = client.overview().await?.unwrap_or_default().queues;
    }
    (live.open_failures, live.failures) = (None, Vec::new());
    if live.status.failed > 0 {
        let (count, groups) = group_open_failures(client).await?;
        live.open_failures = count;
        live.failures = match groups {
            Some(groups) => groups,
            // The master's groups are only a fallback, because they include repeated tasks.
            None if count.is_none_or(|count| count == phases.failed) => {
                client.failures().await?.unwrap_or_default()
            }
            None => Vec::new(),
        };
    }
    Ok(())
}

/// A group of similar failures: its size, and its first task.
type FailureGroup = (u64, TaskRecord);

/// Counts and groups the *open* failures: the failed tasks that no later task has repeated or
/// replaced, and that were not dismissed. The largest group comes first.
///
/// Returns no groups if the tasks fill [`FAILURE_PAGES_MAX`] pages or more, because partial counts
/// would mislead. Returns no count if the master no longer lists the failed tasks.
async fn group_open_failures(
    client: &Client,
) -> Result<(Option<u64>, Option<Vec<FailureGroup>>), CommandError> {
    let all = TaskSet::from_iter([(TaskId(1), client.numbering().await?.last_used)]);
    let mut states = client.task_states(&all).await?;
    states.retain(|entry| entry.state == KnownState::Failed);
    let failed = states.iter().map(|entry| entry.range).collect();
    let mut standings = Standings::default();
    // Without readable records, all tasks count as external.
    load_standings(&mut standings, client, &failed, History::Recent).await.ok();
    let open = TaskSet::difference(&failed, &standings.obsolete());
    let mut groups = BTreeMap::new();
    let mut next_task = TaskId(1);
    let mut count = open.len();
    for _ in 0..FAILURE_PAGES_MAX {
        let Some((first, _)) = open.present_in((next_task, TaskId(u64::MAX))).next() else {
            let mut groups: Vec<FailureGroup> = groups.into_values().collect();
            groups.sort_by_key(|(count, first)| (Reverse(*count), first.task));
            return Ok((
                (!failed.is_empty()).then_some(count),
                (!failed.is_empty()).then_some(groups),
            ));
        };
        let page = client.list_phase((first, TaskId(u64::MAX)), Phase::Failed).await?;
        let Some(last) = page.last() else {
            return Ok((None, None));
        };
        next_task = TaskId(last.task.max(first).0.saturating_add(1));
        for record in page.into_iter().filter(|record| open.contains(record.task)) {
            // Only the master knows the retries of external tasks.
            if record.retried_as.is_some() {
                count -= 1;
            } else {
                groups.entry(record.failure_pattern()).or_insert((0, record)).0 += 1;
            }
        }
    }
    Ok((Some(count), None))
}

/// Returns whether several people share the federation: either this user was invited, or this user
/// owns it and another person has joined.
fn has_invited_people(master: &MasterAddressArgs, client: &Client) -> bool {
    let keys = KeysArgs { keys: master.keys.clone() };
    let members = || Authority::open(&keys.dir().ok()?).ok()??.members().ok();
    // An invited person has the marker `PEOPLE` in place of a site name.
    client.user().site == PEOPLE
        || members().is_some_and(|all| all.iter().any(|member| member.peer.site == PEOPLE))
}

fn to_json(master: &MasterAddressArgs, live: &LiveProject) -> String {
    let mut json = status_json::status(master.location().project_name().as_deref(), &live.status);
    json["queues"] = live.overview.queues.iter().map(status_json::waiting_queue).collect();
    format!("{json}\n")
}

fn describe_other_runs(project: &str) -> String {
    let others = running_runs().into_iter().filter(|run| run.name != project);
    others.map(|run| format!("also running: muster status --project {}\n", run.name)).collect()
}

/// Moves to the first line of a terminal and clears what is below.
const CLEAR: &str = "\x1b[H\x1b[J";
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of pages of failed tasks to fetch for grouping.
const FAILURE_PAGES_MAX: usize = 20;
