//! Reserves disk space for the journal, so that stored files can never fill the disk permanently
//! (X11 in `docs/reference/guarantees.md`).
//!
//! A stored file is deleted only after a journal record says that the file is no longer needed. On
//! a full disk, that record could never be written.
//!
//! The store therefore keeps a placeholder file, the ballast, and deletes it when the journal needs
//! space. The store then accepts no new files until the ballast has been recreated. A full quota
//! is handled in the same way as a full disk.

use std::fs::{self, File};
use std::io;

use muster_proto::sync::Locked as _;

use super::ContentStore;
use crate::Durability;
use crate::file_system::write_incompressible;

impl ContentStore {
    /// Deletes the ballast so that the journal can use its space. Returns whether it existed.
    pub fn release_ballast(&self) -> bool {
        let mut has_ballast = self.has_journal_ballast.locked();
        *has_ballast = false;
        fs::remove_file(self.root.join(FILE_NAME)).is_ok()
    }

    /// Deletes the ballast and runs `work`, which must free more space than it uses. Writers of new
    /// files block until `work` returns.
    pub(super) fn without_ballast<T>(&self, work: impl FnOnce() -> T) -> T {
        let mut has_ballast = self.has_journal_ballast.locked();
        *has_ballast = false;
        fs::remove_file(self.root.join(FILE_NAME)).ok();
        work()
    }

    /// Recreates the ballast if it is missing. An unsynced store needs none, because it has no
    /// durable journal.
    pub(super) fn restore_ballast(&self) -> io::Result<()> {
        let mut has_ballast = self.has_journal_ballast.locked();
        if self.durability == Durability::Synced && !*has_ballast {
            let path = self.root.join(FILE_NAME);
            match File::create_new(&path) {
                // Skip the ballast for now if the store's directory was removed. The next write
                // recreates the directory.
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                create_result => write_incompressible(&create_result?, BALLAST_BYTES)
                    .inspect_err(|_| drop(fs::remove_file(&path)))?,
            }
            *has_ballast = true;
        }
        Ok(())
    }
}

const FILE_NAME: &str = "reserve";

/// Enough space for the journal records that release about 10,000 files.
const BALLAST_BYTES: usize = 256 << 10;
