//! Prepares for `--in-place` tasks.
//!
//! A worker on another host may see a different directory under the same path. To detect this, the
//! submitting command creates a *marker*: a private directory on the same file system, outside the
//! user's directory if possible. A worker checks that it can see the marker before it runs a task. Workers
//! also record their running tasks in the marker.
//!
//! Workers on this host need no such proof, so their marker can be on any disk. It then has an
//! entry that names this host and the directory's device.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{env, io};

use muster_proto::os_text;
use muster_proto::task::InPlace;
use muster_study::dirs;
use rustix::process::{Resource, getrlimit};

/// The marker for the current directory.
#[derive(Debug)]
pub struct DirectoryMarker {
    path: PathBuf,
    lifetime: MarkerLifetime,
}

/// How long a marker is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkerLifetime {
    /// The marker is removed when the command exits.
    Command,
    /// The marker is kept for queued tasks. There is one such marker per directory.
    Queue,
}

impl DirectoryMarker {
    /// Creates a marker for the current directory. Also returns the `InPlace` settings that tasks
    /// carry.
    ///
    /// # Errors
    /// Fails if no directory on the same file system can hold the marker.
    pub fn create(lifetime: MarkerLifetime) -> io::Result<(DirectoryMarker, InPlace)> {
        DirectoryMarker::create_for(&env::current_dir()?, lifetime)
    }

    /// Like [`DirectoryMarker::create`], for the absolute path `directory`.
    ///
    /// # Errors
    /// Fails like [`DirectoryMarker::create`].
    pub fn create_for(
        directory: &Path,
        lifetime: MarkerLifetime,
    ) -> io::Result<(DirectoryMarker, InPlace)> {
        let state_base = dirs::state().ok().map(|state| state.join("in-place"));
        // If the state directory is on another disk, use a hidden directory in an ancestor of the
        // user's directory, or else in that directory itself.
        let parents = directory.ancestors().skip(1).chain([directory]);
        let bases = state_base.into_iter().chain(parents.map(|parent| parent.join(base_name())));
        let device = fs::metadata(directory)?.dev();
        DirectoryMarker::create_in(
            bases.filter(|base| is_on_device(base, device)),
            directory,
            lifetime,
        )
    }

    /// Like [`DirectoryMarker::create`], for workers on this host. This also works in a read-only
    /// directory, and leaves nothing near it.
    ///
    /// # Errors
    /// Fails if neither the state directory nor the temporary directory can be written.
    pub fn create_for_this_host(
        lifetime: MarkerLifetime,
    ) -> io::Result<(DirectoryMarker, InPlace)> {
        let directory = env::current_dir()?;
        let state_base = dirs::state().ok().map(|state| state.join("in-place"));
        let bases = state_base.into_iter().chain([env::temp_dir().join(base_name())]);
        let (marker, in_place) = DirectoryMarker::create_in(bases, &directory, lifetime)?;
        fs::write(
            marker.path.join(muster_store::local_device_name(fs::metadata(directory)?.dev())),
            "",
        )?;
        Ok((marker, in_place))
    }

    /// Creates the marker for a library's tasks, which may still be queued when this process exits.
    ///
    /// # Errors
    /// Fails if no marker can be written.
    pub fn create_for_queue() -> io::Result<InPlace> {
        let marker = DirectoryMarker::create(MarkerLifetime::Queue)
            .or_else(|_| DirectoryMarker::create_for_this_host(MarkerLifetime::Queue));
        marker.map(|(_, in_place)| in_place)
    }

    /// Creates the marker in the first of `bases` that can be written.
    fn create_in(
        bases: impl Iterator<Item = PathBuf>,
        directory: &Path,
        lifetime: MarkerLifetime,
    ) -> io::Result<(DirectoryMarker, InPlace)> {
        // The name of the marker must not depend on a trailing slash.
        let directory = PathBuf::from_iter(directory.components());
        let metadata = fs::metadata(&directory)?;
        let hash = blake3::hash(directory.as_os_str().as_encoded_bytes()).to_hex();
        let name = match lifetime {
            MarkerLifetime::Queue => hash[..16].to_owned(),
            MarkerLifetime::Command => format!("{}-{}", &hash[..16], std::process::id()),
        };
        let mut last_error = io::Error::from(io::ErrorKind::CrossesDevices);
        for path in bases.map(|base| base.join(&name)) {
            match dirs::create_private(&path) {
                Ok(()) => {
                    let in_place = in_place_settings(&directory, metadata.ino(), &path);
                    return Ok((DirectoryMarker { path, lifetime }, in_place));
                }
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }
}

impl Drop for DirectoryMarker {
    fn drop(&mut self) {
        if self.lifetime == MarkerLifetime::Command {
            // Remove recursively, because killed workers leave their records in the marker.
            let _removed = fs::remove_dir_all(&self.path);
            let _removed = self.path.parent().map(fs::remove_dir);
        }
    }
}

/// Returns the name of a directory that holds this user's markers, outside the state directory.
fn base_name() -> String {
    format!("{BASE_PREFIX}-{}", rustix::process::geteuid().as_raw())
}

/// Returns whether `path` is on this device, or would be if it were created.
fn is_on_device(path: &Path, device: u64) -> bool {
    let existing = path.ancestors().find_map(|path| fs::metadata(path).ok());
    existing.is_some_and(|metadata| metadata.dev() == device)
}

fn in_place_settings(directory: &Path, inode: u64, marker: &Path) -> InPlace {
    let text = |path: &Path| os_text::encode(path.as_os_str().as_encoded_bytes()).into_owned();
    let limits = INHERITED_LIMITS.into_iter().map(|(resource, number)| {
        let limit = getrlimit(resource);
        let soft = limit.current;
        let hard = limit.maximum;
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
pub fn umask() -> u16 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("Umask:"));
    let mask = line.and_then(|text| u16::from_str_radix(text.trim(), 8).ok());
    mask.unwrap_or(0o022)
}

/// The start of the name of a directory that holds markers, outside the state directory.
pub(crate) const BASE_PREFIX: &str = ".muster-in-place";

/// The resource limits that tasks inherit, with their Linux `RLIMIT_*` numbers.
const INHERITED_LIMITS: [(Resource, u8); 9] = [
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

#[cfg(test)]
mod tests {
    use super::*;

    /// `/dev/shm` is the root of a volume that everybody can write to.
    #[test]
    fn the_root_of_a_volume_holds_a_marker_with_the_users_number() {
        let (marker, _) =
            DirectoryMarker::create_for(Path::new("/dev/shm"), MarkerLifetime::Command).unwrap();

        let base = format!("/dev/shm/.muster-in-place-{}", rustix::process::geteuid().as_raw());
        assert_eq!(marker.path.parent(), Some(Path::new(&base)));
    }
}
