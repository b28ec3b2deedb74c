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
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use muster_host::runtime::limits::spawn_thread;
use muster_node::runtime::runtime;
use muster_proto::diagnostic::CommandError;
use muster_transport::route;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::timeout;
use yamux::Mode;

use super::entrance::Entrance;
use super::heartbeat;
use super::mux::{Opener, Pipes, Stream, splice};
use crate::private_file;
use crate::remote_site::protocol::{self, Hello};

/// The local end's last handshake message, after which multiplexing begins.
#[derive(Debug, Serialize, Deserialize)]
pub struct Start {
    /// Makes the far end of an earlier release restart the site's stopped services.
    pub repairs_site: bool,
    #[serde(default)]
    pub sends_heartbeats: bool,
}

/// Forwards connections from the site's processes until the session ends, and meanwhile runs
/// `supervise` on a thread.
pub fn run_at_site(keys: &Path, supervise: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let runtime = runtime().map_err(io::Error::other)?;
    let entrance = runtime.block_on(Entrance::for_keys(keys))?;
    let (pipes, start) = handshake(0)?;
    let (opener, requests) = Opener::new();
    let forward = |socket| {
        let opener = opener.clone();
        async move { splice(opener.open().await?, socket).await }
    };
    spawn_thread(supervise);
    let pulse = Arc::clone(&pipes.pulse);
    runtime.block_on(async {
        tokio::select! {
            ended = pipes.run(Mode::Client, requests, heartbeat::echo) => ended,
            () = entrance.serve(forward) => Ok(()),
            () = pulse.wait_for_silence(), if start.sends_heartbeats => Ok(()),
        }
    })
}

/// Runs the relay: connects each incoming stream to the address that it requests, until the session
/// ends.
pub fn run_relay() -> io::Result<()> {
    // This listener only exists so that the local end can test whether sshd allows forwarding.
    let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let probe_port = listener.local_addr()?.port();
    spawn_thread(move || drop(listener.accept()));
    let (pipes, start) = handshake(probe_port)?;
    let (_opener, requests) = Opener::new();
    let pulse = Arc::clone(&pipes.pulse);
    runtime().map_err(io::Error::other)?.block_on(async {
        tokio::select! {
            ended = pipes.run(Mode::Server, requests, relay) => ended,
            () = pulse.wait_for_silence(), if start.sends_heartbeats => Ok(()),
        }
    })
}

async fn relay(mut stream: Stream) -> io::Result<()> {
    let Some(address) = route::read_line::<Option<SocketAddr>>(&mut stream).await? else {
        return heartbeat::echo(stream).await;
    };
    let socket = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    // An empty message confirms that the connection is open.
    route::write_line(&mut stream, &()).await?;
    splice(stream, socket).await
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
    Ok((Pipes { input: input.into(), output: output.into(), pulse: Arc::default() }, start))
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
