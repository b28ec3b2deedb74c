//! The ssh tunnel for a user who has joined with `muster join --ssh`. The user's commands reach
//! masters through a relay process on the ssh host.
//!
//! The first command that needs the tunnel logs in and starts a background service. The service is
//! not registered with systemd or cron, so after a reboot no login happens until the user runs a
//! command.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::{env, io};

use muster_host::tasks::Tasks;
use muster_node::daemon::DaemonError;
use muster_node::runtime::runtime;
use muster_proto::diagnostic::CommandError;
use muster_proto::sync::Locked as _;
use muster_session::FileError;
use muster_session::connect::joined;
use muster_transport::keys::JoinedHost;
use muster_transport::route;
use muster_transport::route::{RouteLogin, RouteRequest, RouteSettings, SshRoute};
use tokio::net::{TcpListener, TcpStream};

use super::entrance::Entrance;
use super::heartbeat::{self, Pulse};
use super::known_daemons::Source;
use super::mux::{OpenRequests, Opener, Pipes, splice};
use super::resolver::Resolver;
use super::state::TunnelState;
use crate::remote_site::ssh::Prompts;
use crate::remote_site::{SiteError, install};
use crate::services::Manager;
use crate::services::definition::ServiceDefinition;
use crate::{private_file, services};

/// Runs `join` through a tunnel to `host`, or directly if `host` is `None`. On success, that choice
/// (the "route") is saved in the key directory `keys` for later commands. `invitation` holds the
/// addresses from the join token.
pub fn join_through(
    keys: &Path,
    host: Option<&str>,
    invitation: &[String],
    join: impl FnOnce() -> Result<JoinedHost, CommandError>,
) -> Result<JoinedHost, CommandError> {
    let previous_route = route::read_settings(keys);
    if host.is_none() && previous_route.as_ref().is_none_or(|settings| settings.login.is_none()) {
        return join();
    }
    let program = env::current_exe().map_err(DaemonError::System)?;
    let settings = |invitation: &[String], projects| {
        host.map(|host| RouteSettings {
            projects,
            login: Some(RouteLogin {
                host: host.to_owned(),
                program: program.clone(),
                invitation: invitation.to_vec(),
            }),
        })
    };
    let try_join = || {
        save_route(keys, settings(invitation, Vec::new()))?;
        if let Some(host) = host {
            log_in(keys, host)?;
        }
        let port: Option<u16> = private_file::read(&route::port_file(keys))?;
        let joined = join()?;
        // Write the tunnel's port and settings again. They are stored in the key directory, whose
        // old contents `join` may have moved to a backup.
        port.map(|port| private_file::write(&route::port_file(keys), &port)).transpose()?;
        // `joined::projects` needs the saved route to reach the tunnel. So save the route first,
        // and then save it again with the list of projects.
        save_route(keys, settings(&[], Vec::new()))?;
        save_route(keys, settings(&[], joined::projects(Some(keys))))?;
        Ok(joined)
    };
    let joined = try_join();
    if joined.is_err() {
        save_route(keys, previous_route)?;
    }
    if (joined.is_err() || host.is_none())
        && let Some(service) = services::find_here(&service_name(keys))?
    {
        services::remove(&service)?;
    }
    joined
}

/// Opens the tunnel for a command, unless it is already open. A rejected login is not retried.
pub fn open_for_command(keys: &Path) -> Result<(), CommandError> {
    let Some(route) = SshRoute::of(keys) else {
        return Ok(());
    };
    let Some(RouteLogin { host, .. }) = &route.settings.login else {
        return Ok(());
    };
    // Take a lock so that concurrent commands share one login. Continue without it on file systems
    // that do not support locks.
    let lock =
        File::create(keys.join("route-lock")).map_err(|source| FileError::new(keys, source))?;
    lock.lock().ok();
    if runtime()?.block_on(route.query_tunnel(&RouteRequest::Ping)).is_ok() {
        return Ok(());
    }
    let service = define_service(keys, host)?;
    let can_prompt = Prompts::if_possible() == Prompts::Allowed;
    let state = TunnelState::of(&service);
    let is_rejected = keys.join(REJECTED_FILE).exists();
    // Log in here if the user can type a password and was not rejected before, or if an open shared
    // ssh connection makes a password unnecessary. Otherwise, unless a login was rejected, let the
    // background service try to log in without a password.
    let result =
        if can_prompt && !is_rejected || super::ssh_of(&service)?.shared_connection().is_some() {
            log_in(keys, host)
        } else if is_rejected || state.needs_login() {
            Err(SiteError::Failed(format!("the last login at {host} was rejected")).into())
        } else {
            super::restart(Manager::None, &service, &state.for_one_more_try())
                .and_then(|()| Ok(super::wait_until_open(&service).map(drop)?))
        };
    result.map_err(|error| {
        SiteError::Failed(format!(
            "{error}. To log in again, run `muster join --ssh {host}` and give an empty token"
        ))
        .into()
    })
}

/// Logs in, which may ask for a password, and opens the tunnel.
fn log_in(keys: &Path, host: &str) -> Result<(), CommandError> {
    let service = define_service(keys, host)?;
    if let Err(error) = install::relay(&super::ssh_of(&service)?) {
        if matches!(error, SiteError::LoginRejected(_)) {
            private_file::write(&keys.join(REJECTED_FILE), &true)?;
        }
        return Err(error.into());
    }
    private_file::remove(&keys.join(REJECTED_FILE))?;
    super::restart(Manager::None, &service, &TunnelState::of(&service).for_one_more_try())?;
    super::wait_until_open(&service)?;
    Ok(())
}

fn save_route(keys: &Path, settings: Option<RouteSettings>) -> Result<(), FileError> {
    let path = route::settings_file(keys);
    match settings {
        Some(settings) => private_file::write(&path, &settings),
        None => private_file::remove(&path),
    }
}

fn define_service(keys: &Path, host: &str) -> Result<ServiceDefinition, CommandError> {
    let name = service_name(keys);
    let keys = std::path::absolute(keys).map_err(DaemonError::System)?;
    let arguments = [
        "__site",
        "tunnel",
        &name[super::PERSON_PREFIX.len()..],
        host,
        "--kind=person",
        "--keys",
        &keys.to_string_lossy(),
    ]
    .map(str::to_owned);
    Ok(ServiceDefinition::new(&name, &arguments)?.without_directory())
}

/// Returns a service name that is unique to this key directory and host.
fn service_name(keys: &Path) -> String {
    let file = std::path::absolute(route::port_file(keys)).unwrap_or_default();
    format!(
        "{}{:.8}",
        super::PERSON_PREFIX,
        blake3::hash(file.as_os_str().as_encoded_bytes()).to_hex()
    )
}

/// Accepts connections from the user's commands at `entrance`, and forwards them through the ssh
/// session's `pipes`. Returns when the session ends.
pub(super) async fn serve(
    pipes: Pipes,
    opener: Opener,
    requests: OpenRequests,
    entrance: &Entrance,
    keys: &Path,
) -> io::Result<()> {
    *lock_session() = Some((opener.clone(), Tasks::new()));
    route::set_relay(|address| Box::pin(connect_through_relay(address)));
    let resolver = Resolver::new(Source::Person(keys.to_owned()));
    let pulse = Arc::clone(&pipes.pulse);
    let serve_command = |socket| {
        let resolver = Arc::clone(&resolver);
        let pulse = Arc::<Pulse>::clone(&pulse);
        let opener = opener.clone();
        async move {
            pulse.confirm_after_sleep(&opener).await;
            resolver.serve(socket).await
        }
    };
    tokio::select! {
        ended = pipes.run(yamux::Mode::Client, requests, heartbeat::echo) => ended,
        () = entrance.serve(serve_command) => Ok(()),
    }
}

/// Connects to `address` through the relay. The stream is bridged to a loopback socket pair,
/// because the transport needs a real TCP socket.
async fn connect_through_relay(address: SocketAddr) -> io::Result<TcpStream> {
    let opener = lock_session()
        .as_ref()
        .map(|(opener, _)| opener.clone())
        .ok_or(io::ErrorKind::NotConnected)?;
    let mut stream = opener.open().await?;
    route::write_line(&mut stream, &address).await?;
    route::read_line::<()>(&mut stream).await?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let caller_end = TcpStream::connect(listener.local_addr()?).await?;
    let (bridge_end, peer) = listener.accept().await?;
    if peer != caller_end.local_addr()? {
        return Err(io::Error::other("another process has connected to the socket pair"));
    }
    if let Some((_, tasks)) = &mut *lock_session() {
        tasks.spawn("relayed connection", async { drop(splice(stream, bridge_end).await) });
    }
    Ok(caller_end)
}

/// Locks the current ssh session, and the async tasks that forward its connections.
fn lock_session() -> MutexGuard<'static, Option<(Opener, Tasks)>> {
    static SESSION: Mutex<Option<(Opener, Tasks)>> = Mutex::new(None);
    SESSION.locked()
}

/// A marker file in the key directory that records a rejected login, so that a script does not
/// retry the login with every command.
const REJECTED_FILE: &str = "route-rejected";
