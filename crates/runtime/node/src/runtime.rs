//! The async runtime and signal handling for command-line tools.

use std::io;

use muster_host::runtime::{Runtime, limits};
use muster_proto::diagnostic::Diagnostic;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Creates a runtime on the calling thread.
///
/// # Errors
/// Fails if the operating system refuses the request.
pub fn runtime() -> Result<Runtime, SystemError> {
    Runtime::new().map_err(SystemError)
}

/// Receives SIGINT and SIGTERM. SIGHUP keeps its default action, so that `nohup` works.
#[derive(Debug)]
pub struct Interrupt {
    interrupt: Signal,
    terminate: Signal,
}

impl Interrupt {
    /// Installs the signal handlers, so that the signals no longer terminate the process.
    ///
    /// # Errors
    /// Fails if the operating system refuses the request.
    pub fn listen() -> Result<Interrupt, SystemError> {
        Ok(Interrupt {
            interrupt: signal(SignalKind::interrupt()).map_err(SystemError)?,
            terminate: signal(SignalKind::terminate()).map_err(SystemError)?,
        })
    }

    /// Waits for the next signal. Cancel safe.
    pub async fn received(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// The operating system could not provide threads, signal handlers or sockets.
#[derive(Debug, thiserror::Error)]
#[error("cannot start: {}", limits::describe(.0))]
pub struct SystemError(#[source] pub io::Error);

impl Diagnostic for SystemError {
    fn code(&self) -> &'static str {
        "MU0107"
    }
}
