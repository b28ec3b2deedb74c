//! Restricts the files that a task can access, so that it cannot read Muster's keys (guarantee P8).
//! The restriction applies from the task's first instruction. It also applies to files that the
//! supervisor opens on the task's behalf.
//!
//! Normally, key files and state directories are hidden by a mount namespace or by Landlock, and a
//! task may access everything else. A confined task (`Protection::Confined`) may access only an
//! allowlist.

mod landlock_rules;
mod mounts;

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::{Path, PathBuf};

use muster_proto::protection::Protection;
use serde::{Deserialize, Serialize};

/// The files that a worker's tasks may access.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileAccess {
    /// The mechanism that enforces the restriction.
    pub protection: Protection,
    /// Key files and state directories to hide from tasks. The paths need not exist.
    pub hidden: Vec<OsString>,
    /// A directory with symbolic links to daemons' state and keys. The link targets are hidden too.
    pub state_links: Option<OsString>,
    /// The paths that confined tasks may read in addition to the system directories.
    pub readable: Vec<OsString>,
    /// The paths that confined tasks may write.
    pub writable: Vec<OsString>,
}

/// Returns whether the kernel lets this process use `protection`.
pub fn is_available(protection: Protection) -> bool {
    match protection {
        Protection::None => true,
        Protection::Namespace => mounts::is_available(),
        Protection::Landlock | Protection::Confined => landlock_rules::is_available(),
    }
}

/// The file access restrictions of one process. All paths are canonical.
#[derive(Debug)]
pub(super) struct Restriction {
    protection: Protection,
    /// The hidden paths. None is nested in another.
    hidden: Vec<PathBuf>,
    /// The paths that the process may access, except for their hidden parts.
    allowed: Vec<(PathBuf, Access)>,
    /// The paths that the process may access even inside a hidden directory: its slot's directory
    /// and its software.
    always_allowed: Vec<(PathBuf, Access)>,
    working_dir: PathBuf,
}

/// What a process may do with a file or a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    /// Read and execute.
    Read,
    /// Read, write and execute.
    Write,
}

impl Restriction {
    /// Returns the restrictions of a process that starts in `working_dir`.
    pub fn new(
        rules: &FileAccess,
        always_allowed: Vec<(PathBuf, Access)>,
        working_dir: PathBuf,
    ) -> Restriction {
        let links =
            rules.state_links.iter().filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
        // Hide a link's target if it is a file, or a directory that contains credentials.
        let link_targets = links.map(|link| link.path()).filter(|target| {
            target.is_file()
                || ["identity.pem", "authority.key", "rclone.conf"]
                    .iter()
                    .any(|name| target.join(name).exists())
        });
        let hidden = rules.hidden.iter().map(PathBuf::from).chain(link_targets);
        let mut hidden: Vec<PathBuf> = hidden.filter_map(|path| path.canonicalize().ok()).collect();
        hidden.sort();
        hidden.dedup_by(|descendant, ancestor| descendant.starts_with(ancestor));
        let allowed: Vec<(&Path, Access)> = if rules.protection == Protection::Confined {
            let readable =
                SYSTEM_PATHS.iter().map(Path::new).chain(rules.readable.iter().map(Path::new));
            let writable = rules.writable.iter().map(Path::new).chain([Path::new(DEVICES)]);
            readable
                .map(|path| (path, Access::Read))
                .chain(writable.map(|path| (path, Access::Write)))
                .collect()
        } else {
            vec![(Path::new("/"), Access::Write)]
        };
        let allowed = allowed
            .into_iter()
            .filter_map(|(path, access)| Some((path.canonicalize().ok()?, access)))
            .collect();
        Restriction { protection: rules.protection, hidden, allowed, always_allowed, working_dir }
    }

    /// Returns whether the task may send signals only to its own processes, on kernels that can
    /// enforce this.
    pub fn scopes_signals(&self) -> bool {
        self.protection != Protection::Namespace
    }

    /// Returns whether the process may read its working directory.
    pub fn allows_directory(&self) -> bool {
        self.allows(&self.working_dir, Access::Read)
    }

    /// Returns whether the process may inherit a file that the supervisor has opened.
    pub fn allows_file(&self, file: BorrowedFd<'_>, access: Access) -> bool {
        // Allow pipes and sockets, which show up as relative paths such as `pipe:[7]`. Refuse
        // all files in `/proc`. Check any other file against the rules.
        path_of(file).is_ok_and(|path| {
            path.is_relative() || !path.starts_with("/proc") && self.allows(&path, access)
        })
    }

    fn allows(&self, path: &Path, requested_access: Access) -> bool {
        let covers = |(tree, access): &(PathBuf, Access)| {
            path.starts_with(tree) && *access >= requested_access
        };
        self.always_allowed.iter().any(covers)
            || self.allowed.iter().any(covers)
                && !self.hidden.iter().any(|hidden| path.starts_with(hidden))
    }

    /// Restricts the current process, which must be single-threaded, and enters its working
    /// directory.
    pub fn apply(&self) -> io::Result<()> {
        match self.protection {
            Protection::None => {}
            Protection::Namespace => mounts::hide(&self.hidden, &self.always_allowed)?,
            Protection::Landlock | Protection::Confined => landlock_rules::restrict(self)?,
        }
        // Enter the directory last. From a directory that was entered earlier, `..` would bypass
        // the mounts that cover the hidden paths.
        std::env::set_current_dir(&self.working_dir)
    }
}

/// Returns the path of an open file.
pub(super) fn path_of(file: BorrowedFd<'_>) -> io::Result<PathBuf> {
    fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// The system paths that confined tasks may read.
const SYSTEM_PATHS: [&str; 15] = [
    "/bin",
    "/etc",
    "/etc/resolv.conf",
    "/lib",
    "/lib32",
    "/lib64",
    "/libx32",
    "/nix/store",
    "/opt",
    "/proc",
    "/sbin",
    "/sys",
    "/usr",
    "/var/cache/fontconfig",
    "/var/lib/sss/mc",
];

/// Confined tasks may write here, for devices and shared memory.
const DEVICES: &str = "/dev";
