//! Function servers: long-lived processes that stay in a worker slot and handle one function call
//! after another. Each call is one execution.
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

use super::message::{ExecutionSpec, ExitReason, SharedSpec};
use super::start_program::{ProgramContext, ProgramStarter};
use super::sys::{self, StandardStream};

/// A running function server, idle or with a call in progress.
pub(super) struct FunctionServer {
    pid: Pid,
    socket: UnixStream,
    /// The task settings that the server was started with. An execution can reuse the server only
    /// if the execution has the same `shared`, `argv`, `software` and `environment`.
    shared: Arc<SharedSpec>,
    argv: Argv,
    software: Option<Digest>,
    /// The execution's `environment` and `user_environment`, as name-value pairs.
    environment: [Vec<(String, String)>; 2],
    /// The number of the last call.
    call_number: u32,
    /// The unsent bytes of the last call.
    unsent: Vec<u8>,
    /// A buffer for the answer, of which `answer_bytes_read` bytes have been received.
    answer: [u8; ANSWER_BYTES],
    answer_bytes_read: usize,
    /// The CPU time that the server had used before the call.
    cpu_time_before: Span,
}

pub(super) enum CallState {
    /// The server has not answered yet.
    Pending,
    Answered {
        /// The call's exit code.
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
    /// Starts the server process for `execution`. No call is sent yet.
    pub fn start(
        starter: &mut ProgramStarter,
        execution: &ExecutionSpec,
        context: &ProgramContext<'_>,
    ) -> Result<Self, ExitReason> {
        let to_exit_reason =
            |error: io::Error| ExitReason::CannotStart(error.raw_os_error().unwrap_or(libc::EIO));
        let (ours, theirs) = UnixStream::pair().map_err(to_exit_reason)?;
        ours.set_nonblocking(true).map_err(to_exit_reason)?;
        // Make the socket our own standard input temporarily, so that the server inherits it.
        let saved_stdin = io::stdin().as_fd().try_clone_to_owned().map_err(to_exit_reason)?;
        sys::redirect(StandardStream::In, theirs.as_fd()).map_err(to_exit_reason)?;
        let start_result = starter.start(execution, context);
        sys::redirect(StandardStream::In, saved_stdin.as_fd()).map_err(to_exit_reason)?;
        Ok(Self {
            pid: start_result?,
            socket: ours,
            shared: Arc::clone(&execution.shared),
            argv: execution.argv.clone(),
            software: execution.software.as_ref().map(|software| software.file.digest),
            environment: [execution.environment.clone(), execution.user_environment.clone()],
            call_number: 0,
            unsent: Vec::new(),
            answer: [0; ANSWER_BYTES],
            answer_bytes_read: 0,
            cpu_time_before: Span::ZERO,
        })
    }

    pub fn pid(&self) -> Pid {
        self.pid
    }

    /// Returns whether `execution` is a call with the same command, environment and software as
    /// this server.
    pub fn can_handle(&self, execution: &ExecutionSpec) -> bool {
        let has_same_spec =
            || Arc::ptr_eq(&execution.shared, &self.shared) || execution.shared == self.shared;
        execution.call.is_some()
            && execution.argv == self.argv
            && [&execution.environment, &execution.user_environment] == self.environment.each_ref()
            && execution.software.as_ref().map(|software| software.file.digest) == self.software
            && has_same_spec()
    }

    /// Queues a call with these arguments. The previous call must have been answered.
    pub fn send_call(&mut self, argv: &Argv) {
        let text = argv.as_str().as_bytes();
        self.call_number = self.call_number.wrapping_add(1);
        self.answer_bytes_read = 0;
        self.cpu_time_before = sys::cpu_time(self.pid);
        // A call is a 4-byte call number, a 4-byte length, and the arguments.
        self.unsent.clear();
        self.unsent.extend(self.call_number.to_le_bytes());
        // The cast cannot truncate, because arguments are limited to far less than `u32::MAX`
        // bytes.
        self.unsent.extend((text.len() as u32).to_le_bytes());
        self.unsent.extend(text);
    }

    /// The socket, and the events to poll it for.
    pub fn poll_interest(&self) -> (BorrowedFd<'_>, PollFlags) {
        let flags =
            if self.unsent.is_empty() { PollFlags::IN } else { PollFlags::IN | PollFlags::OUT };
        (self.socket.as_fd(), flags)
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

    /// Sends the queued bytes and reads the answer. Returns whether the answer is complete.
    fn transfer(&mut self) -> io::Result<bool> {
        while !self.unsent.is_empty() {
            match self.socket.write(&self.unsent) {
                Ok(sent) => drop(self.unsent.drain(..sent)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        while self.answer_bytes_read < ANSWER_BYTES {
            match self.socket.read(&mut self.answer[self.answer_bytes_read..])? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => self.answer_bytes_read += read,
            }
        }
        Ok(true)
    }

    fn read_answer(&self) -> CallState {
        if self.answer == REFUSAL {
            return CallState::Refused;
        }
        // `a` to `d` are the bytes of the call number, which the server echoes.
        let [a, b, c, d, code @ .., reusable_flag] = self.answer;
        if u32::from_le_bytes([a, b, c, d]) != self.call_number || !self.unsent.is_empty() {
            return CallState::Failed;
        }
        CallState::Answered {
            code: i32::from_le_bytes(code),
            is_reusable: reusable_flag == 1,
            cpu_time: Span(sys::cpu_time(self.pid).0 - self.cpu_time_before.0),
        }
    }
}

/// The length of an answer: a 4-byte call number, a 4-byte exit code, and a byte that is 1 if the
/// server accepts another call.
const ANSWER_BYTES: usize = 9;
/// The answer that a server sends if it cannot run any call on this host. It may be sent before the
/// server has read a call.
const REFUSAL: [u8; ANSWER_BYTES] = [0, 0, 0, 0, 0, 0, 0, 0, 2];

/// The exit code reported for a call if the server exits or closes its socket without answering,
/// and gives no exit code of its own. This is `EX_SOFTWARE` from `sysexits.h`.
pub(super) const EXIT_CODE_UNANSWERED: i32 = 70;
