//! Opens files relative to a directory descriptor, without following symbolic links and without
//! blocking on pipes.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, fstat, mkdirat, openat, statat, unlinkat};
use rustix::io::Errno;

/// An open directory, unaffected if its path is renamed or replaced.
#[derive(Debug)]
pub(crate) struct DirFd(OwnedFd);

impl DirFd {
    /// Opens the directory at `path`. Symbolic links are followed except in the last component.
    ///
    /// # Errors
    /// Returns `NotADirectory` if `path` is a symbolic link or not a directory.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(openat(CWD, path, DIRECTORY_FLAGS, Mode::empty())?))
    }

    /// Opens the subdirectory `name`, which must not be a symbolic link.
    ///
    /// # Errors
    /// Returns `NotFound` if the entry is missing, and `NotADirectory` if it is not a directory.
    pub fn open_dir(&self, name: &OsStr) -> io::Result<Self> {
        Ok(Self(openat(self, name, DIRECTORY_FLAGS, Mode::empty())?))
    }

    /// Opens the subdirectory `name`, and creates it if it is missing.
    pub fn create_dir(&self, name: &OsStr) -> io::Result<Self> {
        match mkdirat(self, name, Mode::RWXU) {
            Ok(()) | Err(Errno::EXIST) => self.open_dir(name),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns a path to the directory that is valid while it is open.
    pub fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    /// Unlinks `name`, which must not be a directory. A missing entry is not an error.
    pub fn remove(&self, name: &str) -> io::Result<Removed> {
        match unlinkat(self, name, AtFlags::empty()) {
            Ok(()) => Ok(Removed::Something),
            Err(Errno::NOENT) => Ok(Removed::Nothing),
            Err(error) => Err(error.into()),
        }
    }

    /// Opens the file `name` for reading and writing. It is created if missing, with access for its owner only.
    ///
    /// An entry that is not a regular file, or that has other hard links, is replaced by a new file.
    pub fn open_private(&self, name: &str) -> io::Result<File> {
        match statat(self, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) if is_unshared_file(&stat) => {}
            Ok(_) => drop(self.remove(name)?),
            Err(Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
        let flags = OFlags::RDWR
            | OFlags::CREATE
            | OFlags::NOFOLLOW
            | OFlags::NONBLOCK
            | OFlags::NOCTTY
            | OFlags::CLOEXEC;
        let file = openat(self, name, flags, Mode::RUSR | Mode::WUSR)?;
        if is_unshared_file(&fstat(&file)?) {
            Ok(file.into())
        } else {
            // Another process has replaced the file since the check.
            Err(Errno::STALE.into())
        }
    }
}

impl AsFd for DirFd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Flags that open a directory without following a symbolic link.
const DIRECTORY_FLAGS: OFlags =
    OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Whether there was an entry to remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Removed {
    Something,
    Nothing,
}

/// Returns whether `stat` describes a regular file without other hard links.
fn is_unshared_file(stat: &rustix::fs::Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile && stat.st_nlink <= 1
}
