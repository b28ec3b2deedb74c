//! Confines a task to its slot, the system's directories and the allowed paths (guarantee P8).
//!
//! Landlock denies all other files, from the task's first instruction. It does not cover a file's
//! permissions and times, nor Unix sockets, through which a task could use the account's ssh agent
//! or batch system. The task therefore also gets a mount namespace that has only the allowed paths.
//! Where the kernel allows no namespace, the task cannot create Unix sockets instead.
//!
//! A slot reuses a prepared `Restriction`, so that starting a task costs a few system calls.

mod landlock_rules;
mod mounts;
mod socket_filter;

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::thread::{CapabilitySet, CapabilitySets};
use serde::{Deserialize, Serialize};

use landlock_rules::LandlockRules;
pub use landlock_rules::{can_confine_guests, has_landlock};
use mounts::Namespace;
use socket_filter::SocketFilter;

/// The files that a worker's confined tasks may access.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileAccess {
    /// The paths that tasks may read in addition to the system directories.
    pub readable: Vec<OsString>,
    pub writable: Vec<OsString>,
    /// Keys and state, which stay denied even below an allowed path. The paths need not exist.
    pub hidden: Vec<OsString>,
}

/// What a process may do with a file or a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// Read and execute.
    Read,
    /// Read, write and execute.
    Write,
}

/// A [`FileAccess`] with its paths resolved.
#[derive(Clone, Debug)]
pub struct AllowedPaths {
    /// The allowed paths as they were given, possibly through symbolic links.
    given: Vec<PathBuf>,
    hidden: Vec<PathBuf>,
    /// The paths that the process may access, except for their hidden parts.
    shared: Vec<(PathBuf, Access)>,
    /// The paths that the process may access even inside a hidden directory: its slot's directory
    /// and its software.
    own: Vec<(PathBuf, Access)>,
}

impl AllowedPaths {
    pub fn new(rules: &FileAccess, own: &[(PathBuf, Access)]) -> AllowedPaths {
        let readable = SYSTEM_PATHS.iter().map(PathBuf::from);
        let readable = readable.chain(rules.readable.iter().map(PathBuf::from));
        let writable = rules.writable.iter().map(PathBuf::from).chain([DEVICES.into()]);
        let shared = readable.map(|path| (path, Access::Read));
        let shared = Vec::from_iter(shared.chain(writable.map(|path| (path, Access::Write))));
        let resolve = |paths: &[(PathBuf, Access)]| -> Vec<(PathBuf, Access)> {
            let resolve =
                |(path, access): &(PathBuf, Access)| Some((path.canonicalize().ok()?, *access));
            paths.iter().filter_map(resolve).collect()
        };
        let hidden =
            Vec::from_iter(rules.hidden.iter().filter_map(|path| fs::canonicalize(path).ok()));
        let mut resolved = resolve(&shared);
        resolved.retain(|(path, _)| !hidden.iter().any(|hidden| path.starts_with(hidden)));
        AllowedPaths {
            given: shared.iter().chain(own).map(|(path, _)| path.clone()).collect(),
            hidden,
            shared: resolved,
            own: resolve(own),
        }
    }

    /// Returns whether the canonical `path` may be accessed.
    pub fn allows(&self, path: &Path, wanted: Access) -> bool {
        let covers =
            |(tree, access): &(PathBuf, Access)| path.starts_with(tree) && *access >= wanted;
        self.own.iter().any(covers)
            || self.shared.iter().any(covers)
                && !self.hidden.iter().any(|hidden| path.starts_with(hidden))
    }

    /// Returns whether the process may inherit a file that the supervisor has opened.
    pub(super) fn allows_file(&self, file: BorrowedFd<'_>, access: Access) -> bool {
        // Allow pipes and sockets, which show up as relative paths such as `pipe:[7]`. Refuse
        // all files in `/proc`. Check any other file against the rules.
        path_of(file).is_ok_and(|path| {
            path.is_relative() || !path.starts_with("/proc") && self.allows(&path, access)
        })
    }

    /// Returns the absolute paths in `text` that may not be read, the last one first.
    pub(super) fn denied_in<'a>(&self, text: &'a str) -> impl Iterator<Item = &'a str> {
        let is_separator =
            |c: char| c.is_whitespace() || c.is_control() || "'\"`‘’:;,=()<>".contains(c);
        text.rsplit(is_separator).filter(|word| {
            let path = Path::new(word);
            word.strip_prefix('/').is_some_and(|rest| rest.starts_with(char::is_alphanumeric))
                && !self.allows(path, Access::Read)
                && !self.given.iter().any(|given| {
                    path.starts_with(given)
                        && !self.hidden.iter().any(|hidden| path.starts_with(hidden))
                })
        })
    }
}

/// The prepared confinement of a slot's processes.
#[derive(Debug)]
pub(super) struct Restriction {
    pub paths: Arc<AllowedPaths>,
    landlock: LandlockRules,
    sockets: SocketBarrier,
}

/// What keeps a task from the account's Unix sockets.
#[derive(Debug)]
enum SocketBarrier {
    Namespace(Namespace),
    Filter(SocketFilter),
}

impl Restriction {
    /// Prepares the confinement to `paths`. This process must be single-threaded.
    pub fn new(paths: AllowedPaths) -> io::Result<Restriction> {
        let (landlock, sockets) = if let Ok(namespace) = Namespace::create(&paths) {
            (
                LandlockRules::in_namespace(&paths, &namespace.scratch_dirs)?,
                SocketBarrier::Namespace(namespace),
            )
        } else {
            (LandlockRules::on_host(&paths)?, SocketBarrier::Filter(SocketFilter::new()?))
        };
        Ok(Restriction { paths: Arc::new(paths), landlock, sockets })
    }

    /// Confines the current process, which must be single-threaded, and enters `working_dir`.
    pub fn apply(&self, working_dir: &Path) -> io::Result<()> {
        rustix::thread::set_no_new_privs(true)?;
        match &self.sockets {
            SocketBarrier::Namespace(namespace) => namespace.enter()?,
            SocketBarrier::Filter(filter) => filter.apply()?,
        }
        std::env::set_current_dir(working_dir)?;
        let none = CapabilitySet::empty();
        let capabilities = CapabilitySets { effective: none, permitted: none, inheritable: none };
        rustix::thread::set_capabilities(None, capabilities)?;
        self.landlock.apply()
    }
}

/// Returns the path of an open file.
pub(super) fn path_of(file: BorrowedFd<'_>) -> io::Result<PathBuf> {
    fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Returns whether this process could change the kernel's settings through `/proc`.
fn is_privileged() -> bool {
    rustix::process::geteuid().is_root()
        || rustix::fs::access("/proc/sysrq-trigger", rustix::fs::Access::WRITE_OK).is_ok()
}

/// The system paths that confined tasks may read. Those below `/run` and `/var/lib` answer
/// look-ups of users and hosts.
const SYSTEM_PATHS: [&str; 18] = [
    "/bin",
    "/etc",
    "/etc/resolv.conf",
    "/lib",
    "/lib32",
    "/lib64",
    "/libx32",
    "/nix/store",
    "/opt",
    PROCESSES,
    "/run/systemd/userdb",
    "/sbin",
    "/sys",
    "/usr",
    "/var/cache/fontconfig",
    "/var/lib/sss/mc",
    "/var/lib/sss/pipes/nss",
    "/var/run/nscd",
];

/// Confined tasks may write here, for devices and shared memory.
const DEVICES: &str = "/dev";
/// The account's terminals.
const TERMINALS: &str = "/dev/pts";
/// Confined tasks may write to files here, because threads set their names through
/// `/proc/PID/task/TID/comm`, and CUDA does not start if that fails. Landlock still denies the
/// memory, variables and open files of processes outside the task.
const PROCESSES: &str = "/proc";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denied_path_is_found_in_any_message() {
        let rules = FileAccess { readable: vec!["/data".into()], ..FileAccess::default() };
        let paths = AllowedPaths::new(&rules, &[]);
        for (text, denied) in [
            ("cat: /srv/a/x: Permission denied\n", Some("/srv/a/x")),
            ("File \"/usr/lib/a.py\"\nOSError: [Errno 2] '/srv/b'\n", Some("/srv/b")),
            ("/bin/sh: /data/c: bad; see https://example.org/d, 1 / 2 or e/f", None),
        ] {
            assert_eq!(paths.denied_in(text).next(), denied);
        }
    }
}
