//! Input files that Muster generates: pieces of files, and archives of many small files.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use muster_store::archive::ArchiveWriter;
use muster_store::sparse::{HOLE_BYTES_MIN, SparseWriter};
use tempfile::{NamedTempFile, TempDir};

use super::directory_files::{ArchiveEntry, attributes_of};
use crate::records::dirs;

/// A directory for generated files. It is created with the first file and removed with this value.
#[derive(Debug, Default)]
pub(super) struct GeneratedFiles(Option<TempDir>);

impl GeneratedFiles {
    /// Creates a directory for generated files of another kind.
    pub(super) fn create_dir(&mut self, name: &str) -> io::Result<PathBuf> {
        let path = self.dir()?.join(name);
        fs::create_dir(&path)?;
        Ok(path)
    }

    fn dir(&mut self) -> io::Result<&Path> {
        let dir = match &mut self.0 {
            Some(dir) => dir,
            none => {
                let state = dirs::data().map_err(|error| io::Error::other(error.to_string()))?;
                fs::create_dir_all(&state)?;
                none.insert(tempfile::Builder::new().prefix("made-").tempdir_in(state)?)
            }
        };
        Ok(dir.path())
    }

    fn create_file(&mut self) -> io::Result<(File, PathBuf)> {
        Ok(NamedTempFile::new_in(self.dir()?)?.keep()?)
    }

    /// Writes the bytes from `first` to `last` of a file, both counted from 0 and included.
    pub fn write_piece(&mut self, path: &Path, first: u64, last: u64) -> io::Result<PathBuf> {
        let (mut copy, copy_path) = self.create_file()?;
        copy_piece(path, first, last, &mut copy)?;
        Ok(copy_path)
    }

    /// Copies the first `bytes` of a file that others append to.
    ///
    /// # Errors
    /// Fails if the copied data has changed in the meantime.
    pub fn copy_start(&mut self, path: &Path, bytes: u64) -> io::Result<PathBuf> {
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
        let mut now = blake3::Hasher::new();
        now.update_reader(File::open(path)?.take(bytes))?;
        if now.finalize() == hasher.finalize() && contents.limit() == 0 {
            Ok(copy_path)
        } else {
            Err(io::Error::other("the file changed while it was read"))
        }
    }

    /// Writes an archive. The same entries give the same contents.
    pub fn write_archive(&mut self, entries: &[ArchiveEntry]) -> io::Result<PathBuf> {
        let (file, archive_path) = self.create_file()?;
        write_archive(entries, file)?;
        Ok(archive_path)
    }
}

/// Writes an archive to an empty file. The same entries give the same contents.
pub(crate) fn write_archive(entries: &[ArchiveEntry], file: File) -> io::Result<()> {
    let out = BufWriter::with_capacity(2 * HOLE_BYTES_MIN, SparseWriter::new(file));
    let mut archive = ArchiveWriter::new(out);
    for entry in entries {
        match entry {
            ArchiveEntry::File { path, name } => {
                let file = File::open(path).map_err(|error| name_file(path, &error))?;
                let found = file.metadata()?;
                archive.add_file(name, attributes_of(&found), found.len(), file)?;
            }
            ArchiveEntry::Directory { name, attributes } => {
                archive.add_directory(name, *attributes)?;
            }
            ArchiveEntry::Link {
                name,
                target,
                attributes,
            } => archive.add_link(name, target, *attributes)?,
        }
    }
    let out = archive.finish()?.into_inner();
    out.map_err(io::IntoInnerError::into_error)?
        .finish()
        .map(drop)
}

/// Adds the name of a file to an error about an archive.
fn name_file(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Copies the bytes from `first` to `last` of a file, both counted from 0 and included.
pub(crate) fn copy_piece(path: &Path, first: u64, last: u64, copy: &mut File) -> io::Result<()> {
    let mut whole = File::open(path)?;
    whole.seek(SeekFrom::Start(first))?;
    let length = last - first + 1;
    let copied = io::copy(&mut whole.take(length), copy)?;
    if copied < length {
        let end = first + copied;
        return Err(io::Error::other(format!("the file ends before byte {end}")));
    }
    Ok(())
}

/// Parses `PATH:FIRST-LAST`.
pub(crate) fn parse_piece(text: &str) -> Option<(&str, (u64, u64))> {
    let (path, range) = text.rsplit_once(':')?;
    let (first, last) = range.split_once('-')?;
    let (first, last) = (first.parse().ok()?, last.parse().ok()?);
    (first <= last && last < u64::MAX).then_some((path, (first, last)))
}

const CHUNK_BYTES: usize = 1 << 20;
