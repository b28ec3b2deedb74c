//! Prepares the user's directory for in-place tasks, with a marker by which workers recognise it.
//!
//! A worker may run on another host, or see another directory under the same path. The marker is a
//! directory on the same file system that only the user can read and that tasks do not see. Workers
//! record their running tasks in the marker.

use std::env;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use muster_proto::os_text;
use muster_proto::task::InPlace;
use rustix::process::{Resource, getrlimit};

use crate::records::dirs;

/// A marker of the current directory.
#[derive(Debug)]
pub struct DirectoryMarker {
    path: PathBuf,
    lifetime: MarkerLifetime,
}

/// The time that workers need a marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkerLifetime {
    /// The marker is removed when the command exits.
    Command,
    /// The marker is kept for queued tasks. There is one such marker per directory.
    Queue,
}

impl DirectoryMarker {
    /// Creates a marker of the current directory. Returns it with the description of the directory.
    ///
    /// # Errors
    /// Fails if no directory on the same file system can hold the marker.
    pub fn create(lifetime: MarkerLifetime) -> io::Result<(DirectoryMarker, InPlace)> {
        let directory = env::current_dir()?;
        let found = fs::metadata(&directory)?;
        let hash = blake3::hash(directory.as_os_str().as_encoded_bytes()).to_hex();
        let name = match lifetime {
            MarkerLifetime::Queue => hash[..16].to_owned(),
            MarkerLifetime::Command => format!("{}-{}", &hash[..16], std::process::id()),
        };
        let state = dirs::state().ok().map(|state| state.join("in-place"));
        // If the state directory is on another disk, use a hidden directory in an ancestor of the
        // user's directory.
        let above = directory.ancestors().skip(1);
        let above = above.map(|above| above.join(".muster-in-place"));
        let mut error = io::Error::from(io::ErrorKind::NotFound);
        for base in state.into_iter().chain(above) {
            match create_private(&base, &name, found.dev()) {
                Ok(path) => {
                    let place = describe(&directory, found.ino(), &path);
                    return Ok((DirectoryMarker { path, lifetime }, place));
                }
                Err(failed) => error = failed,
            }
        }
        Err(error)
    }
}

impl Drop for DirectoryMarker {
    fn drop(&mut self) {
        if self.lifetime == MarkerLifetime::Command {
            // Killed workers leave the files of their runs.
            let _removed = fs::remove_dir_all(&self.path);
            let _removed = self.path.parent().map(fs::remove_dir);
        }
    }
}

fn create_private(base: &Path, name: &str, device: u64) -> io::Result<PathBuf> {
    let parent = base.ancestors().find(|path| path.is_dir());
    let is_same_disk = |path: &Path| fs::metadata(path).is_ok_and(|found| found.dev() == device);
    if !parent.is_some_and(is_same_disk) {
        return Err(io::ErrorKind::CrossesDevices.into());
    }
    let path = base.join(name);
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&path)?;
    Ok(path)
}

fn describe(directory: &Path, inode: u64, marker: &Path) -> InPlace {
    let text = |path: &Path| os_text::encode(path.as_os_str().as_encoded_bytes()).into_owned();
    let limits = RESOURCES.into_iter().map(|(resource, number)| {
        let found = getrlimit(resource);
        let (soft, hard) = (found.current, found.maximum);
        (number, soft.unwrap_or(u64::MAX), hard.unwrap_or(u64::MAX))
    });
    InPlace {
        directory: text(directory),
        inode,
        marker: text(marker),
        umask: umask(),
        limits: limits.collect(),
    }
}

/// Returns the umask of this process without changing it.
pub(crate) fn umask() -> u16 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("Umask:"));
    let found = line.and_then(|text| u16::from_str_radix(text.trim(), 8).ok());
    found.unwrap_or(0o022)
}

/// The limits that programs inherit, with the kernel's numbers.
const RESOURCES: [(Resource, u8); 9] = [
    (Resource::Cpu, 0),
    (Resource::Fsize, 1),
    (Resource::Data, 2),
    (Resource::Stack, 3),
    (Resource::Core, 4),
    (Resource::Nproc, 6),
    (Resource::Nofile, 7),
    (Resource::Memlock, 8),
    (Resource::As, 9),
];
