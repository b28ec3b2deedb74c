//! Records who wrote each file in a site's storage, if the storage cannot record that itself.
//!
//! A mark is normally kept in the file's extended attributes or object metadata. Where neither is
//! supported, the ledger keeps each mark as a small file in the foreman's state directory.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use muster_proto::RelPath;
use muster_store::publish::{Durability, create_dirs, write_bytes};

use super::{Mark, StampedMark};

#[derive(Debug)]
pub(super) struct Ledger(PathBuf);

impl Ledger {
    pub fn new(state_dir: &Path) -> Ledger {
        Ledger(state_dir.join("written"))
    }

    /// Returns the mark for `path`, or `None` if there is none or the file has changed since it was
    /// marked. `stamp` is a fingerprint of the file's current metadata.
    pub fn find(&self, path: &RelPath, stamp: &str) -> Option<Mark> {
        StampedMark::decode(&fs::read(self.entry_path(path)).ok()?, stamp)
    }

    pub fn add(&self, path: &RelPath, stamp: &str, mark: &Mark) -> io::Result<()> {
        let entry = self.entry_path(path);
        let bytes = StampedMark::encode(stamp, mark)?;
        create_dirs(entry.parent().unwrap_or(&self.0), Durability::Synced)?;
        write_bytes(&entry, Durability::Synced, bytes)
    }

    fn entry_path(&self, path: &RelPath) -> PathBuf {
        let name = blake3::hash(path.as_str().as_bytes()).to_hex();
        self.0.join(&name[..2]).join(&name[2..])
    }
}
