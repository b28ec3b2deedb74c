//! The variables, umask and resource limits with which a service always starts.
//!
//! Workers and tasks inherit them from their foreman, so they must not depend on whether a shell,
//! cron or systemd has started it.

use std::collections::BTreeMap;
use std::{env, fs};

use muster_node::host::is_in_batch_job;
use muster_node::pools::{is_job_variable, is_secret};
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
        ProcessSettings {
            umask: mask.bits(),
            limits: limits.into(),
        }
    }

    /// Gives this process the settings, as far as its hard limits allow.
    pub fn apply(&self) {
        umask(Mode::from_raw_mode(self.umask));
        for (name, resource) in LIMITS {
            let Some(wanted) = self.limits.get(name) else {
                continue;
            };
            let allowed = getrlimit(resource).maximum;
            let [current, maximum] = wanted.map(|limit| limit.into_iter().chain(allowed).min());
            if setrlimit(resource, Rlimit { current, maximum }).is_err() || current != wanted[0] {
                notify(&Notice::LowerLimit { name });
            }
        }
    }
}

/// Warns of this shell's limits that a service inherits, and that will end it sooner or later.
pub fn warn_of_fatal_limits() {
    for (resource, option, unit, needed) in FATAL_LIMITS {
        if let Some(value) = getrlimit(resource).current.filter(|value| *value < needed) {
            notify(&Notice::FatalLimit {
                option,
                value: value / unit,
            });
        }
    }
}

/// Each limit with its `ulimit` option, the unit of that option, and the value that a daemon needs.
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

/// Returns the variables of this process that a service stores.
pub fn stored_variables() -> Variables {
    let (mut variables, unstored) = (all_variables(), unstored_variables());
    variables.retain(|name, _| !is_of_session(name) && !unstored.contains_key(name));
    variables
}

/// Returns the variables that a service inherits from this process but never stores: secrets, and
/// the variables of a batch job around this process.
pub fn unstored_variables() -> Variables {
    let (mut variables, is_in_job) = (all_variables(), is_in_batch_job());
    variables.retain(|name, _| is_in_job && is_job_variable(name));
    variables.extend(secrets());
    variables
}

/// Returns the variables of this process that look like secrets.
pub fn secrets() -> Variables {
    let mut variables = all_variables();
    variables.retain(|name, value| !is_of_session(name) && is_secret(name, value));
    variables
}

/// Returns whether a running process lacks a secret of this process.
pub fn lacks_secrets(pid: u32) -> bool {
    fs::read(format!("/proc/{pid}/environ")).is_ok_and(|bytes| {
        let has = |entry: String| {
            bytes
                .split(|byte| *byte == 0)
                .any(|known| known == entry.as_bytes())
        };
        secrets()
            .iter()
            .any(|(name, value)| !has(format!("{name}={value}")))
    })
}

/// Returns the variables that change with each login.
pub fn of_login(variables: &Variables) -> Variables {
    let mut variables = variables.clone();
    variables.retain(|name, _| OF_EACH_LOGIN.contains(&name.as_str()));
    variables
}

/// Returns whether two environments are equal, ignoring variables that change with each login.
pub fn are_alike(first: &Variables, second: &Variables) -> bool {
    let is_compared = |variable: &(&String, &String)| !OF_EACH_LOGIN.contains(&variable.0.as_str());
    first
        .iter()
        .filter(is_compared)
        .eq(second.iter().filter(is_compared))
}

/// Returns whether a variable describes a terminal or a login session, which a service outlives.
fn is_of_session(name: &str) -> bool {
    SESSION_NAMES.split(' ').any(|known| name == known)
        || SESSION_PREFIXES
            .split(' ')
            .any(|start| name.starts_with(start))
}

const SESSION_NAMES: &str = "_ PWD OLDPWD SHLVL TERM COLORTERM COLUMNS LINES DISPLAY WAYLAND_DISPLAY XAUTHORITY \
    WINDOW WINDOWID STY TERMCAP GPG_TTY MOTD_SHOWN SSH_CLIENT SSH_CONNECTION SSH_TTY SSH_AGENT_PID \
    SSH_USER_AUTH XDG_RUNTIME_DIR DBUS_SESSION_BUS_ADDRESS INVOCATION_ID JOURNAL_STREAM";
const SESSION_PREFIXES: &str = "XDG_SESSION_ TMUX TERM_ VSCODE_ GNOME_TERMINAL_ KONSOLE_ STARSHIP_";
/// Pools and tunnels need these, so they are stored, but a new value restarts nothing.
const OF_EACH_LOGIN: [&str; 2] = ["SSH_AUTH_SOCK", "KRB5CCNAME"];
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
