//! The inputs of a queue's tasks. Inputs are hashed when a task is submitted, so that the task gets
//! the files as they were at that moment.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use muster_host::clock::wall_ms;
use muster_proto::task::{FileRef, InputKind};
use muster_proto::{Digest, os_text};
use muster_store::content::{hash_open_file, seal};
use muster_store::glob::ExcludedPaths;
use muster_store::{DiskHashCache, HashCache, Stamp};

use super::packed_directories::{CachedArchive, PackedDirectories, stamp_of};
use crate::ensemble::directory_files::{
    ArchiveEntry, DirectoryFiles, attributes_of, list_directory,
};
use crate::ensemble::generated_files::{copy_piece, write_archive};

/// Hashes a queue's input files, and holds *buffers*: reference-counted temporary files for
/// in-memory data, archives and byte ranges.
#[derive(Debug)]
pub struct QueueInputs {
    hashes: HashCache,
    /// The digests of data files that a client library wrote itself, for example with Python's
    /// `put`. These files are not in `buffers`. Their digests never go stale, because the library
    /// never reuses a file name.
    library_files: BTreeMap<PathBuf, Digest>,
    /// The directory that holds the buffers until they are uploaded.
    dir: PathBuf,
    /// The reference count of each buffer: how many unsubmitted tasks need it.
    buffers: BTreeMap<Digest, u32>,
    /// Cached directory archives, each of which holds one reference in `buffers`.
    directories: PackedDirectories,
}

/// An input of a task.
#[derive(Clone, Debug)]
pub struct QueueInput {
    pub file: FileRef,
    /// The path on this host.
    pub path: PathBuf,
    /// The input's kind in the sandbox, unless the application chooses another.
    pub kind: InputKind,
    /// Whether the input is a buffer, which must be released with [`QueueInputs::release_buffers`].
    pub is_buffer: bool,
}

impl QueueInputs {
    /// Creates an input set that stores its buffers in `dir`.
    pub fn new(dir: PathBuf) -> QueueInputs {
        QueueInputs {
            hashes: HashCache::new(HASHED_FILES_MAX),
            library_files: BTreeMap::new(),
            dir,
            buffers: BTreeMap::new(),
            directories: PackedDirectories::default(),
        }
    }

    /// Adds a file.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is not a regular file.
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
            // A library names its data files like buffers.
            None if is_buffer(path) => (self.hash_library_file(path)?, metadata.len()),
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

    fn hash_library_file(&mut self, path: &Path) -> io::Result<Digest> {
        if let Some(digest) = self.library_files.get(path) {
            return Ok(*digest);
        }
        let file = File::open(path)?;
        let (digest, _) = hash_open_file(file.try_clone()?)?;
        // Sealing marks the file as already hashed. A failure is harmless, because the master's
        // store then hashes the file again.
        seal(&file, digest).ok();
        if self.library_files.len() >= HASHED_FILES_MAX {
            self.library_files.clear();
        }
        self.library_files.insert(path.to_owned(), digest);
        Ok(digest)
    }

    /// Adds a directory recursively. Returns each input with its name relative to the directory.
    ///
    /// Some files become separate inputs, and all other entries are packed into archives. Archives
    /// have an empty name, because they are unpacked into the directory itself.
    ///
    /// # Errors
    /// Fails if an entry cannot be read, or the directory is too large.
    pub fn add_directory(
        &mut self,
        path: &Path,
        excluded: &ExcludedPaths,
    ) -> io::Result<Vec<(String, QueueInput)>> {
        let DirectoryFiles { separate, archived: entry_groups } = list_directory(path, excluded)?;
        let mut inputs = Vec::new();
        for file in separate {
            let name = os_text::encode_except(&file.name, char::is_control).into_owned();
            inputs.push((name, self.add_file(&file.path)?));
        }
        let old_archives = self.directories.take(path);
        let mut new_archives = Vec::new();
        // Reuse an old archive if its stamp, a digest of its entries' metadata, is unchanged.
        let pack_result = entry_groups.iter().try_for_each(|entries| {
            let stamp = stamp_of(entries)?;
            let file =
                match old_archives.iter().find(|archive| stamp.is_some() && archive.stamp == stamp)
                {
                    Some(old) => self.add_archive_reference(old.file).file,
                    None => self.add_archive(entries)?.file,
                };
            new_archives.push(CachedArchive { stamp, file });
            io::Result::Ok(())
        });
        // Each new archive has one reference, for the cache. Add a second reference for the task.
        if pack_result.is_ok() {
            let archive_inputs =
                new_archives.iter().map(|archive| self.add_archive_reference(archive.file));
            inputs.extend(archive_inputs.map(|input| (String::new(), input)));
        }
        let evicted = self.directories.insert(path, new_archives);
        self.release_buffers(
            old_archives.iter().chain(&evicted).map(|archive| archive.file.digest),
        );
        pack_result.map(|()| inputs)
    }

    /// Writes `entries` to an archive, and adds it as a buffer.
    pub(super) fn add_archive(&mut self, entries: &[ArchiveEntry]) -> io::Result<QueueInput> {
        let archive = tempfile::NamedTempFile::new_in(&self.dir)?;
        write_archive(entries, archive.reopen()?)?;
        Ok(QueueInput { kind: InputKind::Archive, ..self.add_temp_file(archive)? })
    }

    /// Adds a reference to an archive that is already a buffer.
    fn add_archive_reference(&mut self, file: FileRef) -> QueueInput {
        *self.buffers.entry(file.digest).or_default() += 1;
        QueueInput {
            file,
            path: self.buffer_path(file.digest),
            kind: InputKind::Archive,
            is_buffer: true,
        }
    }

    /// Writes `bytes` to a file, and adds the file as a buffer.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn add_bytes(&mut self, bytes: &[u8]) -> io::Result<QueueInput> {
        let digest = Digest(*blake3::hash(bytes).as_bytes());
        let path = self.buffer_path(digest);
        let count = self.buffers.entry(digest).or_default();
        if *count == 0 {
            let mut file = File::create(&path)?;
            io::Write::write_all(&mut file, bytes)?;
            seal(&file, digest).ok();
        }
        *count += 1;
        let file = FileRef { digest, bytes: bytes.len() as u64 };
        Ok(QueueInput { file, path, kind: InputKind::Data, is_buffer: true })
    }

    /// Adds bytes `first..=last` of a file as a buffer.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is too short, or the copy cannot be written.
    pub fn add_piece(&mut self, path: &Path, first: u64, last: u64) -> io::Result<QueueInput> {
        let mut copy = tempfile::NamedTempFile::new_in(&self.dir)?;
        copy_piece(path, first, last, copy.as_file_mut())?;
        self.add_temp_file(copy)
    }

    fn add_temp_file(&mut self, copy: tempfile::NamedTempFile) -> io::Result<QueueInput> {
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(copy.reopen()?)?;
        let digest = Digest(*hasher.finalize().as_bytes());
        let bytes = hasher.count();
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

    /// Drops one reference to each buffer, and deletes the buffers that are no longer needed.
    pub fn release_buffers(&mut self, buffers: impl IntoIterator<Item = Digest>) {
        for digest in buffers {
            if let Some(count) = self.buffers.get_mut(&digest) {
                *count -= 1;
                if *count == 0 {
                    self.buffers.remove(&digest);
                    // Ignore errors, because a leftover file is removed with the directory.
                    drop(fs::remove_file(self.buffer_path(digest)));
                }
            }
        }
    }

    fn buffer_path(&self, digest: Digest) -> PathBuf {
        self.dir.join(buffer_name(digest))
    }
}

/// Maximum number of file digests cached in memory.
const HASHED_FILES_MAX: usize = 100_000;

/// Returns the file name for an in-memory buffer that is written to disk. Buffer files are never
/// modified, so the store links them instead of copying.
pub fn buffer_name(digest: Digest) -> String {
    format!("{digest}.{BUFFER_EXTENSION}")
}

/// Whether `path` is named like a buffer file. Python's `put` uses the same naming.
pub fn is_buffer(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == BUFFER_EXTENSION)
}

const BUFFER_EXTENSION: &str = "muster-buffer";
