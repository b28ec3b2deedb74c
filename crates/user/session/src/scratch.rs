//! Scratch directories that are removed when their process exits. If the process is killed, a later
//! process removes them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use muster_host::clock::wall_ms;
use muster_proto::diagnostic::CommandError;
use muster_store::DirLock;
use muster_study::dirs;

use crate::FileError;

/// A locked scratch directory. Dropping it removes the directory, unless `Cleanup::Keep` was
/// chosen.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
    cleanup: Cleanup,
    /// Marks the directory as in use.
    lock: Option<DirLock>,
}

/// What happens to a scratch directory when its process exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleanup {
    Remove,
    /// Keep the directory for inspection or for a later process.
    Keep,
}

impl Scratch {
    /// Creates a directory below `base`. With [`Cleanup::Remove`], it first removes directories of
    /// killed processes.
    ///
    /// # Errors
    /// Fails if `base` cannot be used.
    pub fn create(base: &Path, cleanup: Cleanup) -> io::Result<Scratch> {
        match cleanup {
            Cleanup::Remove => remove_abandoned(base),
            Cleanup::Keep => {}
        }
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        let name = format!("{}-{}-{number}", wall_ms(), std::process::id());
        // Other processes remove unlocked directories as abandoned, so use a temporary name until
        // the directory is locked.
        let temp_path = base.join(format!("{TEMP_PREFIX}{name}"));
        dirs::create_private(&temp_path)?;
        let lock = DirLock::acquire(&temp_path).map_err(io::Error::other)?;
        let path = base.join(name);
        fs::rename(&temp_path, &path)?;
        Ok(Scratch { path, cleanup, lock: Some(lock) })
    }

    /// Opens or creates the directory `path`. It is kept on drop.
    ///
    /// # Errors
    /// Fails if the directory cannot be used, or another process has locked it.
    pub fn open(path: &Path) -> io::Result<Scratch> {
        dirs::create_private(path)?;
        let lock = DirLock::acquire(path).map_err(io::Error::other)?;
        Ok(Scratch { path: path.to_owned(), cleanup: Cleanup::Keep, lock: Some(lock) })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Creates a subdirectory and returns its path.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn create_dir(&self, name: &str) -> io::Result<PathBuf> {
        let path = self.path.join(name);
        dirs::create_private(&path)?;
        Ok(path)
    }
}

/// Creates a directory for one command below the user's scratch or state directory, and removes the
/// directories of killed commands.
///
/// # Errors
/// Fails if the state directory cannot be used.
pub fn command_scratch(cleanup: Cleanup) -> Result<Scratch, CommandError> {
    let data_dir = dirs::data()?;
    let base = match cleanup {
        Cleanup::Remove => data_dir.join("runs"),
        Cleanup::Keep => data_dir.join("kept"),
    };
    Ok(Scratch::create(&base, cleanup).map_err(|source| FileError::new(&base, source))?)
}

impl Drop for Scratch {
    fn drop(&mut self) {
        match self.cleanup {
            Cleanup::Keep => {}
            // Try several times, because killed child processes may still be writing to the
            // directory. A later process removes whatever remains.
            Cleanup::Remove => {
                // Close the lock file first, because NFS keeps a deleted file under another name
                // while it is open, which would prevent removing the directory.
                drop(self.lock.take());
                let remove = |_| match muster_store::remove_tree(&self.path) {
                    Ok(()) => true,
                    Err(error) => error.kind() == io::ErrorKind::NotFound,
                };
                (0..REMOVE_TRIES_MAX).any(remove);
            }
        }
    }
}

/// Removes the unlocked scratch directories in `base`. A recent directory that still has its
/// temporary name is kept, because its creator may be about to lock it.
pub fn remove_abandoned(base: &Path) {
    let entries = fs::read_dir(base).into_iter().flatten().flatten();
    for entry in entries.take(ABANDONED_SCAN_MAX) {
        let name = entry.file_name();
        let may_be_abandoned = match name.to_str().and_then(|name| name.strip_prefix(TEMP_PREFIX)) {
            Some(name) => creation_ms(name)
                .is_some_and(|created_ms| created_ms + LOCK_DELAY_MAX_MS < wall_ms()),
            None => name.to_str().and_then(creation_ms).is_some(),
        };
        if may_be_abandoned && DirLock::acquire(&entry.path()).is_ok() {
            // Ignore errors, because another process may be removing it too.
            drop(muster_store::remove_tree(&entry.path()));
        }
    }
}

/// Parses the creation time (Unix milliseconds) from a scratch directory's name. Returns `None` for
/// other names.
fn creation_ms(name: &str) -> Option<u64> {
    // Be strict, because the base directory may also hold the user's directories, such as
    // `2026-results` or `2026-12-28`.
    let numbers: Vec<u64> = name.split('-').map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let [created_ms, _, _] = numbers[..] else {
        return None;
    };
    // Reject numbers too small to be timestamps, or so large that adding to them could overflow.
    (1 << 32..u64::MAX / 2).contains(&created_ms).then_some(created_ms)
}

static NEXT_NUMBER: AtomicU32 = AtomicU32::new(0);
/// Prefix of a directory's name until it is locked.
const TEMP_PREFIX: &str = ".new-";
/// Maximum time between creating a directory and locking it.
const LOCK_DELAY_MAX_MS: u64 = 60_000;
/// Maximum number of attempts to remove a directory.
const REMOVE_TRIES_MAX: u32 = 100;
/// Maximum number of directories that one process examines, so that a large backlog does not delay
/// its start.
const ABANDONED_SCAN_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    fn names(base: &Path) -> Vec<String> {
        let entries = fs::read_dir(base).unwrap().flatten();
        let mut names: Vec<String> =
            entries.map(|entry| entry.file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn abandoned_directories_are_removed_by_the_next_process() {
        let base = tempfile::tempdir().unwrap();
        let in_use = Scratch::create(base.path(), Cleanup::Remove).unwrap();
        let now = wall_ms();
        let killed = base.path().join(format!("{now}-1-0"));
        let starting = base.path().join(format!("{TEMP_PREFIX}{now}-1-1"));
        let never_started = base.path().join(format!("{TEMP_PREFIX}1000000000000-1-2"));
        let foreign = base.path().join("2026-12-28");
        for path in [&killed, &starting, &never_started, &foreign] {
            dirs::create_private(&path.join("within")).unwrap();
        }
        let next = Scratch::create(base.path(), Cleanup::Remove).unwrap();
        assert!(in_use.path().is_dir() && next.path().is_dir());
        assert!(starting.is_dir() && foreign.is_dir());
        assert!(!killed.exists() && !never_started.exists());
        drop((in_use, next));
        let kept = Scratch::create(base.path(), Cleanup::Keep).unwrap();
        let kept_path = kept.path().to_owned();
        drop(kept);
        assert!(kept_path.is_dir());
        // `starting`, `foreign` and `kept` remain.
        assert_eq!(names(base.path()).len(), 3);
    }
}
