//! `muster up`: starts or repairs a project on this cluster. It installs a master, a foreman and a
//! worker pool; the site and the pool are named after the project.

use std::fs::File;
use std::net::SocketAddr;

use clap::Args;
use muster_deploy::cluster::batch_system::PoolChoice;
use muster_deploy::cluster::daemon::{Daemon, start_catalog};
use muster_deploy::cluster::site_plan::{SiteKind, SitePlan};
use muster_deploy::cluster::{ClusterError, account, kept_options, primary};
use muster_deploy::options::site_options::GivenOptions;
use muster_deploy::pool_site::Site;
use muster_deploy::services::{self, Manager};
use muster_deploy::step::Step;
use muster_deploy::upgrade::upgrade_all;
use muster_deploy::{replace_host, tunnel};
use muster_host::machine::non_empty_variable;
use muster_pool::{BatchSystem, Definition};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::{Role, Span};
use muster_session::connect::joined;
use muster_store::FileSystem;
use muster_transport::catalog::addresses::same_host_address;

use crate::args::values::parse_name;
use crate::output::{print, print_steps, wait_for};

/// Start a project on this cluster: a master, a foreman, and a pool of workers
///
/// The master and foreman run as services, so they keep running after you log out. While tasks are
/// waiting, the pool submits workers to this host's batch system. If there is no batch system, a
/// worker runs on this host. Repeat the command to change the pool, or after a reboot. Sites
/// added with `muster site add` are restarted too. A tunnel that needs a login prompts you.
/// `muster down` stops everything.
///
/// With a new executable, the command upgrades all projects on this host and all sites that ssh
/// reaches. Running tasks continue from their checkpoints, or run again.
///
/// Options that you omit keep their values, also after `muster down`. To unset an option, give it
/// an empty value, as in `--prolog=`. `--confine=no` turns a flag off, and `-- ''` removes the
/// options for the batch system.
#[derive(Args, Debug)]
pub struct UpArgs {
    /// Name of the project, its site and its pool
    #[arg(value_parser = parse_name)]
    name: String,
    /// Where to start workers [default: as before, or the batch system detected on this host, or
    /// local]
    #[arg(long = "pool", value_name = "SYSTEM", value_enum)]
    system: Option<PoolChoice>,
    #[command(flatten)]
    options: GivenOptions,
}

/// Starts the project's missing services and updates those whose settings have changed.
pub fn up(args: &UpArgs) -> Result<ExitCode, CommandError> {
    muster_deploy::services::environment::warn_of_fatal_limits();
    let name = &args.name;
    let choice = args.system.unwrap_or(PoolChoice::Auto);
    let plan_site = |kind| kept_options::plan(&Site::named(name)?, kind, choice, &args.options);
    // This account has joined as a remote site, and the master runs elsewhere.
    if account::is_joined_site_only(name)? {
        print_steps(upgrade_all()?.steps)?;
        return up_without_master(&plan_site(SiteKind::Joined)?);
    }
    // "home" is the site name in a master's certificate.
    account::may_run(Role::Master, "home").map_err(ClusterError::MayNotRunMaster)?;
    Daemon::master(name)?.on_this_host()?;
    let upgrade = upgrade_all()?;
    print_steps(upgrade.steps)?;
    if let Err(error) = muster_study::startup_variables::record() {
        tracing::warn!(%error, "cannot record the names of the exported variables");
    }
    // An account that may not run a foreman starts only the master.
    let has_site = account::may_run(Role::Foreman, name).is_ok();
    let site = has_site.then(|| plan_site(SiteKind::OfProject)).transpose()?;
    let service_manager = Manager::find_persistent();
    prepare_catalog(name, service_manager)?;
    stop_unregistered_master(name)?;
    // If this host was just restored from a backup, take over from the host that it replaces.
    print_steps(replace_host::finish(service_manager, name)?)?;
    let started = Daemon::master(name)?.start(service_manager, &["master", "--project", name])?;
    print_steps([Step::Daemon(started.clone())])?;
    let location = primary::of_project(name);
    let event = format!(
        "the primary master of {name} to answer; after a take-over, it is on the standby's host"
    );
    wait_for(&event, PRIMARY_TIMEOUT, || primary::status(&location))
        .ok_or_else(|| ClusterError::NoPrimary(name.clone()))?;
    if !primary::is_here(name) {
        print("         it is the standby now; `muster master hand-over` makes it the primary\n")?;
    }
    if let Some(site) = &site {
        let parent = started.address.parse::<SocketAddr>().ok().map(same_host_address);
        print_steps(site.apply(service_manager, Some(name), parent)?)?;
        primary::wait_for_site(&location, name)?;
    } else {
        note_missing_site(name)?;
    }
    tunnel::start_all(service_manager)?;
    let repairs = muster_deploy::remote_site::repair::repair_all(&location, upgrade.missed)?;
    let not_ready = Vec::from_iter(repairs.iter().filter_map(|step| {
        if let Step::SiteNotReady { site, .. } = step { Some(site.clone()) } else { None }
    }));
    print_steps(repairs)?;
    print(&describe_next_steps(name, &not_ready, site.as_ref().and_then(SitePlan::pool)))
}

/// Starts the services of a site that `muster site add` has set up.
fn up_without_master(site: &SitePlan) -> Result<ExitCode, CommandError> {
    let service_manager = Manager::find_persistent();
    for daemon in [Daemon::catalog()?].into_iter().chain(Daemon::standbys()?) {
        print_steps(daemon.start_if_installed(service_manager)?)?;
    }
    print_steps(site.apply(service_manager, None, None)?)
}

/// Starts this user's catalog replica, if a replica is installed. Creates a catalog when the user
/// starts a second project, because sites can discover additional masters only through a catalog.
fn prepare_catalog(name: &str, service_manager: Manager) -> Result<ExitCode, CommandError> {
    let has_other_project = services::projects()?.iter().any(|other| other != name);
    if joined::catalog(None).is_none() {
        if joined::host(None).is_some() {
            // Contact each master, so that this host learns of a catalog created after it joined.
            for project in joined::projects(None) {
                primary::status(&primary::of_project(&project));
            }
        } else if has_other_project && non_empty_variable("MUSTER_CATALOG").is_none() {
            return print_steps(start_catalog(service_manager)?);
        }
    }
    print_steps(Daemon::catalog()?.start_if_installed(service_manager)?)
}

/// Stops an invited person's master if it was started before there was a catalog, because no site
/// can find it. `up` then starts it again.
fn stop_unregistered_master(name: &str) -> Result<(), CommandError> {
    if let Some(service) = &Daemon::master(name)?.installed
        && joined::host(None).is_some()
        && joined::registered_projects(None)
            .is_some_and(|names| names.iter().all(|other| other != name))
    {
        services::stop_process(service)?;
    }
    Ok(())
}

fn note_missing_site(name: &str) -> Result<ExitCode, CommandError> {
    if joined::catalog(None).is_none() && non_empty_variable("MUSTER_CATALOG").is_none() {
        eprintln!(
            "muster: warning: no site can find {name}, because the federation has no catalog. Ask its \
             owner to run `muster service install catalog start`, and then repeat this command"
        );
    }
    print(
        "pool     none, and no data: this account runs only a master, and the federation's sites run its tasks\n",
    )
}

/// Returns the commands to try next.
fn describe_next_steps(name: &str, not_ready: &[String], pool: Option<&Definition>) -> String {
    let state = if not_ready.is_empty() {
        "is ready".to_owned()
    } else {
        format!("is running, but without {}", not_ready.join(", "))
    };
    let mut text = format!(
        "\n{name} {state}.\n  try it:   muster run --on {name} echo hello {{}} ::: world\n  \
         stop it:  muster down {name}\n"
    );
    let file_system = File::open(".").and_then(FileSystem::of);
    let reason = if pool.is_some_and(|pool| pool.system == BatchSystem::Local) {
        Some("Tasks run on this host")
    } else if file_system.is_ok_and(FileSystem::is_remote) {
        Some("This directory is on a shared file system")
    } else {
        None
    };
    if let Some(reason) = reason {
        text += &format!(
            "{reason}: with --in-place, tasks run in this directory and no file is copied.\n"
        );
    }
    text
}

/// How long to wait for the primary master to answer. Long enough for the catalog to elect a
/// leader, and then for a standby master to take over.
const PRIMARY_TIMEOUT: Span = Span::secs(30);
