//! Syncs files to disk before they are acknowledged, for stores that hold the only copy (guarantee
//! X10).
//!
//! Once a journal record refers to a file, the file's sender may delete its own copy. Before a
//! batch of records is written, all files that the batch refers to are therefore synced.
//!
//! A file that no record refers to yet may be unsynced, so a power cut can damage it. After a
//! restart such a file is *distrusted*: the store verifies it before reporting it as present.
//!
//! Small files may be packed into shared segments. `locate` returns `Some` only for them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use muster_proto::Digest;
use muster_proto::sync::Locked as _;

use super::{ContentError, ContentStore, FileUse, Stamp};
use crate::disk;
use crate::publish::{Durability, in_parallel, sync};

/// Tracks which files and directories this process has synced.
#[derive(Debug, Default)]
pub(super) struct SyncState {
    /// Recently synced files, cached because many journal records refer to the same inputs.
    synced_files: BTreeMap<Digest, Stamp>,
    /// Directories whose own directory entries are already synced.
    synced_directories: BTreeSet<PathBuf>,
    /// Files whose sync has failed. They must be rewritten, because a second sync would report
    /// success without writing anything.
    failed: BTreeSet<Digest>,
    /// Files that predate this process and that a power cut may have damaged.
    distrusted: BTreeSet<Digest>,
}

impl ContentStore {
    /// Syncs the given files and their directory entries. Files missing from the store are skipped.
    ///
    /// # Errors
    /// Fails if the files cannot be written or synced. The call may be repeated.
    pub fn make_durable(&self, digests: &BTreeSet<Digest>) -> Result<(), ContentError> {
        if self.durability == Durability::Unsynced || digests.is_empty() {
            return Ok(());
        }
        self.sync_files(self.find_unsynced(digests)?)?;
        Ok(self.segments.iter().try_for_each(|segments| segments.make_durable(digests))?)
    }

    /// Returns the files among `digests` that may not be durable yet. Excludes files in segments,
    /// which are synced separately.
    fn find_unsynced(
        &self,
        digests: &BTreeSet<Digest>,
    ) -> Result<Vec<(Digest, Stamp)>, ContentError> {
        self.rewrite_failed()?;
        let mut files = self
            .with_stamps(digests.iter().copied().filter(|digest| self.locate(*digest).is_none()));
        let state = self.sync_state.locked();
        files.retain(|(digest, stamp)| state.synced_files.get(digest) != Some(stamp));
        Ok(files)
    }

    /// Pairs each digest with its file's current metadata (`Stamp`), skipping missing files.
    fn with_stamps(&self, digests: impl IntoIterator<Item = Digest>) -> Vec<(Digest, Stamp)> {
        let with_stamp = |digest| Some((digest, self.stamp(digest, FileUse::Data)?));
        digests.into_iter().filter_map(with_stamp).collect()
    }

    /// Syncs files and their directories.
    fn sync_files(&self, files: Vec<(Digest, Stamp)>) -> Result<(), ContentError> {
        let mut paths: Vec<PathBuf> = files.iter().map(|(digest, _)| self.path(*digest)).collect();
        // Start writeback for all files first, so that each sync has little left to wait for.
        let opened = paths.iter().filter_map(|path| File::open(path).ok());
        opened.for_each(|file| disk::start_writeback(&file));
        let directories: BTreeSet<PathBuf> =
            paths.iter().filter_map(|path| path.parent()).map(Path::to_owned).collect();
        paths.extend(directories.iter().cloned());
        // A directory may be new, so also sync the directories that lead to it.
        if !directories.is_subset(&self.sync_state.locked().synced_directories) {
            paths.extend([self.objects(FileUse::Data), self.root.clone(), self.root.join("..")]);
        }
        let results = in_parallel(&paths, |path| match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            opened => sync(&opened?),
        });
        let mut state = self.sync_state.locked();
        let failed = files.iter().zip(&results).filter(|(_, result)| result.is_err());
        state.failed.extend(failed.map(|((digest, _), _)| *digest));
        results.into_iter().collect::<io::Result<()>>()?;
        state.synced_directories.extend(directories);
        drop(state);
        self.mark_synced(files);
        Ok(())
    }

    /// Records that these files need no further sync unless their stamps change.
    fn mark_synced(&self, files: Vec<(Digest, Stamp)>) {
        let mut state = self.sync_state.locked();
        if state.synced_files.len() > SYNCED_MAX {
            state.synced_files.clear();
        }
        state.synced_files.extend(files);
    }

    /// Makes [`ContentStore::has_intact`] verify each of these files once.
    pub fn distrust(&self, digests: impl IntoIterator<Item = Digest>) {
        self.sync_state
            .locked()
            .distrusted
            .extend(digests.into_iter().filter(|digest| self.locate(*digest).is_none()));
    }

    /// Returns whether the store has an intact copy of the file, so that it need not be transferred
    /// again. A distrusted file or a small file in a segment is read and verified first.
    pub fn has_intact(&self, digest: Digest) -> bool {
        let is_distrusted = self.sync_state.locked().distrusted.remove(&digest);
        if is_distrusted || self.locate(digest).is_some() {
            self.verify(digest).unwrap_or(false)
        } else {
            self.contains(digest).is_some()
        }
    }

    /// Decides whether to sync a new file before publishing it. A large file is synced now, so that
    /// the journal does not have to wait for it later.
    pub(super) fn durability_for_new_file(
        &self,
        digest: Digest,
        file: &File,
    ) -> io::Result<Durability> {
        let is_large =
            self.durability == Durability::Synced && file.metadata()?.len() > LARGE_BYTES;
        Ok(if is_large { Durability::Synced } else { self.durability_for_replacement(digest) })
    }

    /// Requires a sync if the new file replaces a stored file that a journal record may refer to.
    pub(super) fn durability_for_replacement(&self, digest: Digest) -> Durability {
        let replaces = self.durability == Durability::Synced && self.contains(digest).is_some();
        if replaces { Durability::Synced } else { Durability::Unsynced }
    }

    /// Rewrites the files whose sync has failed, or removes them if they are corrupt.
    fn rewrite_failed(&self) -> Result<(), ContentError> {
        let failed = self.sync_state.locked().failed.clone();
        for digest in failed {
            let path = self.path(digest);
            if fs::exists(&path)? && self.verify(digest)? {
                self.import_as(&path, digest, &|| ())?;
            }
            self.sync_state.locked().failed.remove(&digest);
        }
        Ok(())
    }
}

/// The cache of synced files is cleared when it exceeds this size.
const SYNCED_MAX: usize = 16_384;

/// Files above this size are synced when they are written, because syncing them along with a batch
/// of journal records would delay the batch.
const LARGE_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;
    use crate::disk::fault::{self, Plan};

    #[test]
    fn x10_a_file_whose_sync_has_failed_is_written_again() {
        let (_dir, store, digest) = store_with_a_file();
        let files = BTreeSet::from([digest]);
        let before = store.stamp(digest, FileUse::Data);

        // Make the first disk operation fail once.
        let (first, _) = fault::with(Plan::Once(0), Errno::IO, || store.make_durable(&files));
        store.make_durable(&files).unwrap();

        assert!(first.is_err());
        // Changed metadata shows that the file was rewritten.
        assert_ne!(store.stamp(digest, FileUse::Data), before);
        assert!(store.verify(digest).unwrap());
    }

    #[test]
    fn x10_file_truncated_by_power_cut_is_reported_missing() {
        let (_dir, store, digest) = store_with_a_file();
        fs::remove_file(store.path(digest)).unwrap();
        fs::write(store.path(digest), "").unwrap();

        store.distrust([digest]);

        assert!(!store.has_intact(digest));
        assert_eq!(store.contains(digest), None);
    }

    fn store_with_a_file() -> (tempfile::TempDir, ContentStore, Digest) {
        let dir = tempfile::tempdir().unwrap();
        let store = ContentStore::open(&dir.path().join("files"))
            .unwrap()
            .with_durability(Durability::Synced);
        let mut writer = store.writer(6).unwrap();
        writer.write_all(b"result").unwrap();
        let (digest, _) = writer.finish(None).unwrap();
        (dir, store, digest)
    }
}
