//! Inputs of a queue's tasks. They are hashed when a task is submitted, so that it gets the contents of that moment.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use muster_proto::task::{FileRef, InputKind};
use muster_proto::{Digest, os_text};
use muster_store::{DiskHashCache, HashCache, Stamp};
use muster_transport::clock::wall_ms;

use crate::connect::client::buffer_name;
use crate::describe::ensemble::directory_files::{DirectoryFiles, attributes_of, list_directory};
use crate::describe::ensemble::generated_files::{copy_piece, write_archive};

/// The inputs of a queue.
#[derive(Debug)]
pub struct QueueInputs {
    hashes: HashCache,
    /// The directory for contents from memory until the master has them.
    dir: PathBuf,
    /// Number of tasks that are not submitted yet and need each content from memory.
    buffers: BTreeMap<Digest, u32>,
}

/// An input of a task.
#[derive(Clone, Debug)]
pub struct QueueInput {
    /// Its contents.
    pub file: FileRef,
    /// Its path on this host.
    pub path: PathBuf,
    /// Its kind in the sandbox, unless the program chooses another.
    pub kind: InputKind,
    /// Whether it came from memory and is released with [`QueueInputs::release_buffers`].
    pub is_buffer: bool,
}

impl QueueInputs {
    /// Stores contents from memory in `dir`.
    pub fn new(dir: PathBuf) -> QueueInputs {
        QueueInputs {
            hashes: HashCache::new(HASHED_FILES_MAX),
            dir,
            buffers: BTreeMap::new(),
        }
    }

    /// Adds a file.
    ///
    /// # Errors
    /// It cannot be read, or is no regular file.
    pub fn add_file(&mut self, path: &Path) -> io::Result<QueueInput> {
        let metadata = fs::metadata(path)?;
        if !metadata.is_file() {
            let error_kind = if metadata.is_dir() {
                io::ErrorKind::IsADirectory
            } else {
                io::ErrorKind::InvalidInput
            };
            return Err(error_kind.into());
        }
        let stamp = Stamp::of(&metadata);
        let (digest, bytes) = match self.hashes.get(path, stamp) {
            Some(digest) => (digest, metadata.len()),
            None => {
                let started_ns = i128::from(wall_ms()) * 1_000_000;
                let (digest, bytes) = DiskHashCache::default().hash(path)?;
                self.hashes.remember(started_ns, path, stamp, digest);
                (digest, bytes)
            }
        };
        Ok(QueueInput {
            file: FileRef { digest, bytes },
            path: path.to_owned(),
            kind: InputKind::File(attributes_of(&metadata)),
            is_buffer: false,
        })
    }

    /// Adds a directory with all that is below it. Returns the inputs with their names in it; archives, which are unpacked
    /// there, have none.
    ///
    /// # Errors
    /// Something cannot be read, or it is too large.
    pub fn add_directory(&mut self, path: &Path) -> io::Result<Vec<(String, QueueInput)>> {
        let DirectoryFiles { separate, archived } = list_directory(path)?;
        let mut inputs = Vec::new();
        for (path, name) in separate {
            let name = os_text::encode_except(&name, char::is_control).into_owned();
            inputs.push((name, self.add_file(&path)?));
        }
        for entries in archived {
            let archive = write_archive(&entries, Vec::new())?;
            let input = QueueInput {
                kind: InputKind::Archive,
                ..self.add_bytes(&archive)?
            };
            inputs.push((String::new(), input));
        }
        Ok(inputs)
    }

    /// Adds contents from memory.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn add_bytes(&mut self, bytes: &[u8]) -> io::Result<QueueInput> {
        let digest = Digest(*blake3::hash(bytes).as_bytes());
        let path = self.buffer_path(digest);
        let count = self.buffers.entry(digest).or_default();
        if *count == 0 {
            fs::write(&path, bytes)?;
        }
        *count += 1;
        let file = FileRef {
            digest,
            bytes: bytes.len() as u64,
        };
        Ok(QueueInput {
            file,
            path,
            kind: InputKind::Data,
            is_buffer: true,
        })
    }

    /// Adds the bytes of a file from `first` to `last`. They are released as contents from memory.
    ///
    /// # Errors
    /// The file cannot be read or ends before them, or the copy cannot be written.
    pub fn add_piece(&mut self, path: &Path, first: u64, last: u64) -> io::Result<QueueInput> {
        let mut copy = tempfile::NamedTempFile::new_in(&self.dir)?;
        copy_piece(path, first, last, copy.as_file_mut())?;
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(copy.reopen()?)?;
        let (digest, bytes) = (Digest(*hasher.finalize().as_bytes()), hasher.count());
        let path = self.buffer_path(digest);
        if !self.buffers.contains_key(&digest) {
            copy.persist(&path)?;
        }
        *self.buffers.entry(digest).or_default() += 1;
        Ok(QueueInput {
            file: FileRef { digest, bytes },
            path,
            kind: InputKind::Data,
            is_buffer: true,
        })
    }

    /// Releases contents from memory that the master has, or that are not needed.
    pub fn release_buffers(&mut self, buffers: impl IntoIterator<Item = Digest>) {
        for digest in buffers {
            if let Some(count) = self.buffers.get_mut(&digest) {
                *count -= 1;
                if *count == 0 {
                    self.buffers.remove(&digest);
                    // A file that stays is removed with the directory.
                    drop(fs::remove_file(self.buffer_path(digest)));
                }
            }
        }
    }

    fn buffer_path(&self, digest: Digest) -> PathBuf {
        self.dir.join(buffer_name(digest))
    }
}

/// Files whose digests are kept in memory; beyond that, files are hashed again.
const HASHED_FILES_MAX: usize = 100_000;
