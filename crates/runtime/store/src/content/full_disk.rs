//! Records when a store's disk was last full.
//!
//! A full disk may truncate a running program's output. If space is freed before the program exits,
//! the cause would go unnoticed. Any code that frees space therefore first records that the disk
//! was full.
//!
//! A full disk affects every store on it. The time is therefore also recorded in the store's
//! *neighbours*, the other stores that are registered on this host and use the same disk.

use std::fs::{self, File, FileTimes, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_proto::space::DiskSpace;
use rustix::fs::OFlags;

use super::{ContentError, ContentStore};
use crate::measure_space;

/// When the disk was last full, shared by all processes that use a store.
///
/// The time is stored as the modification time of an empty marker file, which can be set even on a
/// full disk. The access time records the cause: it equals the modification time for an exceeded
/// quota, and is 1970 otherwise.
#[derive(Debug)]
pub(super) struct FullDiskTime {
    marker: File,
    /// The store's root directory.
    dir: File,
    /// A symbolic link to the directory in which this host's stores are registered.
    neighbours: PathBuf,
}

impl FullDiskTime {
    pub(super) fn open(root: &Path) -> io::Result<Self> {
        // A new marker gets the time 1970, which means that the disk has never been full.
        let open = |is_new: bool| {
            let mut options = OpenOptions::new();
            options.write(true).create_new(is_new).mode(0o600);
            options.custom_flags(OFlags::NOFOLLOW.bits() as i32);
            options.open(root.join(MARKER_FILE))
        };
        let file = match open(true) {
            Ok(file) => file.set_modified(UNIX_EPOCH).map(|()| file)?,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => open(false)?,
            Err(error) => return Err(error),
        };
        Ok(Self { marker: file, dir: File::open(root)?, neighbours: root.join(NEIGHBOURS_LINK) })
    }

    fn neighbours(&self) -> impl Iterator<Item = PathBuf> {
        let device = self.dir.metadata().map(|metadata| metadata.dev()).ok();
        let stores = fs::read_dir(&self.neighbours).into_iter().flatten().flatten();
        stores.map(|entry| entry.path()).filter(move |store| {
            store.metadata().is_ok_and(|metadata| Some(metadata.dev()) == device)
        })
    }

    fn record_now(&self, error: &io::Error) {
        // Use this host's clock, as the readers do. A file server's clock may differ.
        let now = UNIX_EPOCH + UNIX_EPOCH.elapsed().unwrap_or_default();
        let is_quota = error.kind() == io::ErrorKind::QuotaExceeded;
        let times = FileTimes::new().set_modified(now).set_accessed(if is_quota {
            now
        } else {
            UNIX_EPOCH
        });
        // If this fails, the full disk is only noticed if it is still full when a task ends.
        let _ = self.marker.set_times(times);
        // An error without an OS error code comes from `admits_input`, which refuses inputs before
        // the disk is really full. The neighbours need not know about that.
        if error.raw_os_error().is_some() {
            let mut options = OpenOptions::new();
            options.write(true).custom_flags((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits() as i32);
            for marker in self.neighbours().flat_map(|store| options.open(store.join(MARKER_FILE)))
            {
                let _ = marker.set_times(times);
            }
        }
    }
}

impl ContentStore {
    /// Sets the directory in which this host's stores are registered. The setting applies to all
    /// processes that use this store.
    pub(crate) fn set_neighbours(&self, dir: &Path) -> io::Result<()> {
        fs::remove_file(&self.full_disk.neighbours).ok();
        std::os::unix::fs::symlink(std::path::absolute(dir)?, &self.full_disk.neighbours)
    }

    /// Lists the directories of the stores on the same host and disk.
    pub fn neighbours(&self) -> impl Iterator<Item = PathBuf> {
        self.full_disk.neighbours()
    }

    /// Returns the free space that the file system reports, without attempting a write.
    ///
    /// # Errors
    /// Fails if the file system cannot be queried.
    pub fn space(&self) -> io::Result<DiskSpace> {
        measure_space(&self.full_disk.dir)
    }

    /// Returns whether the disk or a quota is full, and records the time if so. Call this before
    /// freeing space.
    pub fn record_if_disk_full(&self) -> bool {
        let space_error = self.file_system.find_lack_of_space(&self.full_disk.dir);
        space_error.inspect(|error| self.full_disk.record_now(error)).is_some()
    }

    /// Records a full disk if `error` says that the OS refused a write for lack of space.
    pub fn note_error(&self, error: &ContentError) {
        if let ContentError::Full(error) = error
            && error.raw_os_error().is_some()
        {
            self.full_disk.record_now(error);
        }
    }

    /// Returns whether a master has enough space to accept an input of `bytes` bytes. A refusal is
    /// recorded as a full disk, which prompts the master to delete unneeded files.
    pub fn admits_input(&self, bytes: u64) -> bool {
        let has_space = measure_space(&self.full_disk.dir)
            .map_or(true, |space| space.has_room_for_input(bytes));
        if !has_space {
            self.full_disk.record_now(&io::ErrorKind::StorageFull.into());
        }
        has_space
    }

    /// Returns whether the disk was full at or after `wall_ms`, a Unix time in milliseconds.
    ///
    /// # Errors
    /// Fails if the marker file's metadata cannot be read.
    pub fn was_full_since(&self, wall_ms: u64) -> io::Result<bool> {
        Ok(is_since(self.full_disk.marker.metadata()?.modified()?, wall_ms))
    }

    /// Measures free space and reports whether the disk has been full since the Unix time
    /// `since_ms`.
    ///
    /// # Errors
    /// Fails if the file system cannot be queried.
    pub fn measure_space(&self, since_ms: u64) -> io::Result<DiskSpace> {
        let space = measure_space(&self.full_disk.dir)?;
        if space.is_short() {
            // Probe now, because a task may fill the disk and free the space again before it exits.
            self.record_if_disk_full();
        }
        let marker_metadata = self.full_disk.marker.metadata()?;
        let was_full = is_since(marker_metadata.modified()?, since_ms);
        Ok(DiskSpace {
            was_full,
            was_over_quota: was_full
                && marker_metadata.accessed()? == marker_metadata.modified()?,
            ..space
        })
    }
}

/// Returns whether `full_at` is at or after `wall_ms`. A time in the future is ignored, because it
/// was recorded before the clock was set back.
fn is_since(full_at: SystemTime, wall_ms: u64) -> bool {
    full_at >= UNIX_EPOCH + Duration::from_millis(wall_ms.max(1)) && full_at.elapsed().is_ok()
}

const MARKER_FILE: &str = "disk-was-full";

const NEIGHBOURS_LINK: &str = "neighbours";
