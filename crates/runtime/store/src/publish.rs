//! Writes files atomically and durably, so that a file with no other copy is on disk before Muster
//! acknowledges it (guarantee X10 in `docs/reference/guarantees.md`).
//!
//! A successful `write` does not mean that the data is on disk. A power cut drops the page cache,
//! and NFS reports an exceeded quota only to `fsync` and `close`. A file is therefore written under
//! a temporary name, synced, closed and renamed, and then its directory is synced. Each step is
//! checked for errors.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, StatxFlags, fstat, makedev, statx};
use rustix::io::Errno;

use crate::disk;

/// Whether files must survive a power cut.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// The files may be the only copies, so they are synced.
    Synced,
    /// The files can be fetched or computed again, so only `close` is checked for errors.
    #[default]
    Unsynced,
}

/// A complete file that still has a temporary name. Publishing it gives it its final name.
pub trait Draft {
    fn file(&self) -> &File;

    /// The directory in which the file is published.
    fn directory(&self) -> &File;

    /// Returns whether the caller has already called [`flush`] on the complete file.
    fn is_flushed(&self) -> bool {
        false
    }

    /// Renames the file to its final name.
    ///
    /// # Errors
    /// Fails if the file cannot be renamed.
    fn rename(&self) -> io::Result<()>;
}

/// Flushes the drafts and renames them to their final names, in order. Returns one result per
/// draft. The files are synced concurrently.
pub fn publish(drafts: &[impl Draft + Sync], durability: Durability) -> Vec<io::Result<()>> {
    let flush_if_needed = |draft: &dyn Draft| {
        if draft.is_flushed() { Ok(()) } else { flush(draft.file(), durability) }
    };
    if durability == Durability::Unsynced {
        return drafts
            .iter()
            .map(|draft| flush_if_needed(draft).and_then(|()| draft.rename()))
            .collect();
    }
    // Start writeback for all files first, so that each sync has little left to wait for.
    drafts.iter().for_each(|draft| disk::start_writeback(draft.file()));
    let flushed = in_parallel(drafts, |draft| flush_if_needed(draft));
    let rename =
        |(draft, flushed): (_, io::Result<()>)| flushed.and_then(|()| Draft::rename(draft));
    let renamed: Vec<_> = drafts.iter().zip(flushed).map(rename).collect();
    // Sync each directory once. The map holds the result for each (device, inode).
    let mut sync_results = BTreeMap::new();
    let mut sync_once = |dir: &File| {
        let sync_result = sync_results.entry(device_and_inode(dir)?);
        (*sync_result.or_insert_with(|| sync(dir).map_err(|error| error.kind())))
            .map_err(io::Error::from)
    };
    let renamed = drafts.iter().zip(renamed);
    renamed.map(|(draft, renamed)| renamed.and_then(|()| sync_once(draft.directory()))).collect()
}

/// Atomically creates or replaces `path` with the data that `write` produces. After an error,
/// `path` never holds a partially written file.
///
/// # Errors
/// Fails if `write` returns an error, or the file cannot be written.
pub fn write_file(
    path: &Path,
    durability: Durability,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let temporary = dir.join(temporary_name(format_args!("{:08x}", getrandom::u32()?)));
    let mut draft = PathDraft {
        directory: File::open(dir)?,
        file: File::create_new(&temporary)?,
        temporary: temporary.clone(),
        path,
    };
    let result =
        write(&mut draft.file).and_then(|()| publish(&[draft], durability).into_iter().collect());
    result.inspect_err(|_| drop(fs::remove_file(temporary)))
}

/// Like [`write_file`], for contents that are in memory.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_bytes(
    path: &Path,
    durability: Durability,
    contents: impl AsRef<[u8]>,
) -> io::Result<()> {
    write_file(path, durability, |file| file.write_all(contents.as_ref()))
}

/// Returns the name of a file that is still being written.
pub fn temporary_name(unique_part: impl std::fmt::Display) -> String {
    format!(".muster-{unique_part}.part")
}

/// Returns whether a file name comes from [`temporary_name`]. Such a file is never an input.
pub fn is_temporary_name(name: &[u8]) -> bool {
    name.starts_with(b".muster-") && name.ends_with(b".part")
}

/// Creates a directory and its parents, and syncs the new entries if `durability` requires.
///
/// # Errors
/// Fails if a directory cannot be created or synced.
pub fn create_dirs(path: &Path, durability: Durability) -> io::Result<()> {
    let is_new = |dir: &&Path| {
        durability == Durability::Synced && !dir.as_os_str().is_empty() && !dir.exists()
    };
    let new_dirs: Vec<&Path> = path.ancestors().take_while(is_new).collect();
    fs::create_dir_all(path)?;
    new_dirs.iter().try_for_each(|dir| sync(&File::open(dir.join(".."))?))
}

/// Reports any deferred write error of `file`, after syncing it if `durability` requires. The file
/// stays open.
///
/// # Errors
/// Fails if an earlier write did not reach the disk.
pub fn flush(file: &File, durability: Durability) -> io::Result<()> {
    if durability == Durability::Synced {
        sync(file)?;
    }
    // Close a duplicate, because closing any descriptor of a file reports deferred write errors.
    // Dropping a `File` would ignore them.
    close(file.try_clone()?)
}

/// Closes a file, and reports any deferred write error.
pub(crate) fn close(file: File) -> io::Result<()> {
    Ok(nix::unistd::close(file)?)
}

/// Syncs a file or a directory. Succeeds if the file system does not support syncing.
///
/// # Errors
/// Fails if the data cannot be synced to disk.
pub fn sync(file: &File) -> io::Result<()> {
    disk::sync_all(file).or_else(|error| match Errno::from_io_error(&error) {
        Some(Errno::INVAL | Errno::OPNOTSUPP) => Ok(()),
        Some(_) | None => Err(error),
    })
}

/// Returns the device and inode of an open file. Uses cached attributes on network file systems,
/// because these values never change.
///
/// # Errors
/// Fails if the descriptor is stale.
pub fn device_and_inode(file: impl AsFd) -> io::Result<(u64, u64)> {
    match statx(&file, c"", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::INO) {
        Ok(stat) => Ok((makedev(stat.stx_dev_major, stat.stx_dev_minor), stat.stx_ino)),
        Err(_) => Ok(fstat(file).map(|stat| (stat.st_dev, stat.st_ino))?),
    }
}

/// Calls `sync` on all items from several threads, so that the file system can merge the syncs into
/// one commit.
pub(crate) fn in_parallel<T: Sync, R: Send>(items: &[T], sync: impl Fn(&T) -> R + Sync) -> Vec<R> {
    crate::helper_threads::in_parallel(items, items.len().div_ceil(SYNCS_PER_THREAD_MIN), sync)
}

struct PathDraft<'a> {
    file: File,
    directory: File,
    temporary: PathBuf,
    path: &'a Path,
}

impl Draft for PathDraft<'_> {
    fn file(&self) -> &File {
        &self.file
    }

    fn directory(&self) -> &File {
        &self.directory
    }

    fn rename(&self) -> io::Result<()> {
        disk::rename(&self.temporary, self.path)
    }
}

/// The number of syncs that justifies starting a thread. Each sync is short, because writeback has
/// already started.
const SYNCS_PER_THREAD_MIN: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::fault::{self, Plan};

    #[test]
    fn x10_failed_write_leaves_complete_old_or_new_file() {
        // The failing call is the file's sync (0), the rename (1) or the directory's sync (2).
        for (step, expected) in [(0, "old"), (1, "old"), (2, "new")] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("result");
            fs::write(&path, "old").unwrap();
            let write = || write_file(&path, Durability::Synced, |file| file.write_all(b"new"));

            let (result, _) = fault::with(Plan::Once(step), Errno::DQUOT, write);

            assert_eq!(result.unwrap_err().kind(), io::ErrorKind::QuotaExceeded);
            assert_eq!(fs::read_to_string(&path).unwrap(), expected);
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        }
    }
}
