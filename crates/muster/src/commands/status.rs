//! `muster status`: shows the tasks, links and sites of a master.

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;
use muster_frontend::connect::status_json;
use muster_frontend::records::running_runs::running_runs;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::wire::{LinkStatus, SiteStatus, StatusReply};
use muster_report::amounts::bytes;
use muster_report::escape::escape_control;
use muster_report::live::{ESTIMATE_NOTE, LiveProject, describe_phases, tables};
use muster_report::text_table::Align::{Left, Right};
use muster_report::text_table::TextTable;
use muster_transport::clock::Clock;
use tokio::time::sleep;

use crate::args::MasterAddressArgs;
use crate::output::print;
use crate::task_list::{ListFormat, print_tasks};

/// Show a master's status: its tasks, links and sites
#[derive(Args, Debug)]
pub struct StatusArgs {
    #[command(flatten)]
    master: MasterAddressArgs,
    /// List tasks instead: all, some such as 1-10 or last, those that are waiting, running, done, failed or cancelled, or those in a phase such as phase=running
    #[arg(long, value_name = "TASKS", num_args = 0..=1, default_missing_value = "all")]
    tasks: Option<String>,
    /// Print the status again every two seconds, until interrupted
    #[arg(short, long, conflicts_with = "tasks")]
    watch: bool,
    /// Print JSON; a line for each task
    #[arg(long)]
    json: bool,
    /// Print tasks as comma-separated values
    #[arg(long, requires = "tasks", conflicts_with = "json")]
    csv: bool,
}

/// Prints the status.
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
    let project = master.name()?;
    let format = |status: &StatusReply| format_status(args, &master, &project, status);
    master.with_client(async |client| {
        let (clock, mut live) = (Clock::start(), LiveProject::default());
        loop {
            live.add(clock.now().0 / 1_000, client.status().await?);
            let mut text = format(&live.status);
            if !args.json && live.rate().is_some() {
                text += &format!("rate   {}\n", live.progress());
            }
            if !args.watch {
                return print(&text);
            }
            let clear = if io::stdout().is_terminal() {
                CLEAR
            } else {
                ""
            };
            let printed = print(&format!("{clear}{text}"))?;
            if printed != ExitCode::Success {
                return Ok(printed);
            }
            sleep(WATCH_INTERVAL).await;
        }
    })
}

fn format_status(
    args: &StatusArgs,
    master: &MasterAddressArgs,
    project: &str,
    status: &StatusReply,
) -> String {
    if args.json {
        format!(
            "{}\n",
            status_json::status(master.location().project_name().as_deref(), status)
        )
    } else {
        let others = running_runs().into_iter().map(|run| run.name);
        let others = others.filter(|name| *name != project);
        let others = others.map(|name| format!("also running: muster status --project {name}\n"));
        status_table(project, status) + &others.collect::<String>()
    }
}

/// Moves to the first line of a terminal and clears what is below.
const CLEAR: &str = "\x1b[H\x1b[J";
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

fn status_table(project: &str, status: &StatusReply) -> String {
    let tasks = &status.tasks;
    let mut text = format!(
        "{}  epoch {}  {}\n",
        escape_control(project),
        status.epoch,
        bytes(status.rss_bytes as f64)
    );
    let phases = status.phases();
    text += &format!("tasks  {}\n", describe_phases(&phases));
    text += &format!(
        "total  {} submitted, {} ended ({} delivered), {} attempts in this epoch\n",
        tasks.submitted, tasks.accounted, tasks.delivered, tasks.attempts
    );
    if status.failed > 0 {
        let failed = status.failed;
        let which = if failed == phases.failed {
            ""
        } else {
            " that can run again"
        };
        text += &format!(
            "failed {failed}{which}; muster status --tasks failed lists them, muster retry submits them again\n"
        );
    }
    for (cause, count) in status.losses.iter().filter(|(_, count)| *count > 0) {
        let words = muster_report::history::tables::describe_cause(cause);
        let words = if words == cause {
            String::new()
        } else {
            format!(": {words}")
        };
        text += &format!("lost   {count} {}{words}\n", escape_control(cause));
    }
    for (protection, workers) in &status.protection {
        text += &format!("keys   {workers} worker(s) {}\n", protection.describe());
    }
    if let Some(standby) = &status.standby {
        text += &format!("standby {}\n", standby.describe());
    }
    for note in &status.notes {
        text += &format!("note   {}\n", escape_control(note));
    }
    if phases.running > 0 && status.is_estimate() {
        text += &format!("note   {ESTIMATE_NOTE}\n");
    }
    if let Some(activity) = status.activity.as_ref().filter(|it| !it.sites.is_empty()) {
        text += &tables::sites(&activity.sites).columns_plain();
    }
    text + &link_table(&status.links) + &site_table(&status.sites)
}

fn link_table(links: &[LinkStatus]) -> String {
    if links.is_empty() {
        return String::new();
    }
    let mut table = TextTable::new([Left, Left, Right, Right, Right, Right, Right]);
    table.row([
        &"peer",
        &"role",
        &"slots",
        &"leased",
        &"sent",
        &"received",
        &"round trip",
    ]);
    for link in links {
        table.row([
            &format!("{}/{}", link.peer.site, link.peer.name),
            &link.peer.role,
            &link.slots,
            &link.leased,
            &bytes(link.sent_bytes as f64),
            &bytes(link.received_bytes as f64),
            &format!("{:.1} ms", link.rtt_us as f64 / 1e3),
        ]);
    }
    table.to_string()
}

/// Returns a row for each foreman: its workers and its file cache.
fn site_table(sites: &[SiteStatus]) -> String {
    if sites.is_empty() {
        return String::new();
    }
    let mut alignment = [Right; 10];
    alignment[0] = Left;
    let mut table = TextTable::new(alignment);
    table.row([
        &"foreman", &"links", &"slots", &"leased", &"files", &"cached", &"hits", &"fetched",
        &"evicted", &"spoiled",
    ]);
    for site in sites {
        let cache = &site.cache;
        let hits = status_json::hit_rate(cache)
            .map_or_else(|| "-".to_owned(), |rate| format!("{:.1} %", 100.0 * rate));
        table.row([
            &format!("{}/{}", site.peer.site, site.peer.name),
            &site.below,
            &site.slots,
            &site.leased,
            &cache.files,
            &bytes(cache.bytes as f64),
            &hits,
            &bytes(cache.fetched_bytes as f64),
            &cache.evicted,
            &cache.spoiled,
        ]);
    }
    table.to_string()
}
