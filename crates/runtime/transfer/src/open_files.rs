//! Async wrappers for reading and writing store files in chunks during a transfer. The disk IO runs
//! on the store's threads. Open files are wrapped in `DropOn`, which also closes them on those
//! threads.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use muster_host::runtime::DropOn;
use muster_proto::Digest;
use muster_proto::task::FileRef;
use muster_store::content::Upload;
use muster_store::{ContentError, ContentStore};

use crate::RefusalReason;
use crate::store_handle::{StoreResult, store_result};
use crate::store_threads::StoreThreads;
use crate::{SMALL_BYTES, StoreHandle};

/// A large file that a user is uploading. If it is dropped, a later upload can resume it.
#[derive(Debug)]
pub struct IncomingFile {
    store: StoreHandle,
    digest: Digest,
    /// The open file, or the error from opening or writing it, which `publish` reports.
    writer: Result<DropOn<Upload>, ContentError>,
}

/// The disk is full or has failed. [`IncomingFile::publish`] then also reports the failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskFailed;

/// A file that is being sent.
#[derive(Debug)]
pub enum OutgoingFile {
    /// The store does not have the file.
    Absent(Digest),
    /// The file cannot be read for now.
    Unreadable,
    /// The whole file, in memory.
    Small(Vec<u8>),
    /// A file that is read in chunks.
    Large(FileReader),
}

/// Reads a file in chunks.
#[derive(Debug)]
pub struct FileReader {
    threads: Arc<StoreThreads>,
    pub(crate) digest: Digest,
    file: Arc<DropOn<File>>,
    offset: u64,
    remaining: u64,
}

impl IncomingFile {
    /// Starts receiving a file from its first byte.
    ///
    /// # Errors
    /// Returns `RefusalReason::Busy` while another upload of the same file is open. The peer then
    /// retries.
    pub async fn create(store: &StoreHandle, file: FileRef) -> Result<IncomingFile, RefusalReason> {
        IncomingFile::open(store, file, Upload::start).await
    }

    /// Continues an interrupted upload. Fails in the same case as [`IncomingFile::create`].
    pub async fn resume(store: &StoreHandle, file: FileRef) -> Result<IncomingFile, RefusalReason> {
        IncomingFile::open(store, file, Upload::resume).await
    }

    async fn open(
        store: &StoreHandle,
        file: FileRef,
        open: fn(Arc<ContentStore>, FileRef) -> Result<Upload, ContentError>,
    ) -> Result<IncomingFile, RefusalReason> {
        let contents = Arc::clone(store.contents());
        match store.threads().open(move || open(contents, file)).await {
            Err(ContentError::Busy { .. }) => Err(RefusalReason::Busy),
            writer => Ok(IncomingFile { store: store.clone(), digest: file.digest, writer }),
        }
    }

    /// Returns the offset at which the upload continues.
    pub fn received_bytes(&self) -> u64 {
        self.writer.as_ref().map_or(0, |upload| upload.received_bytes())
    }

    /// Appends `chunk`, and waits until it is written.
    pub async fn write(&mut self, chunk: Vec<u8>) -> Result<(), DiskFailed> {
        // The IO thread needs to own the writer. Until the writer is put back below, `self.writer`
        // holds a placeholder error.
        let writer =
            std::mem::replace(&mut self.writer, Err(ContentError::Absent { digest: self.digest }));
        let content_store = Arc::clone(self.store.contents());
        let write = move || {
            let result = writer.and_then(|mut writer| writer.write_all(&chunk).map(|()| writer));
            Ok(result.inspect_err(|error| content_store.note_error(error)))
        };
        self.writer = self.store.threads().run(write).await.map_err(|_| DiskFailed)?;
        self.writer.as_ref().map(drop).map_err(|_| DiskFailed)
    }

    /// Verifies the file against its digest, and makes it visible in the store.
    pub async fn publish(self) -> StoreResult {
        let IncomingFile { store, writer, .. } = self;
        let content_store = Arc::clone(store.contents());
        let finish = move || {
            store_result(&content_store, writer.and_then(|writer| writer.into_inner().finish()))
        };
        store.threads().run_long(finish).await.unwrap_or(StoreResult::DiskFailed)
    }
}

impl OutgoingFile {
    pub(crate) fn open(
        store: &ContentStore,
        threads: &Arc<StoreThreads>,
        digest: Digest,
    ) -> Result<OutgoingFile, ContentError> {
        let corrupt_before = store.corrupt_found();
        if let Some(contents) = store.read_small(digest)? {
            return Ok(OutgoingFile::Small(contents));
        }
        if store.corrupt_found() > corrupt_before {
            tracing::warn!(%digest, "removed a corrupt file from the content store");
        }
        let mut file = match store.open_object(digest) {
            Err(ContentError::Absent { .. }) => return Ok(OutgoingFile::Absent(digest)),
            result => result?,
        };
        let remaining = file.metadata()?.len();
        if remaining > SMALL_BYTES {
            return Ok(OutgoingFile::Large(FileReader {
                threads: Arc::clone(threads),
                digest,
                file: Arc::new(threads.drop_on_pool(file)),
                offset: 0,
                remaining,
            }));
        }
        let mut contents = Vec::new();
        file.read_to_end(&mut contents)?;
        // On a mismatch, `verify` reads the file again and removes it if it is corrupt.
        if *blake3::hash(&contents).as_bytes() != digest.0 && !store.verify(digest)? {
            tracing::warn!(%digest, "removed a corrupt file from the content store");
            return Ok(OutgoingFile::Absent(digest));
        }
        Ok(OutgoingFile::Small(contents))
    }

    pub(crate) fn bytes(&self) -> u64 {
        match self {
            OutgoingFile::Absent(_) | OutgoingFile::Unreadable => 0,
            OutgoingFile::Small(contents) => contents.len() as u64,
            OutgoingFile::Large(file) => file.remaining,
        }
    }
}

impl FileReader {
    /// Returns the number of bytes that are yet to be read.
    pub fn remaining(&self) -> u64 {
        self.remaining
    }

    /// Restricts the reader to a byte range, clamped to the file's length. Call this before the
    /// first read.
    pub fn limit_to(&mut self, offset: u64, bytes: u64) {
        self.offset = offset.min(self.remaining);
        self.remaining = bytes.min(self.remaining - self.offset);
    }

    /// Reads the next chunk, of up to `bytes_max` bytes.
    ///
    /// # Errors
    /// Fails if the file cannot be read or has become shorter.
    pub async fn read(&mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        let file = Arc::clone(&self.file);
        let offset = self.offset;
        let bytes = self.remaining.min(bytes_max as u64);
        self.offset += bytes;
        self.remaining -= bytes;
        let read = move || {
            let mut chunk = vec![0; bytes as usize];
            file.read_exact_at(&mut chunk, offset).map(|()| chunk)
        };
        self.threads.run(read).await
    }
}
