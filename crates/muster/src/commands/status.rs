//! `muster status`: shows the progress of a project, its failures, why tasks wait, and its workers.

mod text;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;
use muster_frontend::Client;
use muster_frontend::connect::status_json;
use muster_frontend::records::recorded_tasks::RecordedTasks;
use muster_frontend::records::running_runs::running_runs;
use muster_frontend::records::superseded::Superseded;
use muster_proto::TaskId;
use muster_proto::certificates::PEOPLE;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::phase::Phase;
use muster_proto::reason::NoteKind;
use muster_proto::wire::StatusReply;
use muster_report::live::LiveProject;
use muster_transport::clock::Clock;
use muster_transport::identity::Authority;
use tokio::time::sleep;

use self::text::Details;
use crate::args::{KeysArgs, MasterAddressArgs};
use crate::output::print;
use crate::own_tunnels::with_own_tunnels;
use crate::task_list::{ListFormat, print_tasks};

/// Show a project's progress, failures and workers, and why tasks are waiting
#[derive(Args, Debug)]
pub struct StatusArgs {
    #[command(flatten)]
    master: MasterAddressArgs,
    /// List tasks instead of the summary. List all tasks, or select them by number (1-10, last) or
    /// by state (waiting, running, done, failed, cancelled). `here` selects the tasks last
    /// submitted from this directory. `running` includes tasks that are assigned but have not
    /// started; use `phase=running` to leave them out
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

pub fn status(args: &StatusArgs) -> Result<ExitCode, CommandError> {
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
                written => written.map_err(crate::output::stdout_error)?,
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
    let (is_master, phases) = (live.status.epoch > 0, live.phases());
    if is_master && live.status.tasks.waiting > 0 {
        live.overview.queues = client.overview().await?.unwrap_or_default().queues;
    }
    live.superseded_failures = 0;
    live.failures = match live.status.failed {
        0 => Vec::new(),
        // Group similar failures here. The master can group them too, but that is only a fallback,
        // because its groups include tasks that were already retried.
        failed => match group_unretried(client, &mut live.superseded_failures).await? {
            groups if groups.is_empty() && failed == phases.failed => {
                client.failures().await?.unwrap_or_default()
            }
            groups => groups,
        },
    };
    Ok(())
}

/// Groups similar failed tasks, leaving out the tasks that `muster retry` has resubmitted. Returns
/// each group's size and first task, largest group first. Returns no groups if the failed tasks
/// fill [`FAILURE_PAGES_MAX`] pages or more.
///
/// Also counts the *superseded* failures in `superseded_count`. A later run may have redone such a
/// task, so `muster retry` skips it rather than overwrite the newer results.
async fn group_unretried(
    client: &Client,
    superseded_count: &mut u64,
) -> Result<Vec<(u64, TaskRecord)>, CommandError> {
    let (mut groups, mut next_task) = (BTreeMap::new(), TaskId(1));
    let mut run_records = RecordedTasks::open(client.numbering().await?.master).ok();
    for _ in 0..FAILURE_PAGES_MAX {
        let page = client.list_phase((next_task, TaskId(u64::MAX)), Phase::Failed).await?;
        let page = page.unwrap_or_default();
        let Some(last) = page.last() else {
            let mut groups = Vec::from_iter(groups.into_values());
            groups.sort_by_key(|(count, first): &(u64, TaskRecord)| {
                (Reverse(count - first.repaired), first.task)
            });
            return Ok(groups);
        };
        next_task = TaskId(last.task.0.saturating_add(1));
        // Consult this computer's run records, because the master does not know that `--resume` has
        // rerun a task.
        let failed = page.iter().map(|record| (record.task, record.task)).collect();
        let superseded = match &mut run_records {
            Some(run_records) => {
                Superseded::find(client, &failed, run_records).await.unwrap_or_default()
            }
            None => Superseded::default(),
        };
        for record in page {
            if record.state == TaskState::Failed && record.retried_as.is_none() {
                *superseded_count += u64::from(superseded.contains(record.task));
                // A superseded failure is also *repaired* if its result is known to be replaced,
                // for example by a later successful run of the same command. Repaired failures form
                // their own groups, which are sorted last.
                let is_repaired = superseded.replaced.contains(record.task);
                let (count, first) =
                    groups.entry((is_repaired, record.failure_pattern())).or_insert((0, record));
                *count += 1;
                first.repaired += u64::from(is_repaired);
            }
        }
    }
    // Return no groups if there are too many pages, because partial counts would mislead.
    Ok(Vec::new())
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
