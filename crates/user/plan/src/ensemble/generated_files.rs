//! Temporary input files that Muster generates: byte ranges of files (`--piece`), and archives of
//! many small files.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use muster_store::archive::ArchiveWriter;
use muster_store::sparse::{HOLE_BYTES_MIN, SparseWriter};
use muster_study::dirs;
use tempfile::{NamedTempFile, TempDir};

use super::directory_files::{ArchiveEntry, attributes_of};

/// A temporary directory for generated files, created on first use and removed on drop.
#[derive(Debug, Default)]
pub(super) struct GeneratedFiles(Option<TempDir>);

impl GeneratedFiles {
    /// Creates a subdirectory in which the caller can generate files.
    pub(super) fn create_dir(&mut self, name: &str) -> io::Result<PathBuf> {
        let path = self.dir()?.join(name);
        fs::create_dir(&path)?;
        Ok(path)
    }

    fn dir(&mut self) -> io::Result<&Path> {
        let dir = match &mut self.0 {
            Some(dir) => dir,
            slot => {
                let data_dir = dirs::data().map_err(|error| io::Error::other(error.to_string()))?;
                dirs::create_private(&data_dir)?;
                slot.insert(tempfile::Builder::new().prefix("made-").tempdir_in(data_dir)?)
            }
        };
        Ok(dir.path())
    }

    fn create_file(&mut self) -> io::Result<(File, PathBuf)> {
        Ok(NamedTempFile::new_in(self.dir()?)?.keep()?)
    }

    /// Copies bytes `first..=last` of `path` to a new file, and returns its path.
    pub fn write_piece(&mut self, path: &Path, first: u64, last: u64) -> io::Result<PathBuf> {
        let (mut copy, copy_path) = self.create_file()?;
        copy_piece(path, first, last, &mut copy)?;
        Ok(copy_path)
    }

    /// Copies the first `bytes` bytes of a file that another process is appending to.
    ///
    /// # Errors
    /// Fails if the copied data has changed in the meantime.
    pub fn copy_prefix(&mut self, path: &Path, bytes: u64) -> io::Result<PathBuf> {
        let (mut copy, copy_path) = self.create_file()?;
        let mut hasher = blake3::Hasher::new();
        let mut contents = File::open(path)?.take(bytes);
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let count = contents.read(&mut chunk)?;
            if count == 0 {
                break;
            }
            hasher.update(&chunk[..count]);
            copy.write_all(&chunk[..count])?;
        }
        // Read the same range again, to detect a writer that overwrites or truncates the file.
        let mut recheck_hasher = blake3::Hasher::new();
        recheck_hasher.update_reader(File::open(path)?.take(bytes))?;
        if recheck_hasher.finalize() == hasher.finalize() && contents.limit() == 0 {
            Ok(copy_path)
        } else {
            Err(io::Error::other("the file changed while it was read"))
        }
    }

    /// Writes `entries` to a new archive, and returns its path.
    pub fn write_archive(&mut self, entries: &[ArchiveEntry]) -> io::Result<PathBuf> {
        let (file, archive_path) = self.create_file()?;
        write_archive(entries, file)?;
        Ok(archive_path)
    }
}

/// Writes an archive to the empty `file`. The output is deterministic.
pub(crate) fn write_archive(entries: &[ArchiveEntry], file: File) -> io::Result<()> {
    let out = BufWriter::with_capacity(2 * HOLE_BYTES_MIN, SparseWriter::new(file));
    let mut archive = ArchiveWriter::new(out);
    for entry in entries {
        match entry {
            ArchiveEntry::File { path, name } => {
                let file = File::open(path).map_err(|error| add_path_to_error(path, &error))?;
                let metadata = file.metadata()?;
                archive.add_file(name, attributes_of(&metadata), metadata.len(), file)?;
            }
            ArchiveEntry::Directory { name, attributes } => {
                archive.add_directory(name, *attributes)?;
            }
            ArchiveEntry::Link { name, target, attributes } => {
                archive.add_link(name, target, *attributes)?
            }
        }
    }
    let out = archive.finish()?.into_inner();
    out.map_err(io::IntoInnerError::into_error)?.finish().map(drop)
}

/// Prefixes an IO error with `path`.
fn add_path_to_error(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Copies bytes `first..=last` of `path` to `copy`.
pub(crate) fn copy_piece(path: &Path, first: u64, last: u64, copy: &mut File) -> io::Result<()> {
    let mut source = File::open(path)?;
    source.seek(SeekFrom::Start(first))?;
    let length = last - first + 1;
    let copied_bytes = io::copy(&mut source.take(length), copy)?;
    if copied_bytes < length {
        let end = first + copied_bytes;
        return Err(io::Error::other(format!("the file ends before byte {end}")));
    }
    Ok(())
}

/// Parses `PATH:FIRST-LAST`.
pub(crate) fn parse_piece(text: &str) -> Option<(&str, (u64, u64))> {
    let (path, range) = text.rsplit_once(':')?;
    let (first, last) = range.split_once('-')?;
    let first = first.parse().ok()?;
    let last = last.parse().ok()?;
    (first <= last && last < u64::MAX).then_some((path, (first, last)))
}

const CHUNK_BYTES: usize = 1 << 20;
