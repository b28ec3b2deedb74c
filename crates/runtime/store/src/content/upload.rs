//! Receives a large file from a client sequentially. The received bytes are kept after an
//! interruption, so that the upload can resume (guarantee X3).
//!
//! The file is verified only when it is complete, because clients send no hashes for its parts.

use std::fs::{self, File};
use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;

use muster_proto::Digest;
use muster_proto::sync::Locked as _;
use muster_proto::task::FileRef;

use super::tree_hasher::TreeHasher;
use super::writer::TempFile;
use super::{ContentError, ContentStore, FileUse, READ_BYTES};
use crate::sparse::write_sparse_at;

/// A file that is being uploaded. Dropping this value keeps the received bytes until
/// [`ContentStore::remove_partial`] is called.
#[derive(Debug)]
pub struct Upload {
    file: File,
    hasher: TreeHasher,
    received_bytes: u64,
    guard: UploadGuard,
}

/// Exclusive access to an upload's file. An in-process guard is enough, because only one process
/// per store receives uploads.
#[derive(Debug)]
struct UploadGuard {
    store: Arc<ContentStore>,
    expected: FileRef,
}

impl Upload {
    /// Opens the upload of `expected`, and rehashes the bytes that were received earlier.
    ///
    /// # Errors
    /// Returns [`ContentError::Busy`] while another upload of the same file is open.
    pub fn resume(store: Arc<ContentStore>, expected: FileRef) -> Result<Upload, ContentError> {
        if !store.uploads.locked().insert(expected.digest) {
            return Err(ContentError::Busy { digest: expected.digest });
        }
        let guard = UploadGuard { store, expected };
        // Reserve disk space for the journal first, in case this upload fills the disk.
        guard.store.restore_ballast()?;
        let file = guard
            .store
            .directory
            .open_or_create(&guard.store.partial_dir())?
            .open_private(&file_name(expected.digest))?;
        let mut hasher = TreeHasher::new(expected.bytes);
        let mut chunk = Vec::new();
        let mut received_bytes = 0;
        let mut received_data = (&file).take(expected.bytes);
        while (&mut received_data).take(READ_BYTES as u64).read_to_end(&mut chunk)? > 0 {
            hasher.update(&chunk);
            received_bytes += chunk.len() as u64;
            chunk.clear();
        }
        Ok(Upload { file, hasher, received_bytes, guard })
    }

    /// Starts the upload of `expected` from its first byte.
    ///
    /// # Errors
    /// See [`Upload::resume`].
    pub fn start(store: Arc<ContentStore>, expected: FileRef) -> Result<Upload, ContentError> {
        // Resume with a length of 0, so that the bytes of an earlier upload are not rehashed.
        let mut upload = Upload::resume(store, FileRef { bytes: 0, ..expected })?;
        if upload.file.metadata()?.len() > 0 {
            upload.file.set_len(0)?;
        }
        (upload.guard.expected, upload.hasher) = (expected, TreeHasher::new(expected.bytes));
        Ok(upload)
    }

    /// Returns whether there is an open or interrupted upload for `digest`.
    pub fn exists(store: &ContentStore, digest: Digest) -> bool {
        store.partial_dir().join(file_name(digest)).exists()
    }

    /// Returns the offset at which the upload continues.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes
    }

    /// Appends bytes.
    ///
    /// # Errors
    /// Fails if the bytes exceed the file's length, or if the disk fails. The upload is then
    /// removed.
    pub fn write_all(&mut self, bytes: &[u8]) -> Result<(), ContentError> {
        let bytes_max = self.guard.expected.bytes;
        let end = self.received_bytes + bytes.len() as u64;
        let write = || {
            if end > bytes_max {
                return Err(ContentError::TooLong { bytes_max });
            }
            if write_sparse_at(&self.file, bytes, self.received_bytes)? {
                // The sparse write skipped zeros, so the file may still be too short.
                self.file.set_len(end)?;
            }
            Ok(())
        };
        write().inspect_err(|error| {
            self.guard.store.note_error(error);
            fs::remove_file(self.guard.path()).ok();
        })?;
        self.hasher.update(bytes);
        self.received_bytes = end;
        Ok(())
    }

    /// Verifies and publishes the file.
    ///
    /// # Errors
    /// Fails if the bytes do not match the digest, or if the disk fails. The upload is then removed.
    pub fn finish(self) -> Result<(), ContentError> {
        let store = &self.guard.store;
        let expected = self.guard.expected.digest;
        let temp = TempFile::from_moved(self.file, self.guard.path());
        let tree_hash = self.hasher.finish();
        if tree_hash.digest != expected || temp.file.metadata()?.len() != self.received_bytes {
            return Err(ContentError::WrongDigest { wanted: expected, found: tree_hash.digest });
        }
        temp.publish(store, expected, FileUse::Data)?;
        store.store_hash_tree(&tree_hash);
        Ok(())
    }
}

impl UploadGuard {
    fn path(&self) -> PathBuf {
        self.store.partial_dir().join(file_name(self.expected.digest))
    }
}

impl Drop for UploadGuard {
    fn drop(&mut self) {
        self.store.uploads.locked().remove(&self.expected.digest);
    }
}

pub(super) fn file_name(digest: Digest) -> String {
    format!("{digest}-upload")
}
