//! The processes that `ssh` starts for a tunnel: a site's agent, and a person's relay.
//!
//! Each sends a `Hello`, and waits for [`Start`], which comes only if the host allows forwarding.
//! From then on, standard input and output carry the multiplexed connections.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;
use std::{io, thread};

use muster_node::runtime::runtime;
use muster_proto::diagnostic::CommandError;
use muster_transport::route;
use muster_transport::runtime::limits::spawn_thread;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::entrance::Entrance;
use super::mux::{Opener, Pipes, splice};
use crate::private_file;
use crate::remote_site::protocol::{self, Hello};

/// The keeper's last message before the connections.
#[derive(Debug, Serialize, Deserialize)]
pub struct Start {
    pub repairs_site: bool,
}

/// Offers the entrance to a site's processes until the session ends. Calls `repair` in a thread if
/// the tunnel has reconnected by itself.
pub fn run_at_site(keys: &Path, repair: impl FnOnce() + Send) -> io::Result<()> {
    let runtime = runtime().map_err(io::Error::other)?;
    let entrance = runtime.block_on(Entrance::for_keys(keys))?;
    let ((pipes, start), (opener, requests)) = (greet(0)?, Opener::new());
    let forward = |socket| {
        let opener = opener.clone();
        async move { splice(opener.open().await?, socket).await }
    };
    thread::scope(|scope| {
        if start.repairs_site {
            scope.spawn(repair);
        }
        runtime.block_on(async move {
            tokio::select! {
                ended = pipes.open_streams(requests) => ended,
                () = entrance.serve(forward) => Ok(()),
            }
        })
    })
}

/// Opens the connections that a person's resolver asks for, until the session ends.
pub fn run_relay() -> io::Result<()> {
    let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let probe_port = listener.local_addr()?.port();
    spawn_thread(move || drop(listener.accept()));
    let (pipes, _) = greet(probe_port)?;
    runtime()
        .map_err(io::Error::other)?
        .block_on(pipes.accept_streams(|mut stream| async move {
            let address: SocketAddr = route::read_line(&mut stream).await?;
            let socket = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
            route::write_line(&mut stream, &()).await?;
            splice(stream, socket).await
        }))
}

/// Announces the forwarded port of a tunnel of release 0.5, until the session ends.
pub fn hold_port_forward(port: u16) -> Result<(), CommandError> {
    let path = super::legacy::port_file()?;
    private_file::write(&path, &port)?;
    // Any error ends the tunnel.
    protocol::send(&mut io::stdout(), &Hello::new(0))
        .and_then(|()| io::copy(&mut io::stdin(), &mut io::sink()))
        .ok();
    // A newer tunnel may have overwritten the file with its own port.
    if private_file::read(&path)? == Some(port) {
        private_file::remove(&path)?;
    }
    Ok(())
}

fn greet(probe_port: u16) -> io::Result<(Pipes, Start)> {
    let mut input = File::from(rustix::stdio::stdin().try_clone_to_owned()?);
    let mut output = File::from(rustix::stdio::stdout().try_clone_to_owned()?);
    // Child processes such as `crontab` must not read or write the tunnel.
    rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;
    rustix::stdio::dup2_stdout(rustix::stdio::stderr())?;
    protocol::send(&mut output, &Hello::new(probe_port))?;
    let start = protocol::receive_unbuffered(&mut input).ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok((
        Pipes {
            input: input.into(),
            output: output.into(),
        },
        start,
    ))
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
