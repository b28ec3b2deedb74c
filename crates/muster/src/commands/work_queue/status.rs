//! `work_queue_status`: prints the status of masters, which Work Queue calls managers, in Work
//! Queue's table format.

use std::time::Duration;

use clap::Args;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::peer::Role;
use muster_proto::wire::{LinkStatus, StatusReply};
use muster_report::escape::escape_control;
use muster_report::text_table::Align::{Left, Right};
use muster_report::text_table::TextTable;
use muster_session::connect::find_master::{MasterLocation, projects_here};
use muster_session::connect::status_json;
use serde_json::{Value, json};

use super::{ManagerArgs, exit_with_usage};
use crate::output::print;
use crate::runtime::runtime;

/// Show managers with the options of `work_queue_status`
#[derive(Args, Debug)]
#[command(version, disable_version_flag = true)]
pub struct WorkQueueStatusArgs {
    #[command(flatten)]
    manager: ManagerArgs,
    /// HOST:PORT of the catalog
    #[arg(short = 'C', long, value_name = "ADDRESS")]
    catalog: Option<String>,
    /// List the workers
    #[arg(short = 'W', long)]
    workers: bool,
    /// Print JSON
    #[arg(short = 'l', long = "verbose")]
    json: bool,
    /// Give up after this many seconds
    #[arg(short = 't', long, value_name = "SECONDS", default_value_t = 30)]
    timeout: u64,
    /// Not supported; use `muster status --tasks`.
    #[arg(short = 'T', long, short_alias = 'A', aliases = ["able-workers", "categories"], hide = true)]
    tasks: bool,
    /// Accepted for compatibility; these options all select the default table.
    #[arg(short = 'Q', long = "statistics", short_alias = 'R', aliases = ["resources", "capacity"], hide = true)]
    _queues: bool,
    /// Options that are accepted for compatibility and ignored.
    #[arg(short = 'd', long = "debug", short_alias = 'o', alias = "debug-file", hide = true)]
    _ignored: Vec<String>,
}

/// Prints the status of the selected manager, or of all managers known to this host.
pub fn status(args: &WorkQueueStatusArgs) -> Result<ExitCode, CommandError> {
    if args.tasks {
        exit_with_usage("list a master's tasks with: muster status --tasks");
    }
    let mut managers = Vec::new();
    for location in locations(args)? {
        let name = location.name()?;
        match fetch_status(&location, Duration::from_secs(args.timeout)) {
            Ok(status) => managers.push((name, status)),
            Err(error) => eprintln!("work_queue_status: {}: {error}", escape_control(&name)),
        }
    }
    let text = match (args.json, args.workers) {
        (true, _) => {
            let all: Vec<Value> = managers.iter().map(manager_json).collect();
            format!("{}\n", json!(all))
        }
        (false, true) => worker_table(&managers),
        (false, false) => manager_table(&managers),
    };
    print(&text)?;
    // An empty list is a failure only if the user asked for a specific address.
    let is_found = !managers.is_empty() || args.manager.address().is_none();
    Ok(if is_found { ExitCode::Success } else { ExitCode::Failed })
}

/// Returns the manager that the options select, or else all managers known to this host.
fn locations(args: &WorkQueueStatusArgs) -> Result<Vec<MasterLocation>, CommandError> {
    let catalog =
        args.catalog.clone().map(|list| muster_session::queue::catalog_addresses(Some(list)));
    let location = args.manager.location(catalog)?;
    if location.address.is_some() || location.project.is_some() {
        return Ok(vec![location]);
    }
    let location_for = |project| MasterLocation { project: Some(project), ..location.clone() };
    let mut projects = projects_here()?;
    projects.extend(muster_session::connect::joined::projects(location.keys.as_deref()));
    projects.sort();
    projects.dedup();
    Ok(projects.into_iter().map(location_for).collect())
}

fn fetch_status(location: &MasterLocation, timeout: Duration) -> Result<StatusReply, CommandError> {
    runtime()?.block_on(async {
        let client = location.connect(timeout).await?;
        let status = client.status().await?;
        client.close().await;
        Ok(status)
    })
}

fn manager_json((name, status): &(String, StatusReply)) -> Value {
    let mut document = status_json::status(Some(name), status);
    if let Some(fields) = document.as_object_mut() {
        for field in ["name", "address"] {
            fields.insert(field.to_owned(), json!(name));
        }
    }
    document
}

fn manager_table(managers: &[(String, StatusReply)]) -> String {
    let mut table = TextTable::new([Left, Left, Right, Right, Right, Right]);
    table.row([&"PROJECT", &"HOST", &"WAITING", &"RUNNING", &"COMPLETE", &"WORKERS"]);
    for (name, status) in managers {
        let tasks = &status.tasks;
        let workers = workers(status).count();
        table.row([name, name, &tasks.waiting, &tasks.leased, &tasks.accounted, &workers]);
    }
    table.to_string()
}

fn worker_table(managers: &[(String, StatusReply)]) -> String {
    let mut table = TextTable::new([Left, Left, Right, Right]);
    table.row([&"HOST", &"SITE", &"RUNNING", &"SLOTS"]);
    for link in managers.iter().flat_map(|(_, status)| workers(status)) {
        table.row([&link.peer.name, &link.peer.site, &link.leased, &link.slots]);
    }
    table.to_string()
}

/// The workers and foremen that are connected to a manager.
pub(super) fn workers(status: &StatusReply) -> impl Iterator<Item = &LinkStatus> {
    let links = status.links.iter();
    links.filter(|link| matches!(link.peer.role, Role::Worker | Role::Foreman))
}
