//! `muster web`: pages about a running project, for a browser, and its metrics.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use clap::Args;
use muster_client::FileError;
use muster_monitor::web::{Access, Server, parse_token};
use muster_proto::diagnostic::{CommandError, ExitCode};
use tokio::net::TcpListener;
use tokio::task::LocalSet;

use crate::args::{MasterAddressArgs, RECONNECT_TIMEOUT, exit_with_parent};
use crate::output::print;
use crate::runtime::{Interrupt, runtime};

/// Show a running project in the browser: its workers, sites, tasks and files, and why tasks wait or failed
///
/// The link that is printed has a token, which the browser keeps as a cookie. The pages are for reading only. /metrics is for Prometheus, with
/// the token as a bearer token.
#[derive(Args, Debug)]
pub struct WebArgs {
    #[command(flatten)]
    master: MasterAddressArgs,
    /// Address of the pages; others than your own computer's are not encrypted
    #[arg(long, value_name = "ADDR:PORT", default_value_t = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0))]
    listen: SocketAddr,
    /// The token, instead of a new one, so that links stay valid
    #[arg(long, value_name = "TEXT", env = "MUSTER_WEB_TOKEN", hide_env_values = true, value_parser = parse_token)]
    token: Option<String>,
    /// Exit with this process.
    #[arg(long, value_name = "PID", hide = true)]
    with_parent: Option<u32>,
}

/// Serves the pages until it is interrupted.
pub fn web(args: &WebArgs) -> Result<ExitCode, CommandError> {
    if args.with_parent.is_some() {
        exit_with_parent(args.with_parent)?;
    }
    let master = args.master.with_runs();
    let project = master.name()?;
    let runtime = runtime()?;
    LocalSet::new().block_on(&runtime, async {
        let mut interrupt = Interrupt::listen()?;
        let failed = |source| FileError::new(args.listen.to_string(), source);
        let listener = TcpListener::bind(args.listen).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let client = master.connect(RECONNECT_TIMEOUT).await?;
        let access = Access::new(&project, address, args.token.clone())?;
        print(&format!("{}\n", access.link()))?;
        let server = Server::new(project, client, access);
        tokio::select! {
            () = server.serve(listener) => {}
            () = interrupt.received() => {}
        }
        Ok(ExitCode::Success)
    })
}
