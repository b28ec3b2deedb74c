//! Lets an application reuse or delete an input as soon as `submit` returns.
//!
//! A queue hashes a file during `submit`, but uploads it slightly later. The contents must stay
//! fixed in between. Small files are therefore copied into memory, and `submit` waits until the
//! remaining files are uploaded.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use bytes::Bytes;
use muster_plan::ensemble::directory_files::attributes_of;
use muster_plan::library::{InputSource, NewInput};
use muster_proto::task::InputKind;

/// Caches for the inputs of recently submitted tasks.
#[derive(Debug, Default)]
pub(super) struct FixedInputs {
    /// The contents of small files, shared between tasks to save memory.
    small_files: BTreeMap<PathBuf, Bytes>,
    /// When a submit last waited for the upload of each large file, in milliseconds since 1970.
    recent_uploads: BTreeMap<FileState, u64>,
}

/// A file's device, inode, size, and change time in seconds and nanoseconds.
type FileState = (u64, u64, u64, i64, i64);

impl FixedInputs {
    /// Copies the small input files into memory. Returns whether `submit` must wait for the upload
    /// of the others.
    pub fn capture(&mut self, now_ms: u64, inputs: &mut [NewInput]) -> bool {
        let mut must_wait = false;
        for input in inputs {
            let InputSource::Path(path) = &input.source else {
                continue;
            };
            // Skip unreadable inputs, which the queue reports later.
            let Ok(metadata) = fs::metadata(path) else {
                continue;
            };
            let is_small = metadata.is_file() && metadata.len() <= SMALL_BYTES_MAX;
            if let Some(bytes) = is_small.then(|| fs::read(path).ok()).flatten() {
                input.source = InputSource::Bytes(self.share(path.clone(), bytes));
                input.kind.get_or_insert(InputKind::File(attributes_of(&metadata)));
            } else {
                must_wait |= metadata.is_dir() || self.must_wait_for(now_ms, &metadata);
            }
        }
        must_wait
    }

    /// Returns the cached buffer for `path` if it equals `bytes`, and caches `bytes` otherwise.
    fn share(&mut self, path: PathBuf, bytes: Vec<u8>) -> Bytes {
        if let Some(cached) = self.small_files.get(&path).filter(|cached| **cached == bytes) {
            return cached.clone();
        }
        if self.small_files.len() >= CACHED_FILES_MAX {
            self.small_files.clear();
        }
        let bytes = Bytes::from(bytes);
        self.small_files.insert(path, bytes.clone());
        bytes
    }

    /// Returns whether `submit` must wait for a large file's upload. Returns false if the same file
    /// was just uploaded, so that tasks with the same program do not each wait.
    fn must_wait_for(&mut self, now_ms: u64, metadata: &Metadata) -> bool {
        self.recent_uploads
            .retain(|_, uploaded_ms| now_ms.abs_diff(*uploaded_ms) < UPLOAD_VALID_MS);
        let state = (
            metadata.dev(),
            metadata.ino(),
            metadata.len(),
            metadata.ctime(),
            metadata.ctime_nsec(),
        );
        let needs_wait = !self.recent_uploads.contains_key(&state);
        self.recent_uploads.entry(state).or_insert(now_ms);
        needs_wait
    }
}

const SMALL_BYTES_MAX: u64 = 256 << 10;
const CACHED_FILES_MAX: usize = 256;
/// How long the master is assumed to keep an uploaded file.
const UPLOAD_VALID_MS: u64 = 1_000;
