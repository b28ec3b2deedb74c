//! Reserves space for the journal on a store's disk (X11).
//!
//! A file is deleted only after the record that releases it is written. If files filled the disk,
//! that record could never be written. A ballast file therefore reserves some space, which also
//! works under a quota. The ballast is released when the journal needs the space, and the store
//! accepts no files until the ballast is restored.

use std::fs::{self, File};
use std::io;
use std::sync::PoisonError;

use super::ContentStore;
use crate::Durability;
use crate::file_system::fill;

impl ContentStore {
    /// Frees the space that is kept for the journal. Returns whether there was any.
    pub fn release_reserve(&self) -> bool {
        let mut has_reserve = self
            .has_reserve
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        *has_reserve = false;
        fs::remove_file(self.root.join(FILE_NAME)).is_ok()
    }

    /// Lends the reserved space to `work`, which frees more than it takes. New files wait meanwhile.
    pub(super) fn without_reserve<T>(&self, work: impl FnOnce() -> T) -> T {
        let mut has_reserve = super::lock(&self.has_reserve);
        *has_reserve = false;
        fs::remove_file(self.root.join(FILE_NAME)).ok();
        work()
    }

    /// Creates the ballast file, unless it exists or the store is unsynced and so has no durable
    /// journal.
    pub(super) fn restore_reserve(&self) -> io::Result<()> {
        let mut has_reserve = self
            .has_reserve
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if self.durability == Durability::Synced && !*has_reserve {
            let path = self.root.join(FILE_NAME);
            match File::create_new(&path) {
                // The store's directory was removed. The next write recreates it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                created => {
                    fill(&created?, RESERVE_BYTES).inspect_err(|_| drop(fs::remove_file(&path)))?
                }
            }
            *has_reserve = true;
        }
        Ok(())
    }
}

const FILE_NAME: &str = "reserve";

/// Enough space for the records that release roughly ten thousand files.
const RESERVE_BYTES: usize = 256 << 10;
