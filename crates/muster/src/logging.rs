//! Sets up logging to standard error, as text or JSON lines.

use std::env;

use muster_host::runtime::log_queue::LogWriter;
use tracing_subscriber::EnvFilter;

use crate::log_repeats::RepeatFilter;

/// The events that a process logs, and their format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Warnings and errors, as short text.
    Command,
    /// All events of a daemon, as text.
    Daemon,
    /// All events of a daemon, as JSON lines.
    DaemonJson,
}

/// Starts logging. `MUSTER_LOG` overrides what is logged, in the syntax of `RUST_LOG`.
pub fn init(format: LogFormat) {
    let level = match format {
        // Silence `quinn_udp`, which warns about every packet to an unroutable address. Clients
        // cause such packets because they try all addresses.
        LogFormat::Command => "warn,quinn_udp=error",
        LogFormat::Daemon | LogFormat::DaemonJson => "info,quinn_udp=error",
    };
    let directives = env::var("MUSTER_LOG").ok();
    let filter = directives.and_then(|text| EnvFilter::try_new(text).ok());
    // The module of an event matters only to someone who selects modules.
    let shows_modules = filter.is_some();
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter.unwrap_or_else(|| EnvFilter::new(level)))
        .with_ansi(false)
        // Ignore write errors, so that logging to a closed pipe does not abort the async task that
        // logged.
        .log_internal_errors(false);
    // Fails only if logging is already set up.
    let _initialized = match format {
        LogFormat::Command => {
            builder.with_writer(|| LogWriter).without_time().with_target(false).try_init()
        }
        LogFormat::Daemon => {
            builder.with_writer(RepeatFilter::new()).with_target(shows_modules).try_init()
        }
        LogFormat::DaemonJson => {
            builder.with_writer(RepeatFilter::new()).json().flatten_event(true).try_init()
        }
    };
}
