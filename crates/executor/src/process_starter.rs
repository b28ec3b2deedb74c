//! Starts fork servers from a dedicated thread, because Linux sends the parent-death signal when
//! the *thread* that started a process exits.

use std::io;
use std::os::fd::OwnedFd;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use rustix::net::SocketType;

use super::fork_server::socket_pair;

/// The thread that starts fork servers. Dropping this value ends it.
#[derive(Debug)]
pub(super) struct ProcessStarter {
    requests: Option<SyncSender<Request>>,
    thread: Option<JoinHandle<()>>,
}

/// The standard input for a new process, and the channel on which to return the process.
type Request = (OwnedFd, SyncSender<io::Result<Child>>);

/// A fork server process. Dropping this value kills its supervisors with all processes of tasks, and returns when they are
/// dead.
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
            for (stdin, started) in receiver {
                let process = program.stdin(stdin).stdout(Stdio::null()).spawn();
                // Otherwise the command would keep the other end of the socket open.
                program.stdin(Stdio::null());
                if started.send(process).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self {
            requests: Some(requests),
            thread: Some(thread),
        })
    }

    /// Starts a fork server.
    pub fn start(&self) -> io::Result<ServerProcess> {
        let (local, remote) = socket_pair(SocketType::SEQPACKET)?;
        let (sender, started) = sync_channel(1);
        let requests = self.requests.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        let sent = requests.send((remote, sender));
        sent.map_err(|_| io::ErrorKind::NotConnected)?;
        let process = started.recv().map_err(io::Error::other)??;
        Ok(ServerProcess {
            link: Some(local),
            process,
        })
    }
}

impl Drop for ProcessStarter {
    fn drop(&mut self) {
        self.requests = None;
        if let Some(thread) = self.thread.take() {
            // The thread has no result.
            let _ = thread.join();
        }
    }
}

impl ServerProcess {
    /// The socket for requests.
    pub fn link(&self) -> &OwnedFd {
        self.link.as_ref().expect("it is closed when dropped")
    }

    /// Returns the fork server's PID.
    pub fn id(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        // Closing the socket ends the fork server, after it has killed the supervisors.
        self.link = None;
        let _ = self.process.wait();
    }
}
