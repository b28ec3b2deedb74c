//! Receives a large file from a user in order, and keeps its beginning after an interruption (X3).
//!
//! The bytes are verified when the file is complete, because a user's command sends no proofs.

use std::fs::{self, File};
use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;

use muster_proto::Digest;
use muster_proto::task::FileRef;

use super::tree_hasher::TreeHasher;
use super::writer::{TempFile, open_or_create};
use super::{ContentError, ContentStore, FileUse, READ_BYTES, lock};
use crate::sparse::write_sparse_at;

/// A file that is being uploaded. After a drop, its bytes stay until [`ContentStore::remove_partial`].
#[derive(Debug)]
pub struct Upload {
    file: File,
    hasher: TreeHasher,
    received_bytes: u64,
    claim: UploadClaim,
}

/// The right to write an upload's file. Only the store's owner receives uploads.
#[derive(Debug)]
struct UploadClaim {
    store: Arc<ContentStore>,
    wanted: FileRef,
}

impl Upload {
    /// Opens the upload of `wanted`, and hashes the bytes that have arrived before.
    ///
    /// # Errors
    /// Returns [`ContentError::Busy`] while another upload of these contents is open.
    pub fn resume(store: Arc<ContentStore>, wanted: FileRef) -> Result<Upload, ContentError> {
        if !lock(&store.uploads).insert(wanted.digest) {
            return Err(ContentError::Busy {
                digest: wanted.digest,
            });
        }
        let claim = UploadClaim { store, wanted };
        claim.store.restore_reserve()?;
        let file =
            open_or_create(&claim.store.partial_dir())?.open_private(&file_name(wanted.digest))?;
        let (mut hasher, mut chunk, mut received_bytes) =
            (TreeHasher::new(wanted.bytes), Vec::new(), 0);
        let mut earlier = (&file).take(wanted.bytes);
        while (&mut earlier)
            .take(READ_BYTES as u64)
            .read_to_end(&mut chunk)?
            > 0
        {
            hasher.update(&chunk);
            received_bytes += chunk.len() as u64;
            chunk.clear();
        }
        Ok(Upload {
            file,
            hasher,
            received_bytes,
            claim,
        })
    }

    /// Starts the upload of `wanted` from its first byte.
    ///
    /// # Errors
    /// See [`Upload::resume`].
    pub fn start(store: Arc<ContentStore>, wanted: FileRef) -> Result<Upload, ContentError> {
        let mut upload = Upload::resume(store, FileRef { bytes: 0, ..wanted })?;
        if upload.file.metadata()?.len() > 0 {
            upload.file.set_len(0)?;
        }
        (upload.claim.wanted, upload.hasher) = (wanted, TreeHasher::new(wanted.bytes));
        Ok(upload)
    }

    /// Returns whether an upload of these contents is open, or was interrupted.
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
        let (bytes_max, end) = (
            self.claim.wanted.bytes,
            self.received_bytes + bytes.len() as u64,
        );
        let write = || {
            if end > bytes_max {
                return Err(ContentError::TooLong { bytes_max });
            }
            if write_sparse_at(&self.file, bytes, self.received_bytes)? {
                self.file.set_len(end)?;
            }
            Ok(())
        };
        write().inspect_err(|error| {
            self.claim.store.note_error(error);
            fs::remove_file(self.claim.path()).ok();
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
        let (store, wanted) = (&self.claim.store, self.claim.wanted.digest);
        let (temp, hashed) = (
            TempFile::from_moved(self.file, self.claim.path()),
            self.hasher.finish(),
        );
        if hashed.digest != wanted || temp.file.metadata()?.len() != self.received_bytes {
            return Err(ContentError::WrongDigest {
                wanted,
                found: hashed.digest,
            });
        }
        temp.publish(store, wanted, FileUse::Data)?;
        store.store_pairs(&hashed);
        Ok(())
    }
}

impl UploadClaim {
    fn path(&self) -> PathBuf {
        self.store.partial_dir().join(file_name(self.wanted.digest))
    }
}

impl Drop for UploadClaim {
    fn drop(&mut self) {
        lock(&self.store.uploads).remove(&self.wanted.digest);
    }
}

pub(super) fn file_name(digest: Digest) -> String {
    format!("{digest}-upload")
}
