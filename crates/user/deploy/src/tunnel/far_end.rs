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
use muster_transport::route;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::timeout;
use yamux::Mode;

use super::entrance::Entrance;
use super::heartbeat;
use super::mux::{Opener, Pipes, Stream, splice};
use crate::remote_site::protocol::{self, Hello};

/// The local end's last handshake message, after which multiplexing begins.
#[derive(Debug, Serialize, Deserialize)]
pub struct Start {}

/// Forwards connections from the site's processes until the session ends, and meanwhile runs
/// `supervise` on a thread.
pub fn run_at_site(keys: &Path, supervise: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let runtime = runtime().map_err(io::Error::other)?;
    let entrance = runtime.block_on(Entrance::for_keys(keys))?;
    let pipes = handshake(0)?;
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
            () = pulse.wait_for_silence() => Ok(()),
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
    let pipes = handshake(probe_port)?;
    let (_opener, requests) = Opener::new();
    let pulse = Arc::clone(&pipes.pulse);
    runtime().map_err(io::Error::other)?.block_on(async {
        tokio::select! {
            ended = pipes.run(Mode::Server, requests, relay) => ended,
            () = pulse.wait_for_silence() => Ok(()),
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

/// Sends `Hello` and waits for `Start`. The local end uses a relay's `probe_port` to test whether
/// sshd allows forwarding. A site's tunnel passes 0.
fn handshake(probe_port: u16) -> io::Result<Pipes> {
    let mut input = File::from(rustix::stdio::stdin().try_clone_to_owned()?);
    let mut output = File::from(rustix::stdio::stdout().try_clone_to_owned()?);
    // Redirect the standard streams, so that child processes such as `crontab` cannot read from or
    // write to the tunnel.
    rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;
    rustix::stdio::dup2_stdout(rustix::stdio::stderr())?;
    protocol::send(&mut output, &Hello::new(probe_port))?;
    let Start {} = protocol::receive_unbuffered(&mut input).ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(Pipes { input: input.into(), output: output.into(), pulse: Arc::default() })
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
