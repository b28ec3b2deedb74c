//! The worker's handle to the fork server.
//!
//! If a supervisor fails to start, the handle recreates missing directories, restarts the fork
//! server if it has died, and tries once more.

use std::fs;
use std::io::{self, IoSlice, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use muster_proto::sync::Locked as _;
use muster_proto::wire::OutputSource;
use muster_store::create_missing;
use muster_store::remove_tree;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{
    AddressFamily, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketFlags, SocketType,
};

use super::fork_server_main::StartSupervisor;
use super::message::{Confinement, Decoder, FromSupervisor};
use super::process_starter::{ProcessStarter, ServerProcess};
use super::short_link::ShortLink;
use super::{control_group, live_output};

/// The directories and the confinement of a fork server.
#[derive(Clone, Debug)]
pub struct ForkServerConfig {
    /// The worker's state directory, which the caller must have created and locked. Slots are
    /// created in its subdirectory `slots`.
    pub state_dir: PathBuf,
    /// The content store's directory, which must exist. Inputs can be hard-linked only if it is on
    /// the same file system as `state_dir`.
    pub store_dir: PathBuf,
    /// A directory for copies of the latest results.
    pub results_dir: Option<PathBuf>,
    /// A directory for copies of the sandboxes of failed tasks.
    pub kept_dir: Option<PathBuf>,
    /// The strongest isolation of supervisor processes to try, usually
    /// [`Confinement::MountNamespace`].
    pub confinement: Confinement,
    /// Whether [`Confinement::UserNamespace`] may be tried. In a user namespace, setuid programs do
    /// not work, and other users' files appear to belong to the user `nobody`.
    pub user_namespace: bool,
    /// The size of the worker's cache. The unpacked input directories that no task is using are
    /// limited to this total size.
    pub cache_bytes_max: u64,
}

/// Whether one supervisor may have a user namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UserNamespace {
    /// Use a user namespace only if [`ForkServerConfig::user_namespace`] allows it.
    AsConfigured,
    /// Use a user namespace if the supervisor cannot mount an overlay without one.
    ForOverlay,
}

/// The fork server. Dropping this value kills all supervisors and all processes of tasks, and
/// returns when they are dead.
#[derive(Debug)]
pub struct ForkServer {
    config: ForkServerConfig,
    running: Mutex<RunningServer>,
    /// Declared after `running`, so that the starter is dropped after the fork server process.
    starter: ProcessStarter,
}

/// The current fork server process.
#[derive(Debug)]
struct RunningServer {
    process: ServerProcess,
    /// The number of times that the fork server has been restarted.
    generation: u32,
    /// A symbolic link that gives the `slots` directory a short path. Tasks reach their temporary
    /// directories through it.
    slots_link: ShortLink,
}

/// The connection to a slot supervisor: a stream socket that carries [`super::ToSupervisor`] and
/// [`FromSupervisor::Finished`]. Closing it kills the supervisor and the processes of its task.
///
/// The worker must keep reading while it writes, because a supervisor that is blocked sending a
/// result stops reading requests.
#[derive(Debug)]
pub struct SupervisorLink {
    /// The socket, in blocking mode.
    pub stream: UnixStream,
    /// How the supervisor confines task processes.
    pub confinement: Confinement,
    /// The generation of the fork server that started the supervisor.
    pub server_generation: u32,
}

impl ForkServer {
    /// Starts the fork server. `program` is a command whose process calls
    /// [`super::run_fork_server`]. Slots left over in the state directory are removed first.
    ///
    /// # Errors
    /// Fails if old slot directories cannot be removed, a path is not UTF-8, or the program cannot
    /// be started.
    pub fn start(program: Command, config: ForkServerConfig) -> io::Result<Self> {
        control_group::clean_up_groups();
        let slots = config.state_dir.join("slots");
        remove_tree::remove_tree(&slots)?;
        remove_tree::remove_tree(&config.state_dir.join(super::TREES_DIR))?;
        create_missing(&slots)?;
        let config = ForkServerConfig {
            state_dir: config.state_dir.canonicalize()?,
            store_dir: config.store_dir.canonicalize()?,
            ..config
        };
        if let Some(dir) = &config.results_dir {
            fs::create_dir_all(dir)?;
        }
        let starter = ProcessStarter::new(program)?;
        let running = RunningServer {
            process: starter.start()?,
            generation: 0,
            slots_link: ShortLink::create(&config.state_dir.join("slots")),
        };
        Ok(Self { config, running: Mutex::new(running), starter })
    }

    /// Reads what the task in a slot has written to `source`, starting at byte offset `from`.
    /// Returns the offset and the bytes.
    ///
    /// # Errors
    /// Fails if there is no such file, or it cannot be read.
    pub fn read_live_output(
        &self,
        slot: usize,
        source: &OutputSource,
        from: u64,
    ) -> io::Result<(u64, Vec<u8>)> {
        let slots = self.config.state_dir.join("slots");
        live_output::read_output(&slots.join(slot.to_string()), source, from)
    }

    /// Starts a slot's supervisor and waits until it is ready, which takes a few hundred
    /// microseconds.
    ///
    /// Any earlier supervisor of the slot is killed first, with all its processes. A failed start
    /// is retried once, after restoring the directories and the fork server.
    ///
    /// # Errors
    /// Fails if this host cannot run tasks at present.
    pub fn start_supervisor(
        &self,
        slot: u32,
        namespace: UserNamespace,
    ) -> io::Result<SupervisorLink> {
        let generation = self.running.locked().generation;
        self.try_start_supervisor(slot, namespace).or_else(|error| {
            tracing::warn!(slot, %error, "a slot supervisor cannot be started; repairing");
            self.repair(generation)?;
            self.try_start_supervisor(slot, namespace)
        })
    }

    /// Checks whether a supervisor died because of a host problem rather than because of its task.
    /// `generation` identifies the fork server that started the supervisor.
    ///
    /// # Errors
    /// Fails if the host is to blame: the fork server has died too, or a small file cannot be
    /// written.
    pub fn check_host(&self, generation: u32) -> io::Result<()> {
        let running = self.running.locked();
        if running.generation != generation || running.has_died(SERVER_EXIT_TIMEOUT) {
            return Err(io::Error::other("the fork server has died"));
        }
        drop(running);
        let probe = self.config.state_dir.join("slots").join("probe");
        let write_result =
            muster_store::publish::write_file(&probe, muster_store::Durability::Unsynced, |file| {
                io::Write::write_all(file, &[0; PROBE_BYTES])
            });
        // If the removal fails, the next probe overwrites the file.
        let _ = fs::remove_file(&probe);
        write_result
    }

    /// Recreates missing directories, and restarts a dead fork server. `generation` identifies the
    /// fork server that the caller saw fail. For example, if two slots see generation 3 fail, the
    /// first starts generation 4, and the second restarts nothing.
    fn repair(&self, generation: u32) -> io::Result<()> {
        let slots = self.config.state_dir.join("slots");
        create_missing(&slots)?;
        if let Some(dir) = &self.config.results_dir {
            create_missing(dir)?;
        }
        let mut running = self.running.locked();
        if !running.slots_link.is_valid() {
            running.slots_link = ShortLink::create(&slots);
        }
        if running.generation == generation && running.has_died(SERVER_EXIT_TIMEOUT) {
            running.process = self.starter.start()?;
            running.generation += 1;
            tracing::warn!("the fork server died and was restarted");
        }
        Ok(())
    }

    fn try_start_supervisor(
        &self,
        slot: u32,
        namespace: UserNamespace,
    ) -> io::Result<SupervisorLink> {
        let (worker_end, supervisor_end) = socket_pair(SocketType::STREAM)?;
        let generation = self.send_request(slot, namespace, &supervisor_end)?;
        // Close our copy of the supervisor's end, so that the read below sees end-of-file if the
        // fork server and the supervisor die.
        drop(supervisor_end);
        let mut stream = UnixStream::from(worker_end);
        let mut decoder = Decoder::default();
        let mut byte = [0];
        loop {
            // Read one byte at a time, to avoid consuming anything after the first message. This is
            // cheap, because `Ready` is only two bytes long.
            if stream.read(&mut byte)? == 0 {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            decoder.push(&byte);
            match decoder.next_message().map_err(io::Error::other)? {
                None => {}
                Some(FromSupervisor::Ready(confinement)) => {
                    return Ok(SupervisorLink {
                        stream,
                        confinement,
                        server_generation: generation,
                    });
                }
                Some(FromSupervisor::Refused(reason)) => return Err(io::Error::other(reason)),
                Some(
                    FromSupervisor::Finished(_)
                    | FromSupervisor::CopiesKept(_)
                    | FromSupervisor::SmallOutputs(_),
                ) => {
                    return Err(io::ErrorKind::InvalidData.into());
                }
            }
        }
    }

    /// Returns the fork server's PID, for reports.
    pub fn pid(&self) -> u32 {
        self.running.locked().process.id()
    }

    /// Requests a supervisor that has `supervisor_end` as its end of the connection. Returns the fork
    /// server's generation.
    fn send_request(
        &self,
        slot: u32,
        namespace: UserNamespace,
        supervisor_end: &OwnedFd,
    ) -> io::Result<u32> {
        let running = self.running.locked();
        let request = StartSupervisor {
            slot,
            slot_dir: utf8_path(&self.config.state_dir.join("slots").join(slot.to_string()))?,
            temp_path: utf8_path(&running.slots_link.path().join(slot.to_string()).join("tmp"))?,
            store_dir: utf8_path(&self.config.store_dir)?,
            results_dir: optional_path(self.config.results_dir.as_deref())?,
            kept_dir: optional_path(self.config.kept_dir.as_deref())?,
            confinement: self.config.confinement,
            user_namespace: self.config.user_namespace || namespace == UserNamespace::ForOverlay,
            cache_bytes_max: self.config.cache_bytes_max,
        };
        let bytes = postcard::to_vec(&request).map_err(io::Error::other)?;
        let fds = [supervisor_end.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        assert!(
            ancillary.push(SendAncillaryMessage::ScmRights(&fds)),
            "the ancillary buffer fits one file descriptor"
        );
        rustix::net::sendmsg(
            running.process.link(),
            &[IoSlice::new(&bytes)],
            &mut ancillary,
            SendFlags::NOSIGNAL,
        )?;
        Ok(running.generation)
    }
}

/// Returns a path as text, or an empty string for `None`.
fn optional_path(path: Option<&Path>) -> io::Result<String> {
    path.map_or_else(|| Ok(String::new()), utf8_path)
}

impl RunningServer {
    /// Returns whether the process has died or dies within `timeout`. The wait is needed because a
    /// dying process closes its sockets one by one.
    fn has_died(&self, timeout: Timespec) -> bool {
        let mut link = [PollFd::new(self.process.link(), PollFlags::RDHUP)];
        poll(&mut link, Some(&timeout)).is_ok_and(|ready| ready > 0)
    }
}

pub(super) fn socket_pair(kind: SocketType) -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(rustix::net::socketpair(AddressFamily::UNIX, kind, SocketFlags::CLOEXEC, None)?)
}

fn utf8_path(path: &Path) -> io::Result<String> {
    let text = path.to_str().ok_or(io::ErrorKind::InvalidInput)?;
    if text.len() > PATH_BYTES_MAX {
        return Err(io::ErrorKind::InvalidFilename.into());
    }
    Ok(text.to_owned())
}

/// How long a fork server that has closed one of its sockets may take to close the others.
const SERVER_EXIT_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };
/// Linux's `PATH_MAX`.
const PATH_BYTES_MAX: usize = 4_096;

// A `StartSupervisor` request consists of five paths and a few small fields.
const _: () = assert!(
    5 * PATH_BYTES_MAX + 48 < super::fork_server_main::REQUEST_BYTES_MAX,
    "a request always fits"
);

/// The size of the probe file that `check_host` writes: the free space needed to start a slot.
const PROBE_BYTES: usize = 64 << 10;
