//! The fork server's main loop. It finds out which *confinement* the system allows for supervisors:
//! a mount namespace, a user namespace, or no namespace (`Subreaper`).

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::panic::{AssertUnwindSafe, catch_unwind};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open};
use serde::{Deserialize, Serialize};

use super::control_group;
use super::job_membership::{self, SuspensionRelay};
use super::layer::Mounts;
use super::message::{Confinement, FromSupervisor, encode};
use super::process_tree;
use super::slot_supervisor;
use super::sys::{self, Fork, Reaped, StandardStream, WaitMode};

/// A request for a slot supervisor. The supervisor's end of a stream socket is attached as
/// ancillary data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StartSupervisor {
    /// The slot's index. An earlier supervisor of the slot is killed first, with all its processes.
    pub slot: u32,
    pub slot_dir: String,
    /// A short path to the slot's temporary directory.
    pub temp_path: String,
    pub store_dir: String,
    /// The directory for copies of the latest results; empty for none.
    pub results_dir: String,
    /// The directory for copies of failed tasks' sandboxes; empty for none.
    pub kept_dir: String,
    /// The strongest confinement to try.
    pub confinement: Confinement,
    /// Whether a user namespace may be tried.
    pub user_namespace: bool,
    /// The size of the worker's cache.
    pub cache_bytes_max: u64,
}

/// The maximum length of an encoded [`StartSupervisor`]: `PATH_MAX` for each of its five paths,
/// plus the other fields.
pub(super) const REQUEST_BYTES_MAX: usize = 21_000;

/// Runs the fork server. Standard input must be a socket connected to the worker. The process exits
/// when that socket is closed.
///
/// The program launched by [`super::ForkServer::start`] must call this before it starts any thread.
pub fn run_fork_server() -> ! {
    let code = match ForkServerLoop::new().and_then(ForkServerLoop::serve) {
        Ok(()) => 0,
        Err(error) => {
            eprintln!("muster: the fork server failed: {error}");
            1
        }
    };
    std::process::exit(code)
}

/// A slot supervisor, as the fork server sees it.
struct Supervisor {
    pid: Pid,
    /// Readable when the process has exited.
    exit_fd: OwnedFd,
}

impl Supervisor {
    /// Sends SIGKILL to the task's processes, then to the supervisor. The supervisor goes last
    /// because the fork server may itself be killed halfway through. The supervisor is then still
    /// alive, and can kill the remaining processes.
    fn kill(&self) {
        // Pause the supervisor first, so that it neither records the task as failed nor starts the
        // next task. Errors are ignored, because the supervisor may have exited already. Any
        // process missed here is reparented to the fork server, which kills it later.
        let _ = rustix::process::kill_process(self.pid, Signal::STOP);
        let _ = process_tree::kill_descendants(self.pid);
        let _ = rustix::process::kill_process(self.pid, Signal::KILL);
    }
}

struct ForkServerLoop {
    worker_socket: OwnedFd,
    /// The write end of a pipe that is never written to. Supervisors detect the fork server's death
    /// when the pipe closes.
    _alive_writer: OwnedFd,
    alive_reader: OwnedFd,
    /// The supervisors by slot index.
    supervisors: BTreeMap<u32, Supervisor>,
    /// In a batch job, suspends and resumes the tasks together with the job.
    relay: Option<SuspensionRelay>,
    /// `uid` and `gid` are read in advance, because a process in a new user namespace cannot read
    /// them until they are mapped.
    uid: u32,
    gid: u32,
    /// The strongest confinement that works on this system, once it has been probed. Index 0 is for
    /// requests that forbid a user namespace, and index 1 for requests that allow it.
    confinement_cache: [Option<Confinement>; 2],
}

impl ForkServerLoop {
    fn new() -> io::Result<Self> {
        // The fork server must outlive the worker, because it kills the worker's tasks when the
        // socket closes. Request SIGCONT on the worker's death, in case the fork server is paused
        // at that moment.
        rustix::process::set_parent_process_death_signal(Some(Signal::CONT))?;
        sys::ensure_own_proc()?;
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        job_membership::leave_terminal();
        let worker_socket = rustix::io::fcntl_dupfd_cloexec(io::stdin(), 3)?;
        // SAFETY: this is the beginning of the process; nothing owns any descriptor yet.
        unsafe { sys::close_all_except(&[worker_socket.as_fd()])? };
        sys::block_signals()?;
        let null = File::options().read(true).write(true).open("/dev/null")?;
        sys::redirect(StandardStream::In, null.as_fd())?;
        sys::redirect(StandardStream::Out, null.as_fd())?;
        let (alive_reader, alive_writer) =
            rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC)?;
        Ok(Self {
            worker_socket,
            _alive_writer: alive_writer,
            alive_reader,
            supervisors: BTreeMap::new(),
            relay: SuspensionRelay::start()?,
            uid: rustix::process::getuid().as_raw(),
            gid: rustix::process::getgid().as_raw(),
            confinement_cache: [None; 2],
        })
    }

    fn serve(mut self) -> io::Result<()> {
        loop {
            let mut fds = vec![PollFd::new(&self.worker_socket, PollFlags::IN)];
            fds.extend(
                self.supervisors
                    .values()
                    .map(|supervisor| PollFd::new(&supervisor.exit_fd, PollFlags::IN)),
            );
            fds.extend(self.relay.iter().map(|relay| PollFd::new(&relay.signals, PollFlags::IN)));
            match poll(&mut fds, None) {
                Err(Errno::INTR) => continue,
                result => result?,
            };
            // Index 0 is the worker's socket. The supervisors follow in slot order.
            let ready: Vec<bool> = fds.iter().map(|fd| !fd.revents().is_empty()).collect();
            if let Some(relay) = &self.relay {
                relay.relay(&Vec::from_iter(
                    self.supervisors.values().map(|supervisor| supervisor.pid),
                ))?;
            }
            let slots: Vec<u32> = self.supervisors.keys().copied().collect();
            for (slot, _) in
                slots.into_iter().zip(&ready[1..]).filter(|(_, has_exited)| **has_exited)
            {
                // The supervisor has exited, but its task's processes may still be running.
                self.kill_supervisor(slot)?;
            }
            if ready[0] {
                match receive_request(&self.worker_socket)? {
                    Some((request, link)) => self.start_supervisor(&request, link)?,
                    None => return self.kill_all(),
                }
            }
        }
    }

    /// Kills the supervisor of a slot and all processes of its task, and waits until they are dead.
    fn kill_supervisor(&mut self, slot: u32) -> io::Result<()> {
        let Some(supervisor) = self.supervisors.remove(&slot) else {
            return Ok(());
        };
        supervisor.kill();
        sys::reap(Some(supervisor.pid), WaitMode::Block)?;
        self.kill_orphans()
    }

    /// Kills and reaps the task processes that were reparented to the fork server when their
    /// supervisor died. These are all children except the supervisors and `probe`, the helper
    /// process that detects a suspension of the batch job.
    fn kill_orphans(&self) -> io::Result<()> {
        loop {
            let mut orphans = process_tree::list_children()?;
            orphans.retain(|orphan| {
                self.relay.as_ref().is_none_or(|relay| relay.probe != *orphan)
                    && self.supervisors.values().all(|supervisor| supervisor.pid != *orphan)
            });
            if orphans.is_empty() {
                return Ok(());
            }
            process_tree::kill_trees(orphans.clone())?;
            for orphan in orphans {
                sys::reap(Some(orphan), WaitMode::Block)?;
            }
        }
    }

    /// Starts a supervisor. Success or failure is reported through `link`.
    fn start_supervisor(&mut self, request: &StartSupervisor, link: UnixStream) -> io::Result<()> {
        self.kill_supervisor(request.slot)?;
        let confinement = self.choose_confinement(request);
        // Kernels before 5.3 have no `pidfd_open`, so prepare a pipe as a fallback for detecting
        // the supervisor's exit. The supervisor holds the write end open as long as it lives.
        let (exit_fd, exit_pipe_writer) =
            rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC)?;
        // SAFETY: this process is single-threaded, except in tests, where the only other thread is
        // waiting for this one. The child never returns.
        match unsafe { sys::fork_process(confinement) } {
            Ok(Fork::Parent(pid)) => {
                let exit_fd = pidfd_open(pid, PidfdFlags::empty()).unwrap_or(exit_fd);
                self.supervisors.insert(request.slot, Supervisor { pid, exit_fd });
            }
            Ok(Fork::Child) => self.run_supervisor(request, confinement, &link, &exit_pipe_writer),
            Err(error) => {
                send_refusal(&link, &format!("a slot supervisor cannot be started: {error}"))
            }
        }
        Ok(())
    }

    /// Runs the supervisor in the forked process.
    fn run_supervisor(
        &self,
        request: &StartSupervisor,
        confinement: Confinement,
        link: &UnixStream,
        exit_pipe_writer: &OwnedFd,
    ) -> ! {
        let result = catch_unwind(AssertUnwindSafe(|| {
            // SAFETY: the owners of the other descriptors are in frames that are never returned to.
            unsafe {
                sys::close_all_except(&[
                    link.as_fd(),
                    self.alive_reader.as_fd(),
                    exit_pipe_writer.as_fd(),
                ])?
            };
            if confinement == Confinement::UserNamespace {
                sys::map_user(self.uid, self.gid)?;
            }
            slot_supervisor::run_supervisor(request, confinement, link, self.alive_reader.as_fd())
        }));
        match result {
            Ok(Ok(())) => sys::exit_immediately(0),
            Ok(Err(error)) => {
                send_refusal(link, &format!("slot {}: {error}", request.slot));
                sys::exit_immediately(1)
            }
            Err(_) => {
                send_refusal(link, &format!("slot {}: its supervisor panicked", request.slot));
                sys::exit_immediately(101)
            }
        }
    }

    /// Returns the strongest confinement that the request allows and the system supports.
    fn choose_confinement(&mut self, request: &StartSupervisor) -> Confinement {
        let is_allowed = |confinement: &Confinement| {
            // `Confinement` is ordered from strongest to weakest.
            *confinement >= request.confinement
                && (request.user_namespace || *confinement != Confinement::UserNamespace)
        };
        *self.confinement_cache[usize::from(request.user_namespace)].get_or_insert_with(|| {
            [Confinement::MountNamespace, Confinement::UserNamespace]
                .into_iter()
                .filter(is_allowed)
                .find(|&confinement| is_available(confinement, self.uid, self.gid))
                .unwrap_or(Confinement::Subreaper)
        })
    }

    fn kill_all(mut self) -> io::Result<()> {
        // Signal all supervisors before waiting, because a large process takes seconds to exit.
        std::mem::take(&mut self.supervisors).values().for_each(Supervisor::kill);
        self.relay = None;
        self.kill_orphans()?;
        control_group::clean_up_groups();
        Ok(())
    }
}

/// Returns whether `confinement` works, by trying it in a short-lived child.
fn is_available(confinement: Confinement, uid: u32, gid: u32) -> bool {
    // SAFETY: as in `start_supervisor`; the child exits at once.
    match unsafe { sys::fork_process(confinement) } {
        Ok(Fork::Child) => {
            let is_mapped =
                confinement != Confinement::UserNamespace || sys::map_user(uid, gid).is_ok();
            let works = is_mapped && sys::enter_mount_namespace(confinement) != Mounts::None;
            sys::exit_immediately(i32::from(!works))
        }
        Ok(Fork::Parent(pid)) => {
            matches!(sys::reap(Some(pid), WaitMode::Block), Ok(Reaped::Child(dead)) if dead.code == Ok(0))
        }
        Err(_) => false,
    }
}

fn send_refusal(mut link: &UnixStream, reason: &str) {
    let mut frame = Vec::new();
    encode(&FromSupervisor::Refused(reason.to_owned()), &mut frame);
    // Ignore errors, because the worker may already have exited.
    let _ = link.write_all(&frame);
}

/// Receives one request; `None` if the worker has closed the socket.
fn receive_request(worker_socket: &OwnedFd) -> io::Result<Option<(StartSupervisor, UnixStream)>> {
    let mut bytes = [0; REQUEST_BYTES_MAX];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let received = recvmsg(
        worker_socket,
        &mut [IoSliceMut::new(&mut bytes)],
        &mut ancillary,
        RecvFlags::CMSG_CLOEXEC,
    );
    let length = match received {
        Ok(message) if message.bytes > 0 => message.bytes,
        Ok(_) | Err(Errno::CONNRESET) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let request = postcard::from_bytes(&bytes[..length]).map_err(|_| io::ErrorKind::InvalidData)?;
    let mut link = None;
    for message in ancillary.drain() {
        if let RecvAncillaryMessage::ScmRights(fds) = message {
            link = fds.last();
        }
    }
    let link = link.ok_or(io::ErrorKind::InvalidData)?;
    Ok(Some((request, UnixStream::from(link))))
}
