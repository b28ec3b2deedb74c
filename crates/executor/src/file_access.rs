//! Restricts the files that a task can access (P8). The restriction applies from the task's first
//! instruction, and also to files that the supervisor opens for the task.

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
    /// Keys and state. They need not exist.
    pub hidden: Vec<OsString>,
    /// A directory of links to the state and the keys of daemons, which are hidden too.
    pub state_links: Option<OsString>,
    /// What confined tasks may read besides the system's directories.
    pub readable: Vec<OsString>,
    /// The paths that confined tasks may write.
    pub writable: Vec<OsString>,
}

/// Returns whether this kernel offers a protection to this process.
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
    /// The paths that the process may always access: its slot and its software.
    own: Vec<(PathBuf, Access)>,
    directory: PathBuf,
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
    /// Returns the restrictions of a process that starts in `directory`.
    pub fn new(rules: &FileAccess, own: Vec<(PathBuf, Access)>, directory: PathBuf) -> Restriction {
        let links = rules
            .state_links
            .iter()
            .filter_map(|dir| fs::read_dir(dir).ok())
            .flatten()
            .flatten();
        let linked = links.map(|link| link.path()).filter(|dir| {
            dir.is_file()
                || ["identity.pem", "authority.key", "rclone.conf"]
                    .iter()
                    .any(|name| dir.join(name).exists())
        });
        let hidden = rules.hidden.iter().map(PathBuf::from).chain(linked);
        let mut hidden: Vec<PathBuf> = hidden.filter_map(|path| path.canonicalize().ok()).collect();
        hidden.sort();
        hidden.dedup_by(|below, above| below.starts_with(above));
        let allowed: Vec<(&Path, Access)> = if rules.protection == Protection::Confined {
            let readable = SYSTEM
                .iter()
                .map(Path::new)
                .chain(rules.readable.iter().map(Path::new));
            let writable = rules
                .writable
                .iter()
                .map(Path::new)
                .chain([Path::new(DEVICES)]);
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
        Restriction {
            protection: rules.protection,
            hidden,
            allowed,
            own,
            directory,
        }
    }

    /// Whether a task may also signal only its own processes, if the kernel supports this
    /// restriction.
    pub fn scopes_signals(&self) -> bool {
        self.protection != Protection::Namespace
    }

    /// Returns whether the process may read its working directory.
    pub fn allows_directory(&self) -> bool {
        self.allows(&self.directory, Access::Read)
    }

    /// Whether the process may get a file that the supervisor has opened.
    pub fn allows_file(&self, file: BorrowedFd<'_>, access: Access) -> bool {
        // Pipes and sockets have no path.
        path_of(file).is_ok_and(|path| {
            path.is_relative() || !path.starts_with("/proc") && self.allows(&path, access)
        })
    }

    fn allows(&self, path: &Path, wanted: Access) -> bool {
        let covers =
            |(tree, access): &(PathBuf, Access)| path.starts_with(tree) && *access >= wanted;
        self.own.iter().any(covers)
            || self.allowed.iter().any(covers)
                && !self.hidden.iter().any(|hidden| path.starts_with(hidden))
    }

    /// Restricts this process, which has one thread, and changes to the directory.
    pub fn apply(&self) -> io::Result<()> {
        match self.protection {
            Protection::None => {}
            Protection::Namespace => mounts::hide(&self.hidden, &self.own)?,
            Protection::Landlock | Protection::Confined => landlock_rules::restrict(self)?,
        }
        // Enter the directory again, because `..` from the old one would bypass the new mounts.
        std::env::set_current_dir(&self.directory)
    }
}

/// Returns the path of an open file.
pub(super) fn path_of(file: BorrowedFd<'_>) -> io::Result<PathBuf> {
    fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// What confined tasks may read.
const SYSTEM: [&str; 15] = [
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
