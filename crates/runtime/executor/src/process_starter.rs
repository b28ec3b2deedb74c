//! Spawns the fork server.
//!
//! Linux sends a process its parent-death signal when the *thread* that started it exits, even if
//! the parent process lives on. A dedicated, long-lived thread therefore spawns the fork server.

use std::io;
use std::os::fd::OwnedFd;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use rustix::net::SocketType;

use super::fork_server::socket_pair;

/// The thread that starts fork servers. Dropping this value ends the thread.
#[derive(Debug)]
pub(super) struct ProcessStarter {
    requests: Option<SyncSender<Request>>,
    thread: Option<JoinHandle<()>>,
}

/// The standard input for a new process, and the channel on which to return the process.
type Request = (OwnedFd, SyncSender<io::Result<Child>>);

/// A fork server process. Dropping this value kills its supervisors and their tasks, and blocks
/// until they are dead.
#[derive(Debug)]
pub(super) struct ServerProcess {
    link: Option<OwnedFd>,
    process: Child,
}

impl ProcessStarter {
    /// Starts the thread, which runs `program` for each fork server.
    pub fn new(mut program: Command) -> io::Result<Self> {
        let (requests, receiver) = sync_channel::<Request>(1);
        let thread = thread::Builder::new().name("fork server".to_owned());
        let thread = thread.spawn(move || {
            for (stdin, reply_sender) in receiver {
                let process = program.stdin(stdin).stdout(Stdio::null()).spawn();
                // Reset standard input, so that the `Command` does not keep the child's end of the
                // socket open.
                program.stdin(Stdio::null());
                if reply_sender.send(process).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self { requests: Some(requests), thread: Some(thread) })
    }

    /// Starts a fork server.
    pub fn start(&self) -> io::Result<ServerProcess> {
        let (local, remote) = socket_pair(SocketType::SEQPACKET)?;
        let (sender, reply_receiver) = sync_channel(1);
        let requests = self.requests.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        let send_result = requests.send((remote, sender));
        send_result.map_err(|_| io::ErrorKind::NotConnected)?;
        let process = reply_receiver.recv().map_err(io::Error::other)??;
        Ok(ServerProcess { link: Some(local), process })
    }
}

impl Drop for ProcessStarter {
    fn drop(&mut self) {
        self.requests = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl ServerProcess {
    /// The socket for requests.
    pub fn link(&self) -> &OwnedFd {
        self.link.as_ref().expect("the socket stays open until drop")
    }

    /// Returns the fork server's PID.
    pub fn id(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        // Closing the socket makes the fork server kill the supervisors and exit.
        self.link = None;
        let _ = self.process.wait();
    }
}
