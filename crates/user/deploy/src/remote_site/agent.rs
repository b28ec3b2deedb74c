//! The agent: the process that `muster site add` and `muster site remove` start over ssh on a
//! site's login node.
//!
//! It reads requests from standard input. To set a site up, it joins the federation and then starts
//! the foreman and its pool with the same code as `muster up`.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::{env, fs, io};

use clap::{Args, ValueEnum};
use muster_node::daemon::DaemonError;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_session::FileError;
use muster_session::connect::joined;
use muster_study::dirs;
use muster_transport::identity::{IdentityError, Token};
use muster_transport::keys::confirm_role;
use serde::Serialize;

use super::protocol::{self, Failure, Hello, Request, Wanted};
use super::reach::{Listening, Responder};
use super::ssh::Ssh;
use super::ssh_log::SshLog;
use super::{install, keys, login, removal, repair, supervision};
use crate::cluster::daemon::Daemon;
use crate::cluster::kept_options;
use crate::cluster::site_plan::SiteKind;
use crate::joining::{JoinError, join_with_free_name};
use crate::notice::{Notice, notify};
use crate::pool_site::Site;
use crate::services::definition::{ServiceLocation, this_host};
use crate::services::{self, Manager};
use crate::step::Step;
use crate::tunnel::far_end;
use crate::upgrade::phase::{Phase, outdated_on_any_host};
use crate::waiting::Waiting;

/// Answer the requests of `muster site add` and `muster site remove` on standard input
#[derive(Args, Debug)]
pub struct AgentArgs {
    site: String,
    /// Carry a tunnel over standard input and output
    #[arg(long)]
    tunnel: bool,
    /// Start-up stages that are already complete
    #[arg(long, value_enum)]
    after: Vec<Stage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Stage {
    Login,
    Hop,
    Install,
}

/// Runs the agent after two start-up stages. In the `Login` stage, the agent re-executes itself
/// with a login shell's environment. In the `Hop` stage, it continues over ssh on another login
/// node if the site's foreman runs there.
pub fn run(args: &AgentArgs) -> Result<ExitCode, CommandError> {
    if !args.after.contains(&Stage::Login) {
        let mut command = Command::new(env::current_exe().map_err(DaemonError::System)?);
        login::apply_to(command.args(env::args_os().skip(1)).arg("--after=login"));
        return Err(DaemonError::System(command.exec()).into());
    }
    let site = Site::named(&args.site)?;
    if let ServiceLocation::Elsewhere(host) = Daemon::foreman(&site)?.location()? {
        if !args.after.contains(&Stage::Hop) && hop(args, &host).unwrap_or(false) {
            return Ok(ExitCode::Success);
        }
        notify(&Notice::OtherLoginNode { site: site.name.clone(), here: this_host(), host });
        if args.tunnel {
            return Ok(ExitCode::Failed);
        }
    }
    // This Unix account may hold several sets of keys. Use the site's set from now on.
    keys::select(&site)?;
    if args.tunnel {
        let supervise = move || supervision::keep_services_running(&site);
        far_end::run_at_site(&dirs::keys()?, supervise).map_err(DaemonError::System)?;
    } else {
        serve(args, &site)?;
    }
    Ok(ExitCode::Success)
}

/// Hands the session to an agent on another login node with the same home directory. Returns
/// whether that has worked.
///
/// A tunnel does not repeat a login that the other node has rejected, until the user has run a
/// command that needs an agent.
fn hop(args: &AgentArgs, host: &str) -> io::Result<bool> {
    let program = env::current_exe()?.display().to_string();
    let mut arguments =
        Vec::from([&program, "__site", "agent", &args.site, "--after=hop"].map(str::to_owned));
    arguments.extend(args.tunnel.then(|| "--tunnel".to_owned()));
    let _waiting =
        Waiting::for_event(&format!("the login node {host}, which has the site's services"));
    let mut command = Ssh::plain(host).unattended(&arguments)?;
    let rejected = super::ssh::private_dir()?.join(format!("rejected-{}-{host}", this_host()));
    if !args.tunnel {
        fs::remove_file(rejected).ok();
        return Ok(command.status()?.success());
    }
    if rejected.exists() {
        return Ok(false);
    }
    // Keep the messages from the keeper, which would take them for those of its own login.
    let log = tempfile::NamedTempFile::new()?;
    let is_success = command.stderr(log.reopen()?).status()?.success();
    if !is_success && SshLog::read(log.path()).rejection().is_some() {
        fs::write(rejected, "")?;
    }
    Ok(is_success)
}

fn serve(args: &AgentArgs, site: &Site) -> Result<(), FileError> {
    if args.after.contains(&Stage::Install) {
        // Answer the request that has started this process.
        send_result(Ok(()))?;
    } else {
        // The probe port is 0, because only the relay of a user's tunnel opens one.
        send(&Hello::new(0))?;
    }
    let mut responders = Vec::new();
    let mut suspension = None;
    // The federation whose owner upgrades the site.
    let mut upgrading = None;
    while let Some(request) = protocol::receive(&mut io::stdin().lock()) {
        // Close the test ports that `check` opened, so that the daemons can bind them.
        responders.drain(..).for_each(Responder::stop);
        if let Err(error) = keys::check_name(site) {
            send_result(Err::<(), _>(error))?;
            continue;
        }
        // Do not suspend the tunnel's repairs during this wait, because the other node may return.
        let is_site_add = matches!(request, Request::Check(_));
        let abandoned_node =
            is_site_add.then(|| supervision::find_abandoned_node(site).ok()?).flatten();
        suspension = suspension.or_else(|| supervision::suspend(site));
        match request {
            Request::Repair(addresses) => send_result(repair::repair_local_site(site, &addresses)),
            Request::Check(wanted) => {
                send_result(check(site, &wanted, &mut responders).and_then(|ports| {
                    abandoned_node
                        .map_or(Ok(()), |node| supervision::move_foreman_here(site, node))?;
                    Ok(ports)
                }))
            }
            Request::SetUp(wanted, tokens) => send(
                &join(site, &wanted, &tokens)
                    .and_then(|joined| Ok([joined, set_up(site, &wanted)?].concat())),
            ),
            Request::ListStandbys => send_result(removal::list_standbys(site)),
            Request::PrepareUpgrade { federation } => {
                send_result(prepare_upgrade(site, upgrading.insert(federation)))
            }
            Request::Upgrade(Phase::Install) => {
                send_result(install_upgrade(site, upgrading.as_deref()))
            }
            Request::Upgrade(phase) => send_result(phase.run()),
            Request::Drain => send_result(removal::drain(site)),
            Request::RemoveServices => send_result(removal::remove_services(site)),
            Request::RemoveRest => send_result(removal::remove_replica_and_keys(site)),
        }?;
    }
    Ok(())
}

/// Fails if the site belongs to another federation, or an outdated service belongs to another login
/// node. Returns the site's projects.
fn prepare_upgrade(site: &Site, federation: &str) -> Result<Vec<String>, CommandError> {
    keys::check_federation(site, federation)?;
    for service in outdated_on_any_host()? {
        services::find_here(service.name())?;
    }
    services::projects()
}

/// Makes the site trust the owner of `federation`. If this process runs an uploaded executable,
/// installs it, and continues the session in the installed executable. The services that the agent
/// starts then have a lasting path.
fn install_upgrade(site: &Site, federation: Option<&str>) -> Result<(), CommandError> {
    if let Some(federation) = federation
        && joined::host(None).is_some()
    {
        keys::trust_owner(site, federation)?;
    }
    let Some(program) = install::keep_upload().map_err(DaemonError::System)? else {
        return Ok(());
    };
    let error = Command::new(program).args(env::args_os().skip(1)).arg("--after=install").exec();
    Err(DaemonError::System(error).into())
}

fn send_result(result: Result<impl Serialize, CommandError>) -> Result<(), FileError> {
    send(&result.map_err(Failure::from))
}

fn send(message: &impl Serialize) -> Result<(), FileError> {
    protocol::send(&mut io::stdout(), message).map_err(FileError::of_stdout)
}

/// Validates the requested setup. For a new replica or standby, also opens the daemon's port so
/// that the user's host can test whether the port is reachable.
fn check(
    site: &Site,
    wanted: &Wanted,
    responders: &mut Vec<Responder>,
) -> Result<Vec<Listening>, CommandError> {
    keys::check_federation(site, &wanted.federation)?;
    kept_options::plan(site, SiteKind::Joined, wanted.pool, &wanted.options)?;
    let mut ports = Vec::new();
    for (option, is_requested, daemon) in [
        ("--replica", wanted.has_replica, Daemon::catalog()?),
        ("--standby", wanted.has_standby, Daemon::master(&wanted.project)?),
    ] {
        if is_requested && daemon.installed.is_none() {
            daemon.refuse_manual_start()?;
            let (responder, listening) =
                Responder::start(option, daemon.port()).map_err(DaemonError::System)?;
            if listening.port != daemon.port() {
                daemon.prefer_port(listening.port)?;
            }
            responders.push(responder);
            ports.push(listening);
        }
    }
    Ok(ports)
}

/// Joins the federation. `tokens` holds `(role, invitation)` pairs. A role is skipped if the
/// agent's Unix account already has it.
fn join(site: &Site, wanted: &Wanted, tokens: &[(String, String)]) -> Result<Vec<Step>, Failure> {
    let _waiting = Waiting::for_event("the site to connect to the federation");
    let dir = dirs::keys().map_err(CommandError::from)?;
    let mut steps = Vec::new();
    let saved_addresses =
        || joined::host(None).map(|host| std::collections::BTreeSet::from_iter(host.parents()));
    let previous_addresses = saved_addresses();
    keys::save_site_settings(wanted)?;
    keys::trust_owner(site, &wanted.federation)?;
    for (role, token) in tokens {
        let token = token.parse::<Token>().map_err(|error| Failure::Other(error.to_string()))?;
        if confirm_role(&dir, &token, role).is_none() {
            match join_with_free_name(&dir, &token, false) {
                Ok(host) => steps.push(Step::Joined(host.credentials.peer().clone())),
                Err(JoinError::Identity(IdentityError::Unreachable(reason))) => {
                    return Err(Failure::NoRoute(reason));
                }
                Err(error) => return Err(CommandError::from(error).into()),
            }
        }
    }
    // Daemons read the account's keys and addresses only at startup, so stop the daemons that are
    // now out of date. `set_up` starts them again.
    let mut outdated = Vec::new();
    if !steps.is_empty() || saved_addresses() != previous_addresses {
        outdated.push(Daemon::foreman(site)?);
    }
    if !steps.is_empty() {
        outdated.extend([Daemon::catalog()?].into_iter().chain(Daemon::standbys()?));
    }
    outdated.iter().flat_map(|daemon| &daemon.installed).try_for_each(services::stop_process)?;
    Ok(steps)
}

fn set_up(site: &Site, wanted: &Wanted) -> Result<Vec<Step>, CommandError> {
    crate::services::environment::warn_of_fatal_limits();
    let manager = Manager::find_persistent();
    let project = &wanted.project;
    let catalog = Daemon::catalog()?;
    let mut steps = Vec::new();
    if wanted.has_replica || catalog.installed.is_some() {
        steps.push(Step::Daemon(
            catalog.start(manager, &["catalog", "start", "--site", &site.name])?,
        ));
    }
    for standby in Daemon::standbys()? {
        steps.extend(standby.start_if_installed(manager)?);
    }
    let master = Daemon::master(project)?;
    if wanted.has_standby && !master.has_argument("--standby") {
        steps.push(Step::Daemon(
            master.start(manager, &["master", "--project", project, "--standby"])?,
        ));
    }
    removal::cancel_drain(site)?;
    steps.extend(crate::cluster::reserves::set_default_rule(site)?);
    steps.extend(kept_options::plan(site, SiteKind::Joined, wanted.pool, &wanted.options)?.apply(
        manager,
        Some(project),
        None,
    )?);
    Ok(steps)
}
