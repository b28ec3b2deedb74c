//! `muster down`: stops what `muster up` has started.
//!
//! Two mechanisms keep a project running when its master disappears, so this command disables both.
//! A standby master on another host would take over. Each site would also start its reserve.

use clap::Args;
use muster_deploy::cluster::batch_system::PoolChoice;
use muster_deploy::cluster::daemon::{Daemon, with_listen_option};
use muster_deploy::cluster::site_plan::{SiteKind, has_custom_options};
use muster_deploy::cluster::{account, kept_options, primary, reserves};
use muster_deploy::options::offered_data::OfferedDataArgs;
use muster_deploy::options::pool_words::{pool_add_arguments, pool_arguments};
use muster_deploy::pool_site::{Site, remove_pools};
use muster_deploy::services::{self, Manager, own_catalog};
use muster_node::daemon::read_spool;
use muster_node::pools::PoolDir;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::text::quantity::counted;
use muster_proto::wire::copies::CopyRequest;
use muster_proto::{Role, Span};
use muster_session::connect::find_master::projects_here;
use muster_session::connect::joined;
use muster_session::connect::stopped_master::StoppedMaster;

use crate::args::KeysArgs;
use crate::args::values::parse_name;
use crate::output::{Waiting, print, shell_quote, wait_for};

/// Stop a project that `muster up` has started, and cancel the jobs of its pools
///
/// Tasks and results are kept. Running tasks save their checkpoints, and run again when you restart
/// the project. A standby does not take over. This command prints the `muster up` command that
/// restarts the project.
#[derive(Args, Debug)]
pub struct DownArgs {
    /// Name of the project, or of a site without a master; optional if only one is running
    #[arg(value_parser = parse_name)]
    name: Option<String>,
}

/// Removes the pools, then the foreman, then the master. Results flow in that direction, so each
/// part can still pass its last results on.
pub fn down(args: &DownArgs) -> Result<ExitCode, CommandError> {
    let Some(name) = args.name.clone().map_or_else(default_target, |name| Ok(Some(name)))? else {
        return print("no project is up\n");
    };
    // Fail before changing anything if either service cannot be managed from this host.
    services::find_here(&services::foreman_name(&name))?;
    services::find_here(&services::master_name(&name))?;
    let site = Site::named(&name)?;
    let foreman = Daemon::foreman(&site)?;
    let master = Daemon::master(&name)?;
    // `name` is either a site that joined another host's federation, or a project on this host.
    let kind =
        if account::is_joined_site_only(&name)? { SiteKind::Joined } else { SiteKind::OfProject };
    if master.installed.is_none() && projects_here()?.contains(&name) {
        return Err(DownError::StartedByHand(name).into());
    }
    if kind == SiteKind::OfProject && master.installed.is_none() && !master.state_dir.exists() {
        return Err(DownError::Unknown(name).into());
    }
    let restart_command = build_restart_command(&site, kind, &master, &foreman)?;
    // Contact the standby first, so that nothing has changed if this step fails.
    let remote_master = hold_back_standby(&master)?;
    if remote_master != RemoteMaster::KeepsRunning {
        reserves::withdraw_from_sites(&master)?;
    }
    kept_options::remember(&site, kind)?;
    for pool in remove_pools(&site, &PoolDir::all(&site.pools_dir()))? {
        print(&format!("pool {pool} is removed; it has no jobs any more\n"))?;
    }
    // Drop the reserve only after the pools are gone, so that no master refills it.
    reserves::drop_at_site(&site)?;
    foreman.uninstall()?;
    if remote_master == RemoteMaster::HeldBack {
        // Repeat `hold_back_standby`'s request, which may have expired while the pools' jobs were
        // ending.
        primary::request(&primary::of_project(&name), &CopyRequest::PrepareStop)?;
    }
    master.uninstall()?;
    remove_unused_catalog()?;
    warn_of_other_projects_files(&site);
    if kind == SiteKind::OfProject {
        deregister_site(&site)?;
    }
    if remote_master == RemoteMaster::KeepsRunning {
        return print(&format!(
            "{name} is down on this host only, because its master on another host is in charge; `{restart_command}` starts it here again\n"
        ));
    }
    let queue_summary = StoppedMaster::read(&master.state_dir).map_or_else(String::new, |queue| {
        format!(
            " with {} and {} to fetch",
            counted(queue.open_tasks, "waiting task"),
            counted(queue.undelivered, "result")
        )
    });
    print(&format!("{name} is down{queue_summary}; `{restart_command}` starts it again\n"))
}

/// What happens to the project's master on another host.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RemoteMaster {
    None,
    /// The other master is a standby, and waits for the next `muster up`.
    HeldBack,
    /// The other master is in charge, so the project goes down on this host only.
    KeepsRunning,
}

/// Keeps the standby on another host from taking over when this host's master stops. A standby that
/// has already taken over is first made to hand the project back.
///
/// If this host's master was itself installed with `--standby`, the other master is left in charge,
/// and the result is `KeepsRunning`.
fn hold_back_standby(master: &Daemon) -> Result<RemoteMaster, CommandError> {
    if master.has_argument("--standby") {
        return Ok(RemoteMaster::KeepsRunning);
    }
    if master.installed.is_none() || !may_have_standby(master) {
        return Ok(RemoteMaster::None);
    }
    let _waiting = Waiting::for_event("the standby to be told that the project stops");
    // (Re)start the master first, because it may have crashed or may run a release without
    // `PrepareStop`.
    master.start_if_installed(Manager::find_persistent())?;
    let location = primary::of_project(&master.name);
    if wait_for("the primary master to answer", Span::secs(20), || primary::status(&location))
        .is_none()
    {
        return Ok(RemoteMaster::KeepsRunning);
    }
    if !primary::is_here(&master.name) {
        if !primary::wait_for_standby(&location) {
            return Err(DownError::PrimaryElsewhere(master.name.clone()).into());
        }
        primary::hand_over(&location)?;
    }
    primary::request(&location, &CopyRequest::PrepareStop)?;
    Ok(RemoteMaster::HeldBack)
}

fn may_have_standby(master: &Daemon) -> bool {
    let has_standby = || {
        primary::status(&primary::of_project(&master.name))
            .is_some_and(|status| status.standby.is_some())
    };
    muster_node::daemon::is_paired(&master.state_dir)
        || joined::catalog(None).is_some() && has_standby()
}

/// Returns the shell command that brings back the services and pools with all their options.
fn build_restart_command(
    site: &Site,
    kind: SiteKind,
    master: &Daemon,
    foreman: &Daemon,
) -> Result<String, CommandError> {
    let install =
        |daemon: &Daemon| format!("muster service install {}", shell_quote(daemon.arguments()));
    let mut commands = Vec::new();
    let mut up_args = vec![site.name.clone()];
    if master.installed.is_some()
        && master.arguments() != with_listen_option(&["master", "--project", &site.name])
    {
        commands.push(install(master));
    }
    if has_custom_options(foreman, kind) {
        commands.push(install(foreman));
    } else {
        up_args.extend(OfferedDataArgs::data_arguments_in(foreman.arguments()));
    }
    let main_pool =
        kind.main_pool(site, PoolChoice::Auto)?.filter(|pool| PoolChoice::can_name(&pool.system));
    if let Some(pool) = &main_pool {
        up_args.push(format!("--pool={}", pool.system.name()));
        up_args.extend(pool_arguments(pool, kind.default_overlay()));
    } else if foreman.installed.is_some() {
        up_args.push("--pool=none".to_owned());
    }
    commands.push(format!("muster up {}", shell_quote(&up_args)));
    for dir in PoolDir::all(&site.pools_dir()) {
        let pool = dir.definition()?;
        if Some(&pool) != main_pool.as_ref() {
            commands.push(format!(
                "muster pool add {}",
                shell_quote(&pool_add_arguments(&site.name, &pool))
            ));
        }
    }
    Ok(commands.join(" && "))
}

/// Stops the catalog once nothing can need it. `muster up` starts a catalog automatically when the
/// user brings up a second project.
fn remove_unused_catalog() -> Result<(), CommandError> {
    let catalog = Daemon::catalog()?;
    // The catalog is unused if it is the last service, has the default options, and no other host
    // belongs to the federation.
    if let [only_service] = &services::definition::of_current_keys()?[..]
        && catalog.arguments() == with_listen_option(&["catalog", "start"])
        && joined::host(None).is_none()
        && (KeysArgs { keys: None })
            .authority()?
            .members()?
            .iter()
            .all(|member| member.revoked.is_some())
    {
        let address = only_service.last_address().unwrap_or_default();
        catalog.uninstall()?;
        own_catalog::forget(&address)?;
    }
    Ok(())
}

/// Tells the masters of this user's other projects to forget the site, because it was stopped on
/// purpose. A project is not told if the site still holds some of that project's files.
fn deregister_site(site: &Site) -> Result<(), CommandError> {
    let spool = read_spool(&site.state_dir).unwrap_or_default();
    for project in services::projects()? {
        if spool.projects_with_files().iter().all(|other| **other != *project) {
            let forget = async {
                let client =
                    primary::of_project(&project).connect(std::time::Duration::ZERO).await?;
                client.forget_site(site.name.clone()).await?;
                Ok::<_, CommandError>(client.status().await?)
            };
            // Ignore errors. An unreachable project later lists the site as lost and tells the user
            // what to do.
            crate::runtime::runtime()?.block_on(forget).ok();
        }
    }
    Ok(())
}

fn warn_of_other_projects_files(site: &Site) {
    let spool = read_spool(&site.state_dir).unwrap_or_default();
    for project in spool.projects_with_files().into_iter().filter(|project| *project != site.name) {
        eprintln!(
            "muster: warning: this site keeps files of the project {project}, which gets them when the site is up again"
        );
    }
}

/// Returns what `muster down` stops if no name is given. The first choice is the project whose
/// primary master runs as a service. The second is the site that this user joined as a foreman, and
/// the last is a project that has only its standby here.
fn default_target() -> Result<Option<String>, CommandError> {
    let mut projects = services::projects()?;
    if projects.len() > 1 {
        return Err(DownError::Ambiguous(projects.join(", ")).into());
    }
    let site = account::identities()
        .into_iter()
        .find(|membership| membership.role == Role::Foreman)
        .map(|membership| membership.site);
    let site =
        site.filter(|site| services::definition::open(&services::foreman_name(site), None).is_ok());
    let is_standby =
        |name: &String| Daemon::master(name).is_ok_and(|master| master.has_argument("--standby"));
    Ok(projects.pop().filter(|name| site.is_none() || !is_standby(name)).or(site))
}

/// Why the project cannot be stopped.
#[derive(Debug, thiserror::Error)]
enum DownError {
    #[error("there is no project {0} on this host; `muster service list` shows what is up")]
    Unknown(String),
    #[error("several projects are up: give one of {0}")]
    Ambiguous(String),
    #[error("the master of {0} was not started by `muster up`: stop it with `kill`")]
    StartedByHand(String),
    #[error(
        "the standby of {0} has taken over, and this host has not caught up with it yet; try again when `muster status` shows it in sync"
    )]
    PrimaryElsewhere(String),
}

impl Diagnostic for DownError {
    fn code(&self) -> &'static str {
        "MU0204"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}
