//! Starts a service, and waits until it is ready.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use muster_host::clock::Clock;
use muster_node::daemon::DaemonError;
use muster_proto::Span;
use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_session::FileError;

use super::definition::{ServiceDefinition, ServiceLocation};
use crate::notice::{Notice, notify};

/// A service that is starting or running.
pub struct Launch {
    definition: ServiceDefinition,
    /// The service's process, if it is a child of this process.
    process: Option<Child>,
    /// The length of the service's log before this launch.
    log_bytes: u64,
}

impl Launch {
    /// Starts a service in its own session, so that it survives when the terminal closes.
    pub(super) fn detached(definition: &ServiceDefinition) -> Result<Launch, CommandError> {
        let path = definition.log();
        let log = File::options().create(true).append(true).open(&path);
        let log = log.map_err(|source| FileError::new(&path, source))?;
        let log_bytes = log.metadata().map_or(0, |log| log.len());
        let stderr = log.try_clone().map_err(DaemonError::System)?;
        let mut command = Command::new(definition.program());
        command.args(definition.start_arguments());
        command.stdin(Stdio::null()).stdout(log).stderr(stderr);
        Ok(Launch {
            process: Some(command.spawn().map_err(DaemonError::System)?),
            log_bytes,
            ..Launch::already_running(definition)
        })
    }

    /// Starts a service through systemd.
    pub(super) fn by_systemd(definition: &ServiceDefinition) -> Result<Launch, CommandError> {
        let log_bytes = fs::metadata(definition.log()).map_or(0, |log| log.len());
        super::systemd::restart(definition)?;
        Ok(Launch { log_bytes, ..Launch::already_running(definition) })
    }

    /// Returns a `Launch` for a service that is already running.
    pub fn already_running(definition: &ServiceDefinition) -> Launch {
        Launch { definition: definition.clone(), process: None, log_bytes: 0 }
    }

    fn uses_different_executable(&self) -> bool {
        std::env::current_exe().is_ok_and(|current_exe| current_exe != self.definition.program())
    }

    /// Waits until the service reports that it is ready and is still running shortly afterwards.
    /// Returns its address.
    pub fn wait_until_ready(&mut self) -> Result<String, CommandError> {
        let definition = self.definition.clone();
        self.wait(|| {
            let address = definition.ready_address()?;
            thread::sleep(SETTLE_TIME);
            definition.ready_address().filter(|current| *current == address)
        })
    }

    /// Calls `check` until it returns a value. Fails if the service exits or times out first.
    fn wait<T>(&mut self, check: impl Fn() -> Option<T>) -> Result<T, CommandError> {
        if self.uses_different_executable() {
            notify(&Notice::OtherBuild {
                service: self.definition.name().to_owned(),
                program: self.definition.program().display().to_string(),
            });
        }
        let clock = Clock::start();
        let started = clock.now();
        let mut last_seen_running = clock.now();
        loop {
            if let Some(value) = check() {
                return Ok(value);
            }
            if self.definition.location()? != ServiceLocation::Stopped {
                last_seen_running = clock.now();
            }
            let status = self.process.as_mut().and_then(|child| child.try_wait().ok()?);
            let now = clock.now();
            if status.is_some_and(|status| !status.success())
                || now.since(last_seen_running) > SPAWN_TIMEOUT
                || now.since(started) > READY_TIMEOUT
            {
                let service = self.definition.name().to_owned();
                let log = self.describe_log();
                return Err(NotReady { service, log }.into());
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn describe_log(&self) -> String {
        let path = self.definition.log();
        let name = self.definition.name();
        let log = fs::read(&path).unwrap_or_default();
        let Some(log) = log.get(self.log_bytes as usize..).filter(|new| !new.is_empty()) else {
            return format!(
                "it has logged nothing; under systemd, see `journalctl --user --unit {name}`"
            );
        };
        let log = String::from_utf8_lossy(log);
        let lines = Vec::from_iter(log.lines());
        let tail = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
        format!("its log {} ends with:\n{tail}", path.display())
    }
}

/// A service exited or timed out during startup.
#[derive(Debug, thiserror::Error)]
#[error("the service {service} has not become ready: {log}")]
struct NotReady {
    service: String,
    log: String,
}

impl Diagnostic for NotReady {
    fn code(&self) -> &'static str {
        "MU0204"
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a daemon must stay up after reporting ready, because the catalog may still reject it.
const SETTLE_TIME: Duration = Duration::from_millis(300);
/// How long a service may have no process before its launch is considered failed.
const SPAWN_TIMEOUT: Span = Span::secs(10);
/// How long to wait for readiness. It is long because a master may have a large journal to replay.
const READY_TIMEOUT: Span = Span::secs(180);
const LOG_LINES: usize = 5;
