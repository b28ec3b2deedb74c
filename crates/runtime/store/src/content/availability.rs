//! Tells a lost object from one that cannot be read at the moment.
//!
//! An object is lost only if the store has seen everything that could hold it. While the store's
//! directory or a segment cannot be read, a missing object may be in there, for example on a disk
//! that is not mounted.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use muster_proto::Digest;
use muster_proto::sync::Locked as _;

use super::segment_format::segment_path;
use super::{ContentError, ContentStore};

/// What a store knows about an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    Present,
    Lost,
    /// The object cannot be read or found now, but that may change.
    Unreadable,
}

/// A file or directory of a store that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadFault {
    /// The store's directory does not exist.
    AbsentDirectory(PathBuf),
    Unreadable {
        path: PathBuf,
        error: String,
    },
}

impl ReadFault {
    pub(super) fn new(path: PathBuf, error: &io::Error) -> ReadFault {
        ReadFault::Unreadable { path, error: error.to_string() }
    }
}

/// The objects that a reader has failed to get. An object has no fault of its own if it may be in
/// a part of the store that cannot be read.
pub(super) type UnreadableObjects = BTreeMap<Digest, Option<ReadFault>>;

impl ContentStore {
    /// Looks for an object on the disk, without reading it.
    pub fn availability(&self, digest: Digest) -> Availability {
        if self.locate(digest).is_some() {
            return Availability::Present;
        }
        match self.path(digest).symlink_metadata() {
            Ok(metadata) if metadata.is_file() => return Availability::Present,
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Availability::Unreadable;
            }
            Ok(_) | Err(_) => {}
        }
        if self.directory.check().is_err() || !self.is_fully_listed() {
            return Availability::Unreadable;
        }
        if self.knows_separate(digest) {
            self.forget_separate(digest);
        }
        // Look again, because the object may have been published before it was forgotten.
        if self.contains(digest).is_some() { Availability::Present } else { Availability::Lost }
    }

    /// Returns whether the store's owner knows that an object is lost, from its list of the store
    /// or from [`ContentStore::availability`]. This call never waits for the disk.
    pub fn is_lost(&self, digest: Digest) -> bool {
        self.is_fully_listed() && self.locate(digest).is_none() && !self.knows_separate(digest)
    }

    /// Returns whether the store has read its directory and all its segments.
    pub fn is_fully_listed(&self) -> bool {
        self.directory.fault().is_none()
            && self.segments.as_ref().is_none_or(|segments| segments.faults().is_empty())
    }

    /// Records that a reader has failed to get an object. `error` is `None` if the object was not
    /// found, but is not known to be lost.
    pub fn note_unreadable(&self, digest: Digest, error: Option<&io::Error>) {
        let fault = error.filter(|_| self.directory.fault().is_none()).map(|error| {
            let segment = self.locate(digest).map(|at| segment_path(&self.root, at.segment));
            ReadFault::new(segment.unwrap_or_else(|| self.path(digest)), error)
        });
        self.unreadable.locked().insert(digest, fault);
    }

    /// Returns the objects that readers have failed to get, in order.
    pub fn unreadable_objects(&self) -> Vec<Digest> {
        self.unreadable.locked().keys().copied().collect()
    }

    /// Returns what cannot be read, with each path once. This call never waits for the disk.
    pub fn read_faults(&self) -> Vec<ReadFault> {
        let mut faults = Vec::from_iter(self.unreadable.locked().values().flatten().cloned());
        faults.extend(self.directory.fault());
        faults.extend(self.segments.iter().flat_map(|segments| segments.faults()));
        faults.sort_unstable();
        faults.dedup();
        faults
    }

    /// Reads again whatever could not be read. This takes long for a large file.
    pub fn retry_unreadable(&self) {
        if self.directory.fault().is_some() {
            let result = self.list_again();
            self.directory.end_retry(result);
        }
        self.segments.iter().for_each(|segments| segments.retry_unread());
        for digest in self.unreadable_objects() {
            match self.verify(digest) {
                Err(ContentError::Disk(error)) => self.note_unreadable(digest, Some(&error)),
                Ok(false) | Err(_) if self.availability(digest) == Availability::Unreadable => {}
                Ok(_) | Err(_) => drop(self.unreadable.locked().remove(&digest)),
            }
        }
    }

    /// Lists the store after its directory has come back, possibly with other contents.
    fn list_again(&self) -> io::Result<()> {
        self.root.metadata()?;
        self.create_subdirectories()?;
        self.segments.iter().try_for_each(|segments| segments.load_all())?;
        self.forget_all_separate();
        let files = self.list().collect::<io::Result<Vec<_>>>()?;
        self.distrust(files.iter().map(|file| file.digest));
        Ok(())
    }

    /// Records that the store could not be listed completely.
    pub fn note_listing_error(&self, error: &io::Error) {
        self.directory.note_error(error);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::super::SmallFiles;
    use super::super::segment_format::digest_of;
    use super::*;

    fn open(root: &std::path::Path) -> ContentStore {
        let store = ContentStore::open_existing(root, root.parent().unwrap()).unwrap();
        let store = store.into_owned(SmallFiles::InSegments);
        assert!(store.list().all(|file| file.is_ok()));
        store
    }

    /// Returns the directory of a store with a small and a large object, and their digests.
    fn filled_store() -> (tempfile::TempDir, PathBuf, [Digest; 2]) {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("files");
        let files = [vec![1; 10], vec![2; 100_000]].map(|bytes| (digest_of(&bytes), bytes));
        let store = ContentStore::open(&root).unwrap().into_owned(SmallFiles::InSegments);
        store.store_all(&files).unwrap();
        (dir, root, files.map(|(digest, _)| digest))
    }

    #[test]
    fn x10_purged_objects_are_lost() {
        let (_dir, root, digests) = filled_store();
        fs::remove_file(root.join("segment-1")).unwrap();
        let store = open(&root);

        fs::remove_file(store.path(digests[1])).unwrap();

        for digest in digests {
            assert_eq!(store.availability(digest), Availability::Lost);
            assert!(store.is_lost(digest));
        }
    }

    #[test]
    fn x10_nothing_is_lost_or_written_while_the_directory_is_away() {
        for leaves_before_start in [true, false] {
            let (dir, root, digests) = filled_store();
            let running = (!leaves_before_start).then(|| open(&root));
            fs::rename(&root, dir.path().join("away")).unwrap();
            let store = running.unwrap_or_else(|| open(&root));

            assert_eq!(store.availability(digests[1]), Availability::Unreadable);
            assert!(store.writer(100_000).is_err());
            assert!(store.store_all(&[(digest_of(b"new"), b"new".to_vec())]).is_err());
            store.retry_unreadable();
            assert_eq!(store.read_faults(), [ReadFault::AbsentDirectory(root.clone())]);
            assert!(!root.exists() && !digests.iter().any(|digest| store.is_lost(*digest)));

            fs::rename(dir.path().join("away"), &root).unwrap();
            store.retry_unreadable();
            store.store_all(&[(digest_of(b"new"), b"new".to_vec())]).unwrap();

            assert_eq!(store.read_faults(), []);
            assert!(digests.iter().all(|digest| store.verify(*digest).unwrap()));
        }
    }

    #[test]
    fn x10_an_empty_directory_in_place_of_the_absent_one_accepts_the_loss() {
        let (_dir, root, digests) = filled_store();
        fs::remove_dir_all(&root).unwrap();
        let store = open(&root);

        fs::create_dir(&root).unwrap();
        store.retry_unreadable();

        assert!(digests.iter().all(|digest| store.is_lost(*digest)));
    }

    #[test]
    fn x10_a_store_that_is_deleted_while_it_is_open_is_created_again() {
        let (_dir, root, digests) = filled_store();
        let store = open(&root);

        fs::remove_dir_all(&root).unwrap();

        assert_eq!(store.availability(digests[1]), Availability::Lost);
        assert!(store.writer(100_000).is_ok());
    }

    #[test]
    fn x10_a_store_opens_with_an_unreadable_segment_and_keeps_it() {
        let (dir, root, [small, large]) = filled_store();
        let segment = root.join("segment-1");
        let away = dir.path().join("away");
        let store = ContentStore::open_existing(&root, dir.path()).unwrap();
        // Even the superuser cannot open a segment through a symbolic link.
        fs::rename(&segment, &away).unwrap();
        symlink(&away, &segment).unwrap();
        let store = store.into_owned(SmallFiles::InSegments);

        assert_eq!(store.availability(small), Availability::Unreadable);
        assert_eq!(store.availability(large), Availability::Present);
        assert!(!store.compact(super::super::CompactionNeed::Urgent).unwrap());
        assert!(
            matches!(&store.read_faults()[..], [ReadFault::Unreadable { path, .. }] if *path == segment)
        );

        fs::rename(&away, &segment).unwrap();
        store.retry_unreadable();

        assert_eq!(store.read_faults(), []);
        assert!(store.verify(small).unwrap());
    }
}
