//! A store's directory, which a purge may delete and an unmounted disk may hide.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use muster_proto::sync::Locked as _;

use super::availability::ReadFault;
use crate::dirfd::DirFd;
use crate::private_dir::create_missing;

/// What a store does when its directory is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IfAbsent {
    /// Creates the directory, because the files can be fetched or computed again.
    Create,
    /// Waits for the directory, unless it was certainly deleted. A new directory would take the
    /// place of an unmounted disk, and make the files on that disk look lost.
    Wait,
}

#[derive(Debug)]
pub(super) struct StoreDirectory {
    path: PathBuf,
    if_absent: IfAbsent,
    /// The directory as it was last seen. It has no links left once it is deleted.
    handle: Mutex<Option<File>>,
    /// Set until the store has listed the directory again.
    fault: Mutex<Option<ReadFault>>,
}

impl StoreDirectory {
    pub fn new(path: &Path, if_absent: IfAbsent) -> StoreDirectory {
        let handle = (if_absent == IfAbsent::Wait).then(|| File::open(path).ok()).flatten();
        StoreDirectory {
            path: path.to_owned(),
            if_absent,
            handle: Mutex::new(handle),
            fault: Mutex::default(),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn fault(&self) -> Option<ReadFault> {
        self.fault.locked().clone()
    }

    /// Checks that the directory is there, and creates it if [`IfAbsent`] allows that.
    pub fn check(&self) -> io::Result<()> {
        if self.if_absent == IfAbsent::Wait && self.fault().is_some() {
            return Err(io::Error::other(format!("{} is not available", self.path.display())));
        }
        match self.path.metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.may_create() => {
                create_missing(&self.path)?;
                self.reopen();
                Ok(())
            }
            result => result.map(drop).inspect_err(|error| self.note_error(error)),
        }
    }

    /// Opens the directory or one of its subdirectories, and creates it if it was removed.
    pub fn open_or_create(&self, path: &Path) -> io::Result<DirFd> {
        match DirFd::open(path) {
            Ok(dir) if self.fault().is_none() => Ok(dir),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Ok(_) | Err(_) => {
                self.check()?;
                create_missing(path)?;
                DirFd::open(path)
            }
        }
    }

    pub fn note_error(&self, error: &io::Error) {
        *self.fault.locked() = Some(if error.kind() == io::ErrorKind::NotFound {
            ReadFault::AbsentDirectory(self.path.clone())
        } else {
            ReadFault::new(self.path.clone(), error)
        });
    }

    /// Records the result of listing the directory after a fault.
    pub fn end_retry(&self, result: io::Result<()>) {
        match result {
            Ok(()) => {
                self.reopen();
                *self.fault.locked() = None;
            }
            Err(error) => self.note_error(&error),
        }
    }

    fn may_create(&self) -> bool {
        self.if_absent == IfAbsent::Create || self.handle.locked().as_ref().is_some_and(is_deleted)
    }

    fn reopen(&self) {
        if self.if_absent == IfAbsent::Wait {
            *self.handle.locked() = File::open(&self.path).ok();
        }
    }
}

/// Returns whether an open file or directory has been deleted, on this host or on a file server.
pub(super) fn is_deleted(file: &File) -> bool {
    let is_stale = |error: io::Error| error.kind() == io::ErrorKind::StaleNetworkFileHandle;
    file.metadata().map_or_else(is_stale, |metadata| metadata.nlink() == 0)
}
