//! The remote end of an ssh tunnel.
//!
//! A tunnel serves a site or a user that cannot reach the master or the catalog directly:
//!
//! - For a site, the remote end runs at that site. It accepts connections from the site's processes
//!   and forwards them through the ssh session (`run_at_site`).
//! - For a user, the remote end is a relay that opens TCP connections on the user's behalf
//!   (`run_relay`).
//!
//! In both cases the remote end sends `Hello` and waits for [`Start`]. The local end sends `Start`
//! only if the remote host's sshd allows forwarding. From then on, standard input and output carry
//! the multiplexed connections.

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

/// The local end's last handshake message, after which multiplexing begins.
#[derive(Debug, Serialize, Deserialize)]
pub struct Start {
    /// Whether the remote end should restart the site's stopped services.
    pub repairs_site: bool,
}

/// Forwards connections from the site's processes until the session ends. After an automatic
/// reconnect, also runs `repair` on a thread to restart stopped services.
pub fn run_at_site(keys: &Path, repair: impl FnOnce() + Send) -> io::Result<()> {
    let runtime = runtime().map_err(io::Error::other)?;
    let entrance = runtime.block_on(Entrance::for_keys(keys))?;
    let ((pipes, start), (opener, requests)) = (handshake(0)?, Opener::new());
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

/// Runs the relay: connects each incoming stream to the address that it requests, until the session
/// ends.
pub fn run_relay() -> io::Result<()> {
    // This listener only exists so that the local end can test whether sshd allows forwarding.
    let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let probe_port = listener.local_addr()?.port();
    spawn_thread(move || drop(listener.accept()));
    let (pipes, _) = handshake(probe_port)?;
    runtime().map_err(io::Error::other)?.block_on(pipes.accept_streams(|mut stream| async move {
        let address: SocketAddr = route::read_line(&mut stream).await?;
        let socket = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
        // An empty message confirms that the connection is open.
        route::write_line(&mut stream, &()).await?;
        splice(stream, socket).await
    }))
}

/// Writes the forwarded port to a file for local processes, and removes the file when the session
/// ends. Only tunnels set up by release 0.5 use this.
pub fn hold_port_forward(port: u16) -> Result<(), CommandError> {
    let path = super::legacy::port_file()?;
    private_file::write(&path, &port)?;
    // Block until standard input closes. An error also means that the session has ended.
    protocol::send(&mut io::stdout(), &Hello::new(0))
        .and_then(|()| io::copy(&mut io::stdin(), &mut io::sink()))
        .ok();
    // Remove the file only if it still holds this port, because a newer tunnel may have overwritten
    // it.
    if private_file::read(&path)? == Some(port) {
        private_file::remove(&path)?;
    }
    Ok(())
}

/// Sends `Hello` and waits for `Start`. The local end uses a relay's `probe_port` to test whether
/// sshd allows forwarding. A site's tunnel passes 0.
fn handshake(probe_port: u16) -> io::Result<(Pipes, Start)> {
    let mut input = File::from(rustix::stdio::stdin().try_clone_to_owned()?);
    let mut output = File::from(rustix::stdio::stdout().try_clone_to_owned()?);
    // Redirect the standard streams, so that child processes such as `crontab` cannot read from or
    // write to the tunnel.
    rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;
    rustix::stdio::dup2_stdout(rustix::stdio::stderr())?;
    protocol::send(&mut output, &Hello::new(probe_port))?;
    let start = protocol::receive_unbuffered(&mut input).ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok((Pipes { input: input.into(), output: output.into() }, start))
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
