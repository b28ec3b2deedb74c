//! Function servers: long-lived processes that stay in a slot and handle one call after another.
//!
//! A server's standard input is a bidirectional socket; `docs/internals/servers.md` specifies the
//! protocol. A server is as untrusted as a task, so the server and all its descendants are killed
//! before the slot runs anything else.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use muster_proto::task::Argv;
use muster_proto::{Digest, Span};
use rustix::event::PollFlags;
use rustix::process::Pid;

use super::message::{ExitReason, RunSpec, SharedSpec};
use super::start_program::{ProgramStarter, WorkPlace};
use super::sys::{self, StandardStream};

/// A running function server, idle or with a call in progress.
pub(super) struct FunctionServer {
    pid: Pid,
    link: UnixStream,
    /// This field and the next three identify the runs that the server can handle.
    shared: Arc<SharedSpec>,
    argv: Argv,
    software: Option<Digest>,
    environment: [Vec<(String, String)>; 2],
    /// The number of the last call.
    call: u32,
    /// The unsent bytes of the last call.
    unsent: Vec<u8>,
    /// The answer, as far as it has been received.
    answer: [u8; ANSWER_BYTES],
    answer_read: usize,
    /// The CPU time that the server had used before the call.
    cpu_time_before: Span,
}

/// The state of a call.
pub(super) enum CallState {
    /// The server has not answered yet.
    Pending,
    /// The server has answered.
    Answered {
        /// Takes the place of an exit code.
        code: i32,
        /// Whether the server accepts another call.
        is_reusable: bool,
        /// The CPU time of the call, excluding the server's child processes.
        cpu_time: Span,
    },
    /// The server cannot run any call on this host.
    Refused,
    /// The answer is malformed, or the server has closed the socket.
    Failed,
}

impl FunctionServer {
    /// Starts the server of `run`, without a call.
    pub fn start(
        starter: &mut ProgramStarter,
        run: &RunSpec,
        place: &WorkPlace<'_>,
    ) -> Result<Self, ExitReason> {
        let system =
            |error: io::Error| ExitReason::CannotStart(error.raw_os_error().unwrap_or(libc::EIO));
        let (ours, theirs) = UnixStream::pair().map_err(system)?;
        ours.set_nonblocking(true).map_err(system)?;
        let input = io::stdin().as_fd().try_clone_to_owned().map_err(system)?;
        sys::redirect(StandardStream::In, theirs.as_fd()).map_err(system)?;
        let started = starter.start(run, place);
        sys::redirect(StandardStream::In, input.as_fd()).map_err(system)?;
        Ok(Self {
            pid: started?,
            link: ours,
            shared: Arc::clone(&run.shared),
            argv: run.argv.clone(),
            software: run.software.as_ref().map(|input| input.file.digest),
            environment: [run.environment.clone(), run.user_environment.clone()],
            call: 0,
            unsent: Vec::new(),
            answer: [0; ANSWER_BYTES],
            answer_read: 0,
            cpu_time_before: Span::ZERO,
        })
    }

    pub fn pid(&self) -> Pid {
        self.pid
    }

    /// Returns whether this is the server that `run` calls.
    pub fn can_handle(&self, run: &RunSpec) -> bool {
        let is_shared = || Arc::ptr_eq(&run.shared, &self.shared) || run.shared == self.shared;
        run.call.is_some()
            && run.argv == self.argv
            && [&run.environment, &run.user_environment] == self.environment.each_ref()
            && run.software.as_ref().map(|input| input.file.digest) == self.software
            && is_shared()
    }

    /// Queues a call with these arguments. The previous call has been answered.
    pub fn send_call(&mut self, argv: &Argv) {
        let text = argv.as_str().as_bytes();
        self.call = self.call.wrapping_add(1);
        self.answer_read = 0;
        self.cpu_time_before = sys::cpu_time(self.pid);
        self.unsent.clear();
        self.unsent.extend(self.call.to_le_bytes());
        // The size limit of arguments is far below `u32::MAX`.
        self.unsent.extend((text.len() as u32).to_le_bytes());
        self.unsent.extend(text);
    }

    /// The socket, and the events to poll it for.
    pub fn poll_interest(&self) -> (BorrowedFd<'_>, PollFlags) {
        let flags = if self.unsent.is_empty() {
            PollFlags::IN
        } else {
            PollFlags::IN | PollFlags::OUT
        };
        (self.link.as_fd(), flags)
    }

    /// Sends and receives without blocking.
    pub fn poll(&mut self) -> CallState {
        match self.transfer() {
            Ok(true) => self.read_answer(),
            Ok(false) => CallState::Pending,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => CallState::Pending,
            Err(_) => CallState::Failed,
        }
    }

    /// Returns whether the answer is complete.
    fn transfer(&mut self) -> io::Result<bool> {
        while !self.unsent.is_empty() {
            match self.link.write(&self.unsent) {
                Ok(sent) => drop(self.unsent.drain(..sent)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        while self.answer_read < ANSWER_BYTES {
            match self.link.read(&mut self.answer[self.answer_read..])? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => self.answer_read += read,
            }
        }
        Ok(true)
    }

    fn read_answer(&self) -> CallState {
        if self.answer == REFUSAL {
            return CallState::Refused;
        }
        let [a, b, c, d, code @ .., stays] = self.answer;
        if u32::from_le_bytes([a, b, c, d]) != self.call || !self.unsent.is_empty() {
            return CallState::Failed;
        }
        CallState::Answered {
            code: i32::from_le_bytes(code),
            is_reusable: stays == 1,
            cpu_time: Span(sys::cpu_time(self.pid).0 - self.cpu_time_before.0),
        }
    }
}

/// Bytes of an answer: the number of the call, an exit code, and 1 if the server stays.
const ANSWER_BYTES: usize = 9;
/// The answer of a server that cannot run any call on its host. It need not read a call first.
const REFUSAL: [u8; ANSWER_BYTES] = [0, 0, 0, 0, 0, 0, 0, 0, 2];

/// The exit code of a call whose server exited, or closed its socket, without an answer and without an exit code of
/// its own: `EX_SOFTWARE` of `sysexits.h`.
pub(super) const EXIT_CODE_UNANSWERED: i32 = 70;
