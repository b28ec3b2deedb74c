//! Waits for the events of a slot supervisor, and copies the task's output meanwhile.

use std::io;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::SlotSupervisor;
use crate::function_server::FunctionServer;
use crate::sys;

/// Events that can be handled without waiting.
pub(super) struct ReadyEvents {
    /// The link has data, or is closed.
    pub has_message: bool,
    /// Children have exited.
    pub has_exited_children: bool,
    /// The function server's socket can be read or written.
    pub is_server_ready: bool,
    /// The task has printed something.
    has_output: bool,
}

/// Whether a wait ends when the task prints something.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Watched,
    Ignored,
}

impl SlotSupervisor<'_> {
    /// Waits at most `timeout` until something is ready. If the fork server has died, kills the
    /// task and exits.
    pub(super) fn wait_ready(&mut self, timeout: Duration) -> io::Result<ReadyEvents> {
        let deadline = self.clock.now() + muster_proto::Span(timeout.as_micros() as u64);
        let mut output = Output::Watched;
        let mut time_left = timeout;
        loop {
            let ready = match output {
                Output::Watched => self.poll_events(time_left, output)?,
                Output::Ignored => self.poll_events(time_left.min(OUTPUT_PAUSE), output)?,
            };
            // After a little output, let the pipe fill up, so that a task that prints line by line
            // does not wake this process for every line.
            let is_little = ready.has_output && self.streams.copy_output()? < LITTLE_OUTPUT_BYTES;
            output = if is_little { Output::Ignored } else { Output::Watched };
            time_left = self.clock.until(deadline);
            let has_event = ready.has_message || ready.has_exited_children || ready.is_server_ready;
            if has_event || time_left.is_zero() {
                return Ok(ready);
            }
        }
    }

    fn poll_events(&mut self, timeout: Duration, output: Output) -> io::Result<ReadyEvents> {
        let timeout = Timespec {
            tv_sec: timeout.as_secs() as i64,
            tv_nsec: i64::from(timeout.subsec_nanos()),
        };
        let output_flags =
            if output == Output::Watched { PollFlags::IN } else { PollFlags::empty() };
        let [stdout, stderr] = self.streams.readers();
        let server = self.function_server.as_ref().map(FunctionServer::poll_interest);
        // Without a server, the last entry repeats a pipe and asks for no event.
        let (server, server_flags) = server.unwrap_or((stdout, PollFlags::empty()));
        let mut fds = [
            PollFd::new(&self.guard.fork_server_exit, PollFlags::IN),
            PollFd::new(self.link, PollFlags::IN),
            PollFd::new(&self.child_signals, PollFlags::IN),
            PollFd::from_borrowed_fd(stdout, output_flags),
            PollFd::from_borrowed_fd(stderr, output_flags),
            PollFd::from_borrowed_fd(server, server_flags),
        ];
        match poll(&mut fds, Some(&timeout)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let [
            has_fork_server_died,
            has_message,
            has_exited_children,
            has_stdout,
            has_stderr,
            is_server_ready,
        ] = fds.map(|fd| !fd.revents().is_empty());
        if has_fork_server_died {
            self.kill_survivors(None)?;
            sys::exit_immediately(1);
        }
        let has_output = has_stdout || has_stderr;
        Ok(ReadyEvents { has_message, has_exited_children, is_server_ready, has_output })
    }
}

/// Output of less than this size is followed by a pause. A faster task is not slowed down, because
/// it fills the pipe during the first pause.
const LITTLE_OUTPUT_BYTES: usize = 4 << 10;
/// How long the pipes are left alone after little output.
const OUTPUT_PAUSE: Duration = Duration::from_micros(500);
