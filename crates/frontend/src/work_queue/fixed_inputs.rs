//! Lets an application reuse or delete an input as soon as `submit` returns.
//!
//! A queue hashes a file during `submit`, but uploads it slightly later. Small files are therefore
//! copied into memory, and `submit` waits until the remaining files are uploaded.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use bytes::Bytes;
use muster_proto::task::InputKind;

use crate::describe::ensemble::directory_files::attributes_of;
use crate::queue::{InputSource, NewInput};

/// What is known of the inputs of recent tasks.
#[derive(Debug, Default)]
pub(super) struct FixedInputs {
    /// The contents of small files, shared between held tasks to save memory.
    small: BTreeMap<PathBuf, Bytes>,
    /// When a submit last waited for the upload of each large file, in milliseconds since 1970.
    awaited: BTreeMap<FileState, u64>,
}

/// The device, inode, size and time of the last change.
type FileState = (u64, u64, u64, i64, i64);

impl FixedInputs {
    /// Reads the small files among the inputs. Returns whether the submit must wait for the others.
    pub fn fix(&mut self, now_ms: u64, inputs: &mut [NewInput]) -> bool {
        let mut must_wait = false;
        for input in inputs {
            let InputSource::Path(path) = &input.source else {
                continue;
            };
            // The queue reports what cannot be read.
            let Ok(found) = fs::metadata(path) else {
                continue;
            };
            let is_small = found.is_file() && found.len() <= SMALL_BYTES_MAX;
            if let Some(bytes) = is_small.then(|| fs::read(path).ok()).flatten() {
                input.source = InputSource::Bytes(self.share(path.clone(), bytes));
                input
                    .kind
                    .get_or_insert(InputKind::File(attributes_of(&found)));
            } else {
                must_wait |= found.is_dir() || self.is_due(now_ms, &found);
            }
        }
        must_wait
    }

    fn share(&mut self, path: PathBuf, bytes: Vec<u8>) -> Bytes {
        if let Some(known) = self.small.get(&path).filter(|known| **known == bytes) {
            return known.clone();
        }
        if self.small.len() >= KNOWN_MAX {
            self.small.clear();
        }
        let bytes = Bytes::from(bytes);
        self.small.insert(path, bytes.clone());
        bytes
    }

    /// Whether the submit must wait for a large file's upload. A recent upload is trusted, so that
    /// tasks with the same program do not each wait.
    fn is_due(&mut self, now_ms: u64, found: &Metadata) -> bool {
        self.awaited.retain(|_, at| now_ms.abs_diff(*at) < KEPT_MS);
        let state = (
            found.dev(),
            found.ino(),
            found.len(),
            found.ctime(),
            found.ctime_nsec(),
        );
        let is_due = !self.awaited.contains_key(&state);
        self.awaited.entry(state).or_insert(now_ms);
        is_due
    }
}

const SMALL_BYTES_MAX: u64 = 256 << 10;
const KNOWN_MAX: usize = 256;
/// The time for which the master is assumed to keep a file.
const KEPT_MS: u64 = 1_000;
