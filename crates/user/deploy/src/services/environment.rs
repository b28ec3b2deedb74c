//! Captures the environment variables, umask and resource limits for a service.
//!
//! Workers and tasks inherit these settings from their foreman, so the settings must be the same
//! whether a shell, cron or systemd started the foreman.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsStr;

use muster_node::host::is_in_batch_job;
use muster_node::pools::is_job_variable;
use muster_proto::text::secrets::{is_proxy, is_secret};
use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit, umask};
use serde::{Deserialize, Serialize};

use crate::notice::{Notice, notify};

/// Environment variables by name.
pub type Variables = BTreeMap<String, String>;

/// The umask and the resource limits of a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessSettings {
    umask: u32,
    /// The soft and the hard limit of each resource. `None` is unlimited.
    limits: BTreeMap<String, [Option<u64>; 2]>,
}

impl ProcessSettings {
    /// Returns the settings of this process.
    pub fn current() -> ProcessSettings {
        // The umask can only be read by setting it.
        let mask = umask(Mode::from_raw_mode(0o077));
        umask(mask);
        let limits = LIMITS.map(|(name, resource)| {
            let Rlimit { current, maximum } = getrlimit(resource);
            (name.to_owned(), [current, maximum])
        });
        ProcessSettings { umask: mask.bits(), limits: limits.into() }
    }

    /// Applies the settings to this process. Each limit is capped at the current hard limit.
    pub fn apply(&self) {
        umask(Mode::from_raw_mode(self.umask));
        for (name, resource) in LIMITS {
            let Some(saved) = self.limits.get(name) else {
                continue;
            };
            let hard_limit = getrlimit(resource).maximum;
            let [current, maximum] = saved.map(|limit| limit.into_iter().chain(hard_limit).min());
            // Warn if the saved soft limit, `saved[0]`, could not be restored.
            if setrlimit(resource, Rlimit { current, maximum }).is_err() || current != saved[0] {
                notify(&Notice::LowerLimit { name });
            }
        }
    }
}

/// Warns about resource limits that a service would inherit from this shell and that would
/// eventually kill it.
pub fn warn_of_fatal_limits() {
    for (resource, option, unit, needed) in FATAL_LIMITS {
        if let Some(value) = getrlimit(resource).current.filter(|value| *value < needed) {
            notify(&Notice::FatalLimit { option, value: value / unit });
        }
    }
}

/// Limits that can kill a daemon, as (resource, `ulimit` option, unit of that option, minimum value
/// needed).
const FATAL_LIMITS: [(Resource, &str, u64, u64); 3] = [
    (Resource::Cpu, "CPU time, `ulimit -t`", 1, u64::MAX),
    (Resource::As, "address space, `ulimit -v`", 1_024, 1 << 30),
    (Resource::Fsize, "file size, `ulimit -f`", 1_024, 1 << 30),
];

/// Returns all variables of this process that are valid UTF-8.
pub fn all_variables() -> Variables {
    env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// Returns the variables to save in a service's definition.
pub fn stored_variables() -> Variables {
    let mut variables = all_variables();
    let unstored = unstored_variables();
    variables.retain(|name, _| !is_session_variable(name) && !unstored.contains_key(name));
    variables
}

/// Returns the variables that a service inherits but that are never saved: secrets, and the
/// variables of the batch job in which this process runs.
pub fn unstored_variables() -> Variables {
    let mut variables = all_variables();
    let is_in_job = is_in_batch_job();
    variables.retain(|name, _| is_in_job && is_job_variable(name));
    variables.extend(secrets());
    variables
}

/// Returns the variables of this process that look like secrets.
pub fn secrets() -> Variables {
    let mut variables = all_variables();
    variables.retain(|name, value| {
        !is_session_variable(name) && !is_proxy(name) && is_secret(name, value)
    });
    variables
}

/// Returns whether process `pid` is missing any of the secret variables that this process has.
pub fn lacks_secrets(pid: u32) -> bool {
    let variables =
        procfs::process::Process::new(pid.cast_signed()).and_then(|process| process.environ());
    variables.is_ok_and(|variables| {
        secrets().iter().any(|(name, value)| {
            variables.get(OsStr::new(name)).is_none_or(|found| found != value.as_str())
        })
    })
}

/// Returns the saved variables that change with each login; see `PER_LOGIN_VARIABLES`.
pub fn per_login_variables(variables: &Variables) -> Variables {
    let mut variables = variables.clone();
    variables.retain(|name, _| PER_LOGIN_VARIABLES.contains(&name.as_str()));
    variables
}

/// Returns whether two environments are equal, ignoring variables that change with each login.
pub fn equal_ignoring_login(first: &Variables, second: &Variables) -> bool {
    let is_compared =
        |variable: &(&String, &String)| !PER_LOGIN_VARIABLES.contains(&variable.0.as_str());
    first.iter().filter(is_compared).eq(second.iter().filter(is_compared))
}

/// Returns whether a variable describes a terminal or a login session, which a service outlives.
fn is_session_variable(name: &str) -> bool {
    SESSION_NAMES.split(' ').any(|candidate| name == candidate)
        || SESSION_PREFIXES.split(' ').any(|prefix| name.starts_with(prefix))
}

const SESSION_NAMES: &str = "_ PWD OLDPWD SHLVL TERM COLORTERM COLUMNS LINES DISPLAY WAYLAND_DISPLAY XAUTHORITY \
    WINDOW WINDOWID STY TERMCAP GPG_TTY MOTD_SHOWN SSH_CLIENT SSH_CONNECTION SSH_TTY SSH_AGENT_PID \
    SSH_USER_AUTH XDG_RUNTIME_DIR DBUS_SESSION_BUS_ADDRESS INVOCATION_ID JOURNAL_STREAM";
const SESSION_PREFIXES: &str = "XDG_SESSION_ TMUX TERM_ VSCODE_ GNOME_TERMINAL_ KONSOLE_ STARSHIP_";
/// The locations of the SSH agent and the Kerberos tickets, which change with each login. Unlike
/// session variables they are saved, because pools and tunnels need them. A changed value does not
/// restart the service.
const PER_LOGIN_VARIABLES: [&str; 2] = ["SSH_AUTH_SOCK", "KRB5CCNAME"];
const LIMITS: [(&str, Resource); 10] = [
    ("as", Resource::As),
    ("core", Resource::Core),
    ("cpu", Resource::Cpu),
    ("data", Resource::Data),
    ("fsize", Resource::Fsize),
    ("memlock", Resource::Memlock),
    ("nofile", Resource::Nofile),
    ("nproc", Resource::Nproc),
    ("rss", Resource::Rss),
    ("stack", Resource::Stack),
];
