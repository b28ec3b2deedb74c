//! Site storage backed by a directory. Reads follow symbolic links that stay inside the directory;
//! writes follow no symbolic links.
//!
//! Each written file gets a mark. The mark includes the file's stamp (its inode, size and
//! modification time), so that a later change to the file invalidates the mark.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

use muster_proto::task::FileRef;
use muster_proto::wire::{DataUnavailable, StorageKind};
use muster_store::publish::{self, Draft, Durability};
use muster_store::{ContentError, ContentStore};
use rustix::fs::{AtFlags, Mode, OFlags, RenameFlags, XattrFlags};
use rustix::io::Errno;

use super::{Backend, ExistingFile, ListedFile, NewFile, StampedMark, check_abort, store_file};

#[derive(Debug)]
pub(super) struct Directory {
    pub root: PathBuf,
    /// Distinguishes this foreman's temporary file names from other foremen's.
    pub writer: String,
}

impl Backend for Directory {
    fn kind(&self) -> StorageKind {
        StorageKind::Directory
    }

    fn import(
        &self,
        path: &Path,
        store: &ContentStore,
        expected: Option<FileRef>,
        _: &AtomicBool,
    ) -> Result<FileRef, DataUnavailable> {
        let file =
            self.resolve(path).filter(|path| !path.is_dir()).ok_or(DataUnavailable::NoFile)?;
        let imported = match expected {
            Some(expected)
                if file.metadata().is_ok_and(|metadata| {
                    metadata.is_file() && metadata.len() == expected.bytes
                }) =>
            {
                File::open(&file)
                    .map_err(ContentError::from)
                    .and_then(|opened| store_file(opened, expected.bytes, store, Some(expected)))
            }
            Some(_) => return Err(DataUnavailable::NoFile),
            None => store.import(&file),
        };
        match imported {
            Ok((digest, bytes)) => Ok(FileRef { digest, bytes }),
            Err(ContentError::Full(_)) => Err(DataUnavailable::NoRoom),
            Err(error) => {
                tracing::warn!(?path, %error, "cannot offer a file");
                Err(DataUnavailable::NoFile)
            }
        }
    }

    fn find(&self, path: &Path, _: &AtomicBool) -> io::Result<Option<ExistingFile>> {
        let (dir, missing) = self.open_ancestor(path)?;
        if !missing.is_empty() {
            return Ok(None);
        }
        let existing = find_in(&dir, file_name_of(path)?)?;
        if existing.is_some() {
            // Sync the directory, because a foreman may have crashed after renaming the file but
            // before syncing.
            publish::sync(&dir)?;
        }
        Ok(existing)
    }

    fn read(&self, path: &Path, out: &mut dyn io::Write, _: &AtomicBool) -> io::Result<()> {
        let file = self.resolve(path).filter(|path| path.is_file());
        let file = file.ok_or_else(|| {
            io::Error::other(format!("{path:?} is not a file in the offered directory"))
        })?;
        io::copy(&mut File::open(file)?, out).map(drop)
    }

    fn list(&self, dir: &Path, _: &AtomicBool) -> io::Result<BTreeMap<PathBuf, ListedFile>> {
        let base_dir = self.resolve(dir).ok_or(io::ErrorKind::NotFound)?;
        let mut files = BTreeMap::new();
        for entry in walkdir::WalkDir::new(&base_dir).min_depth(1).follow_links(true) {
            let entry = entry.map_err(io::Error::other)?;
            if entry.path_is_symlink() && self.resolve(entry.path()).is_none() {
                return Err(io::Error::other(format!(
                    "{:?} leads out of the offered directory",
                    entry.path()
                )));
            }
            let name = entry.file_name().as_encoded_bytes();
            // Skip the temporary files of outputs that are still being written.
            let is_draft = publish::is_temporary_name(name);
            if entry.file_type().is_file() && !is_draft {
                let path = entry.path().strip_prefix(&base_dir).map_err(io::Error::other)?;
                let metadata = entry.metadata()?;
                files.insert(
                    path.to_owned(),
                    ListedFile {
                        bytes: metadata.len(),
                        is_executable: Some(
                            walkdir::os::unix::MetadataExt::mode(&metadata) & 0o100 != 0,
                        ),
                    },
                );
            }
        }
        Ok(files)
    }

    fn write(&self, path: &Path, new: &NewFile<'_>, abort: &AtomicBool) -> io::Result<()> {
        let (directory, name) = self.open_parent(path, new.directory_mode)?;
        // The temporary name is deterministic, so a retry removes the leftover of a killed foreman.
        let hash = blake3::hash(&[self.writer.as_bytes(), name.as_encoded_bytes()].concat());
        let temporary = publish::temporary_name(&hash.to_hex()[..16]);
        rustix::fs::unlinkat(&directory, &temporary, AtFlags::empty()).ok();
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file =
            File::from(rustix::fs::openat(&directory, &temporary, flags, Mode::RUSR | Mode::WUSR)?);
        let draft = OutputDraft { file, directory, temporary, name, replaces: new.replaces };
        let source = File::open(new.source)?;
        while io::copy(&mut (&source).take(COPY_CHUNK_BYTES), &mut &draft.file)? > 0 {
            check_abort(abort)?;
        }
        // Flush before taking the stamp. On a network file system, the modification time is final
        // only once the server has received all writes.
        publish::flush(&draft.file, Durability::Unsynced)?;
        let mark = StampedMark::encode(&stamp_of(&draft.file.metadata()?), new.mark)?;
        // Ignore errors: if the file system has no extended attributes, the caller stores the mark
        // in the foreman's state directory instead.
        rustix::fs::fsetxattr(&draft.file, MARK_ATTRIBUTE, &mark, XattrFlags::empty()).ok();
        // Ignore errors, because some file systems do not support permissions.
        rustix::fs::fchmod(&draft.file, new.mode).ok();
        publish::publish(&[draft], Durability::Synced).into_iter().collect()
    }
}

impl Directory {
    /// Resolves symbolic links. Returns `None` if `path` is missing or leads outside the root.
    fn resolve(&self, path: &Path) -> Option<PathBuf> {
        let root = self.root.canonicalize().ok()?;
        root.join(path).canonicalize().ok().filter(|file| file.starts_with(&root))
    }

    /// Opens the parent directory of `path`, creating it if needed. Also returns the file name.
    fn open_parent<'a>(&self, path: &'a Path, mode: Mode) -> io::Result<(File, &'a OsStr)> {
        let (mut dir, missing) = self.open_ancestor(path)?;
        for part in missing {
            let result = rustix::fs::mkdirat(&dir, part, mode | Mode::RWXU);
            match result {
                Ok(()) | Err(Errno::EXIST) => publish::sync(&dir)?,
                Err(errno) => return Err(errno.into()),
            }
            dir = open_in(&dir, part, OFlags::DIRECTORY)?;
            let created_mode = Mode::from_raw_mode(dir.metadata()?.mode());
            if result.is_ok() && !created_mode.contains(mode) {
                // The foreman's umask has removed permissions.
                rustix::fs::fchmod(&dir, created_mode | mode).ok();
            }
        }
        Ok((dir, file_name_of(path)?))
    }

    /// Opens the deepest existing ancestor of `path`, and returns it with the names of the missing
    /// directories.
    fn open_ancestor<'a>(&self, path: &'a Path) -> io::Result<(File, Vec<&'a OsStr>)> {
        let mut dir = File::open(&self.root)?;
        let mut parts = path.parent().into_iter().flatten().peekable();
        while let Some(part) = parts.peek() {
            dir = match open_in(&dir, part, OFlags::DIRECTORY) {
                Err(Errno::NOENT) => break,
                opened => opened?,
            };
            parts.next();
        }
        Ok((dir, parts.collect()))
    }
}

/// An output file under a temporary name, which is unlinked on drop.
struct OutputDraft<'a> {
    file: File,
    directory: File,
    temporary: String,
    name: &'a OsStr,
    replaces: Option<&'a ExistingFile>,
}

impl Draft for OutputDraft<'_> {
    fn file(&self) -> &File {
        &self.file
    }

    fn directory(&self) -> &File {
        &self.directory
    }

    fn rename(&self) -> io::Result<()> {
        let dir = &self.directory;
        let from = &self.temporary;
        let to = self.name;
        if find_in(dir, to)?.as_ref() != self.replaces {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if self.replaces.is_none() {
            // Try to rename without overwriting. NFS lacks `NOREPLACE`, so fall back to a hard
            // link, and then to a plain rename on file systems without hard links.
            let result = rustix::fs::renameat_with(dir, from, dir, to, RenameFlags::NOREPLACE)
                .or_else(|_| rustix::fs::linkat(dir, from, dir, to, AtFlags::empty()));
            if matches!(result, Ok(()) | Err(Errno::EXIST)) {
                return Ok(result?);
            }
        }
        Ok(rustix::fs::renameat(dir, from, dir, to)?)
    }
}

impl Drop for OutputDraft<'_> {
    fn drop(&mut self) {
        rustix::fs::unlinkat(&self.directory, &self.temporary, AtFlags::empty()).ok();
    }
}

fn file_name_of(path: &Path) -> io::Result<&OsStr> {
    Ok(path.file_name().ok_or(io::ErrorKind::InvalidFilename)?)
}

fn find_in(dir: &File, name: &OsStr) -> io::Result<Option<ExistingFile>> {
    let metadata = match open_in(dir, name, OFlags::PATH) {
        Err(Errno::NOENT) => return Ok(None),
        opened => opened?.metadata()?,
    };
    let readable = metadata.is_file().then(|| open_in(dir, name, OFlags::NONBLOCK).ok());
    let Some(file) = readable.flatten() else {
        // Report an impossible length, so that an unreadable or special file never matches an
        // output.
        return Ok(Some(ExistingFile { bytes: u64::MAX, stamp: String::new(), mark: None }));
    };
    // Read the metadata again, because a network file system refreshes it when the file is opened.
    let metadata = file.metadata()?;
    let stamp = stamp_of(&metadata);
    let mut bytes = [0; MARK_BYTES_MAX];
    let length = rustix::fs::fgetxattr(&file, MARK_ATTRIBUTE, &mut bytes[..]).unwrap_or(0);
    let mark = StampedMark::decode(&bytes[..length], &stamp);
    Ok(Some(ExistingFile { bytes: metadata.len(), stamp, mark }))
}

fn open_in(dir: &File, name: &OsStr, flags: OFlags) -> Result<File, Errno> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    rustix::fs::openat(dir, name, flags, Mode::empty()).map(File::from)
}

/// Returns a file's stamp. It includes the inode, because a copy can preserve attributes and
/// modification time.
fn stamp_of(metadata: &Metadata) -> String {
    format!("{} {} {}.{}", metadata.ino(), metadata.len(), metadata.mtime(), metadata.mtime_nsec())
}

const MARK_ATTRIBUTE: &str = "user.muster.written";
const MARK_BYTES_MAX: usize = 1_024;
/// Number of bytes to copy between checks of the abort flag.
const COPY_CHUNK_BYTES: u64 = 64 << 20;
