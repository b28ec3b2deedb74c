//! `muster down`: stops what `muster up` has started.

use clap::Args;
use muster_frontend::connect::find_master::projects_here;
use muster_frontend::connect::find_master::{CONNECT_TIMEOUT, MasterLocation, find_on_this_host};
use muster_frontend::connect::joined;
use muster_frontend::records::dirs;
use muster_node::daemon::StoppedMaster;
use muster_node::pools::PoolDir;
use muster_pool::{Definition, Desired};
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::text::quantity::counted;
use muster_proto::wire::StandbyState;

use crate::args::offered_data::OfferedDataArgs;
use crate::args::values::parse_name;
use crate::output::{print, shell_quote};
use crate::pool_site::{Site, wait_for_removal};
use crate::runtime::runtime;
use crate::services;

/// Stop a project that `muster up` has started, and cancel the jobs of its pools
///
/// Tasks and results are kept, and `muster up` continues with them. Tasks that are running save their checkpoints, and run again then.
#[derive(Args, Debug)]
pub struct DownArgs {
    /// Name of the project [default: the only one that is up]
    #[arg(value_parser = parse_name)]
    name: Option<String>,
}

/// Removes the pools, the foreman and the master, in the order in which results travel.
pub fn down(args: &DownArgs) -> Result<ExitCode, CommandError> {
    let Some(name) = args
        .name
        .clone()
        .map_or_else(only_project, |it| Ok(Some(it)))?
    else {
        return print("no project is up\n");
    };
    let foreman = services::find_here(&services::foreman_name(&name))?;
    let master = services::find_here(&services::master_name(&name))?;
    let state_dir = dirs::state()?.join("masters").join(&name);
    if master.is_none() && projects_here()?.contains(&name) {
        return Err(DownError::StartedByHand(name).into());
    }
    if master.is_none() && !state_dir.exists() {
        return Err(DownError::Unknown(name).into());
    }
    let has_other_master = has_other_master(&name);
    remove_pools(&Site::named(&name)?)?;
    for service in foreman.iter().chain(&master) {
        services::remove(service)?;
    }
    if has_other_master {
        return print(&format!(
            "{name} is down on this host, and goes on with its master on another one; there, \
             `muster service remove {}` stops it\n",
            services::master_name(&name)
        ));
    }
    let kept = StoppedMaster::read(&state_dir).map_or_else(String::new, |queue| {
        format!(
            " with {} and {} to fetch",
            counted(queue.open_tasks, "waiting task"),
            counted(queue.undelivered, "result")
        )
    });
    let data = foreman.map(|it| OfferedDataArgs::words_among(it.words()));
    let words = shell_quote(&[vec![name.clone()], data.unwrap_or_default()].concat());
    print(&format!(
        "{name} is down{kept}; `muster up {words}` starts it again\n"
    ))
}

/// Whether the project has a standby that takes over, or its primary on another host.
fn has_other_master(name: &str) -> bool {
    let primary = MasterLocation {
        project: Some(name.to_owned()),
        ..MasterLocation::default()
    };
    let asked = async {
        let client = primary.connect(CONNECT_TIMEOUT).await.ok()?;
        let standby = client.status().await.ok().and_then(|it| it.standby);
        client.close().await;
        let is_elsewhere = find_on_this_host(name).ok()?.is_none();
        Some(is_elsewhere || standby.is_some_and(|it| it.state == StandbyState::InSync))
    };
    // A standby needs a catalog.
    joined::catalog(None).is_some() && runtime().is_ok_and(|it| it.block_on(asked) == Some(true))
}

/// Returns the project whose master is a service, if there is one.
fn only_project() -> Result<Option<String>, CommandError> {
    let mut projects = services::projects()?;
    if projects.len() > 1 {
        return Err(DownError::Ambiguous(projects.join(", ")).into());
    }
    Ok(projects.pop())
}

fn remove_pools(site: &Site) -> Result<(), CommandError> {
    let pools = PoolDir::all(&site.pools());
    let mut names = Vec::new();
    for dir in &pools {
        let definition = Definition {
            desired: Desired::Removed,
            ..dir.definition()?
        };
        dir.define(&definition)?;
        names.push(definition.name);
    }
    for (dir, name) in pools.iter().zip(names) {
        wait_for_removal(site, dir)?;
        print(&format!(
            "pool {name} is removed; it has no jobs any more\n"
        ))?;
    }
    Ok(())
}

/// The project to stop is not found.
#[derive(Debug, thiserror::Error)]
enum DownError {
    #[error("there is no project {0} on this host; `muster service list` shows what is up")]
    Unknown(String),
    #[error("several projects are up: give one of {0}")]
    Ambiguous(String),
    #[error("the master of {0} was not started by `muster up`: stop it with `kill`")]
    StartedByHand(String),
}

impl Diagnostic for DownError {
    fn code(&self) -> &'static str {
        "MU0204"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}
