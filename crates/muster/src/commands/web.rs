//! `muster web`: serves a running project's web dashboard and metrics.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use clap::Args;
use muster_monitor::web::{Access, ServedProjects, Server, parse_token};
use muster_monitor::{CatalogFollower, ProjectFollower};
use muster_node::daemon::service_dir;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_session::connect::find_master::{CONNECT_TIMEOUT, MasterLocation};
use muster_session::{FileError, user_credentials};
use muster_transport::identity::Credentials;
use muster_transport::keys::keep_renewed;
use tokio::net::TcpListener;
use tokio::task::{LocalSet, spawn_local};

use crate::args::{MasterAddressArgs, exit_with_parent};
use crate::output::print;
use crate::runtime::{Interrupt, runtime};

/// Show a project and its federation in the browser: progress, workers, sites, failures, and why
/// tasks are waiting
///
/// With a catalog, the dashboard shows all projects, so you do not need to name one. The printed
/// URL contains an access token, and so does the address of each page. The dashboard is read-only.
/// Prometheus can scrape /metrics, using the token as a bearer token.
#[derive(Args, Debug)]
pub struct WebArgs {
    #[command(flatten)]
    master: MasterAddressArgs,
    /// Address to serve the dashboard on; connections from other computers are not encrypted
    #[arg(long, value_name = "ADDR:PORT", default_value_t = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0))]
    listen: SocketAddr,
    /// Use this access token instead of generating a new token, so that existing URLs stay valid
    #[arg(long, value_name = "TEXT", env = "MUSTER_WEB_TOKEN", hide_env_values = true, value_parser = parse_token)]
    token: Option<String>,
    /// Exit when the parent process with this PID exits.
    #[arg(long, value_name = "PID", hide = true)]
    with_parent: Option<u32>,
}

/// Serves the dashboard until interrupted.
pub fn web(args: &WebArgs) -> Result<ExitCode, CommandError> {
    if args.with_parent.is_some() {
        exit_with_parent(args.with_parent)?;
    }
    let master = args.master.with_runs();
    let replicas = master.catalog.replicas_or_joined(master.keys.as_deref());
    let project = match master.name() {
        Ok(name) => Some(name),
        // With a catalog, no project needs to be selected, because all projects are shown.
        Err(_) if master.project.is_none() && replicas.is_some() => None,
        Err(error) => return Err(error),
    };
    let runtime = runtime()?;
    runtime.block_on(LocalSet::new().run_until(async {
        let mut interrupt = Interrupt::listen()?;
        let to_bind_error = |source| FileError::new(args.listen.to_string(), source);
        let (previous_address, previous_token) =
            previous_address_and_token().filter(|_| args.with_parent.is_none()).unzip();
        let previous_address = previous_address
            .filter(|address| args.listen.port() == 0 && address.ip() == args.listen.ip());
        // Try the previous address first, and fall back to `--listen`.
        let candidates = Vec::from_iter(previous_address.into_iter().chain([args.listen]));
        let listener = TcpListener::bind(&candidates[..]).await.map_err(to_bind_error)?;
        let address = listener.local_addr().map_err(to_bind_error)?;
        let access = Access::new(address, args.token.clone().or(previous_token))?;
        let projects = open_projects(&master, project, replicas).await?;
        print(&format!("{}\n", access.link()))?;
        if args.with_parent.is_none() {
            service_dir::announce(&access.link());
        }
        let server = Server::new(projects, access);
        tokio::select! {
            () = server.serve(listener) => {}
            () = interrupt.received() => {}
        }
        Ok(ExitCode::Success)
    }))
}

/// If this process runs as a service, returns the address and token from before the service's
/// restart, so that the dashboard's URL stays valid.
fn previous_address_and_token() -> Option<(SocketAddr, String)> {
    let (_, link) = service_dir::last_ready(&service_dir::own()?)?;
    let (address, token) = link.strip_prefix("http://")?.split_once("/?token=")?;
    Some((address.parse().ok()?, token.to_owned()))
}

/// Connects to the master of `project`, and prepares to ask the catalog at `replicas`.
async fn open_projects(
    master: &MasterAddressArgs,
    project: Option<String>,
    replicas: Option<Vec<String>>,
) -> Result<ServedProjects, CommandError> {
    let mut selected_project = None;
    if let Some(name) = project {
        let client = master.connect(CONNECT_TIMEOUT).await?;
        selected_project = Some(ProjectFollower::new(name, master.location(), Some(client)));
    }
    let Some(replicas) = replicas else {
        return Ok(ServedProjects::new(selected_project, None));
    };
    let credentials = Arc::new(user_credentials(master.keys.clone())?);
    spawn_local(keep_renewed(Credentials::clone(&credentials)));
    let location = MasterLocation {
        address: None,
        catalog: Some(replicas.clone()),
        includes_runs: false,
        ..master.location()
    };
    let catalog = CatalogFollower::new(replicas, credentials);
    Ok(ServedProjects::new(selected_project, Some((catalog, location))))
}
