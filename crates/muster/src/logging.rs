//! Sets up logging to standard error, as text or JSON lines.

use std::env;

use muster_transport::runtime::log_queue::LogWriter;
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
    let filter = directives.and_then(|text| EnvFilter::try_new(expand_legacy_targets(&text)).ok());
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

/// Keeps `MUSTER_LOG` settings working after modules have been renamed. For example,
/// `muster_node::warden=debug` also enables `muster_executor=debug`.
fn expand_legacy_targets(directives: &str) -> String {
    let mut expanded = Vec::new();
    for directive in directives.split(',') {
        expanded.push(directive.to_owned());
        for (former, current_names) in FORMER_MODULES {
            if let Some(rest) = directive.trim().strip_prefix(former)
                && !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_' || c == ':')
            {
                expanded.extend(current_names.iter().map(|name| format!("{name}{rest}")));
            }
        }
    }
    expanded.join(",")
}

/// Maps module paths from earlier releases to the current log targets.
const FORMER_MODULES: [(&str, &[&str]); 16] = [
    ("muster_client", &["muster_frontend"]),
    ("muster_node", &["muster_transport", "muster_transfer", "muster_executor", "muster_frontend"]),
    ("muster_node::bulk", &["muster_transfer"]),
    ("muster_node::client", &["muster_frontend"]),
    ("muster_node::driver::chain", &["muster_node::driver::link_task"]),
    ("muster_node::driver::gates", &["muster_node::driver::pending_effects"]),
    ("muster_node::driver::journal", &["muster_node::driver::journal_writer"]),
    ("muster_node::driver::pursuit", &["muster_node::driver::reconnect"]),
    ("muster_node::driver::refusals", &["muster_node::driver::submit_guard"]),
    ("muster_node::driver::roster", &["muster_node::driver::link_table"]),
    ("muster_node::driver::turn", &["muster_node::driver::event_loop"]),
    ("muster_node::endpoint", &["muster_transport::endpoint"]),
    ("muster_node::hands", &["muster_node::task_runner"]),
    ("muster_node::identity", &["muster_transport::identity"]),
    ("muster_node::tasks", &["muster_transport::tasks"]),
    ("muster_node::warden", &["muster_executor"]),
];

#[cfg(test)]
mod tests {
    use super::expand_legacy_targets;

    #[test]
    fn legacy_log_targets_map_to_current_crates() {
        assert_eq!(
            expand_legacy_targets("info,muster_node=trace"),
            "info,muster_node=trace,muster_transport=trace,muster_transfer=trace,muster_executor=trace,muster_frontend=trace"
        );
        assert_eq!(
            expand_legacy_targets("muster_node::warden=debug"),
            "muster_node::warden=debug,muster_executor=debug"
        );
    }

    #[test]
    fn other_directives_stay_as_they_are() {
        for text in ["", "debug", "muster_nodes=info", "muster_node::driver=warn"] {
            assert_eq!(expand_legacy_targets(text), text);
        }
    }
}
