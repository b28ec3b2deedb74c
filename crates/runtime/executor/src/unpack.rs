//! Unpacks input archives into the sandbox.
//!
//! The `tar` crate iterates over the archive, but this module interprets the entries, because the
//! crate reads long names and extensions without a size limit.
//!
//! An archive's symbolic links may point anywhere. For example, a virtual environment links to the
//! host's Python. To keep a later entry from being written through such a link, each name is
//! resolved from the sandbox one component at a time, without following links.

use std::borrow::Cow;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use flate2::bufread::MultiGzDecoder;
use muster_proto::outcome::{ArchiveFault, Resource};
use muster_proto::task::FileAttributes;
use muster_proto::{Digest, HERE, RelPath, os_text};
use muster_store::archive;
use muster_store::sparse::SparseWriter;
use rustix::fs::{AtFlags, Mode, OFlags};
use rustix::io::Errno;

use super::message::ExecutionSpec;
use super::place_inputs::{create_directory, directory_mode};
use super::sandbox::open_directory;
use muster_store::content::mtime_only_timestamps;

/// The reason why an archive was not unpacked.
#[derive(Debug)]
pub(super) enum UnpackError {
    /// The archive is invalid.
    Fault(ArchiveFault),
    /// The archive exceeds one of the task's resource limits.
    Exhausted {
        resource: Resource,
        measured: u64,
        limit: u64,
    },
    /// The archive does not match its digest.
    Corrupt,
    Disk(io::Error),
}

impl From<ArchiveFault> for UnpackError {
    fn from(fault: ArchiveFault) -> Self {
        UnpackError::Fault(fault)
    }
}

impl From<Errno> for UnpackError {
    fn from(errno: Errno) -> Self {
        UnpackError::Disk(errno.into())
    }
}

/// The contents of an unpacked archive.
#[derive(Debug, Default)]
pub(super) struct Unpacked {
    /// Files, links and directories.
    pub names: Vec<RelPath>,
    /// The directories among `names`. Their attributes are applied after all contents are placed.
    pub directories: Vec<DirectoryAttributes>,
}

/// A directory, and the attributes to apply to it later.
#[derive(Debug)]
pub(super) struct DirectoryAttributes {
    pub name: RelPath,
    pub attributes: FileAttributes,
}

/// Maps an entry's name to the name under which it is unpacked, or to `None` to skip the entry.
pub(super) type Selection<'a> = &'a dyn Fn(RelPath) -> Option<RelPath>;

/// Unpacks an archive into a directory of a sandbox.
pub(super) struct Unpacker<'a> {
    sandbox: BorrowedFd<'a>,
    /// The target directory, relative to `sandbox`. `HERE` means the sandbox itself.
    name: &'a RelPath,
    select: Selection<'a>,
    /// The mode of the directories that the archive does not list.
    directory_mode: Mode,
    file_count: u64,
    files_max: u64,
    /// The previous entry's parent directory, cached because consecutive entries often share it.
    cached_parent: Option<(String, OwnedFd)>,
    unpacked: Unpacked,
}

impl<'a> Unpacker<'a> {
    pub fn new(sandbox: BorrowedFd<'a>, name: &'a RelPath, execution: &ExecutionSpec) -> Self {
        Self {
            sandbox,
            name,
            // By default, every entry is unpacked under its own name.
            select: &Some,
            directory_mode: directory_mode(execution),
            file_count: 0,
            files_max: execution.files_max,
            cached_parent: None,
            unpacked: Unpacked::default(),
        }
    }

    /// Unpacks only the selected entries.
    pub fn with_selection(self, select: Selection<'a>) -> Self {
        Self { select, ..self }
    }

    /// Unpacks the archive in `contents`, which must have this digest.
    pub fn unpack(mut self, contents: impl Read, digest: Digest) -> Result<Unpacked, UnpackError> {
        let hashing_reader = HashingReader { contents, hasher: blake3::Hasher::new() };
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, hashing_reader);
        let first_bytes = reader.fill_buf().map_err(UnpackError::Disk)?;
        let result = match first_bytes {
            // The gzip magic number.
            [0x1f, 0x8b, ..] => self.unpack_entries(MultiGzDecoder::new(&mut reader)),
            _ => self.unpack_entries(&mut reader),
        };
        // Read to the end, because the digest also covers any data after the end-of-archive marker.
        io::copy(&mut reader, &mut io::sink()).map_err(UnpackError::Disk)?;
        let actual_hash = reader.into_inner().hasher.finalize();
        if *actual_hash.as_bytes() != digest.0 {
            return Err(UnpackError::Corrupt);
        }
        result.map(|()| self.unpacked)
    }

    fn unpack_entries(&mut self, reader: impl Read) -> Result<(), UnpackError> {
        let mut archive = tar::Archive::new(reader);
        let entries = archive.entries().map_err(malformed)?;
        let mut extensions = EntryExtensions::default();
        self.open_or_create_dir(self.name.as_str())?;
        for entry in entries.raw(true) {
            let mut entry = entry.map_err(malformed)?;
            let kind = entry.header().entry_type();
            if kind.is_gnu_longname() {
                extensions.name = Some(read_extension(&mut entry)?);
            } else if kind.is_gnu_longlink() {
                extensions.link_target = Some(read_extension(&mut entry)?);
            } else if kind.is_pax_local_extensions() {
                extensions.read(&mut entry)?;
            } else if !kind.is_pax_global_extensions() {
                let EntryExtensions { name, link_target, modified_ns } =
                    std::mem::take(&mut extensions);
                let header = entry.header();
                let seconds = header.mtime().map_err(malformed)?;
                let seconds = i64::try_from(seconds).unwrap_or(0);
                let attributes = FileAttributes {
                    mode: (header.mode().map_err(malformed)? & 0o777) as u16,
                    modified_ns: modified_ns.unwrap_or(seconds.saturating_mul(1_000_000_000)),
                };
                let name = name.unwrap_or_else(|| header.path_bytes().into_owned());
                let header_link =
                    || header.link_name_bytes().map(|link_target| link_target.into_owned());
                let link_target = link_target.or_else(header_link).unwrap_or_default();
                self.unpack_entry(&mut entry, &name, &link_target, attributes)?;
            }
        }
        Ok(())
    }

    fn unpack_entry(
        &mut self,
        entry: &mut tar::Entry<'_, impl Read>,
        name: &[u8],
        link_target: &[u8],
        attributes: FileAttributes,
    ) -> Result<(), UnpackError> {
        let Some(name) = self.sandbox_path(name)? else {
            // The entry `./` carries the attributes of the target directory itself.
            let name = self.name.clone();
            let directory = DirectoryAttributes { name, attributes };
            self.unpacked.directories.push(directory);
            return Ok(());
        };
        let Some(name) = (self.select)(name) else {
            return Ok(());
        };
        self.count_file()?;
        let kind = entry.header().entry_type();
        if kind.is_dir() {
            self.open_or_create_dir(name.as_str())?;
            let name = name.clone();
            let directory = DirectoryAttributes { name, attributes };
            self.unpacked.directories.push(directory);
        } else if kind.is_file() || kind.is_contiguous() {
            self.write_file(entry, &name, attributes)?;
        } else if kind.is_symlink() {
            self.create_symlink(&name, link_target, attributes)?;
        } else if kind.is_hard_link() {
            let target = self.sandbox_path(link_target)?.ok_or(ArchiveFault::LeadsOut)?;
            let target = (self.select)(target).ok_or(ArchiveFault::Irregular)?;
            self.create_hard_link(&name, &target)?;
        } else {
            return Err(ArchiveFault::Irregular.into());
        }
        self.unpacked.names.push(name);
        Ok(())
    }

    /// Converts an entry's name into a path in the sandbox. Returns `None` for the archive's root.
    fn sandbox_path(&self, name: &[u8]) -> Result<Option<RelPath>, ArchiveFault> {
        let name = os_text::encode_except(name, char::is_control);
        if name.starts_with('/') {
            return Err(ArchiveFault::LeadsOut);
        }
        let parts = name.split('/').filter(|part| !matches!(*part, "" | "."));
        let parts: Vec<&str> = parts.collect();
        if parts.is_empty() {
            return Ok(None);
        }
        let path = match self.name.as_str() {
            HERE => parts.join("/"),
            directory => format!("{directory}/{}", parts.join("/")),
        };
        let path = RelPath::new(&path).map_err(|_| ArchiveFault::LeadsOut)?;
        Ok(Some(path))
    }

    fn count_file(&mut self) -> Result<(), UnpackError> {
        self.file_count += 1;
        if self.file_count <= self.files_max {
            return Ok(());
        }
        Err(UnpackError::Exhausted {
            resource: Resource::Files,
            measured: self.file_count,
            limit: self.files_max,
        })
    }

    /// Opens the directory `name`, and creates missing components.
    fn open_or_create_dir(&mut self, name: &str) -> Result<OwnedFd, UnpackError> {
        let mut dir = open_directory(self.sandbox, ".").map_err(UnpackError::Disk)?;
        for part in name.split('/').filter(|part| !part.is_empty()) {
            let part = &*os_text::decode(part);
            match create_directory(dir.as_fd(), part, self.directory_mode) {
                Ok(()) => self.count_file()?,
                Err(Errno::EXIST) => {}
                Err(errno) => return Err(errno.into()),
            }
            dir = match open_directory(dir.as_fd(), part) {
                Ok(dir) => dir,
                Err(error) => return Err(open_error(error)),
            };
        }
        Ok(dir)
    }

    /// Opens the parent directory of `name` and removes any existing entry with that name. Returns
    /// the directory and the file name.
    fn prepare_entry<'n>(
        &mut self,
        name: &'n RelPath,
    ) -> Result<(BorrowedFd<'_>, Cow<'n, [u8]>), UnpackError> {
        let (parent, file_name) = name.as_str().rsplit_once('/').unwrap_or(("", name.as_str()));
        let file_name = os_text::decode(file_name);
        let dir = match self.cached_parent.take() {
            // The cached directory is still inside the sandbox, because the task, which could move
            // it, has not started yet.
            Some((cached_path, dir)) if cached_path == parent => dir,
            Some(_) | None => self.open_or_create_dir(parent)?,
        };
        let dir: &OwnedFd = &self.cached_parent.insert((parent.to_owned(), dir)).1;
        match rustix::fs::unlinkat(dir, &*file_name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => Ok((dir.as_fd(), file_name)),
            Err(Errno::ISDIR | Errno::PERM) => Err(ArchiveFault::Malformed.into()),
            Err(errno) => Err(errno.into()),
        }
    }

    fn write_file(
        &mut self,
        entry: &mut tar::Entry<'_, impl Read>,
        name: &RelPath,
        attributes: FileAttributes,
    ) -> Result<(), UnpackError> {
        let size = entry.header().entry_size().map_err(malformed)?;
        let (parent, file_name) = self.prepare_entry(name)?;
        let flags =
            OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = rustix::fs::openat(parent, &*file_name, flags, Mode::RUSR | Mode::WUSR)?;
        let mut file = SparseWriter::new(file.into());
        let mut buffer = vec![0; BUFFER_BYTES.min(size as usize)];
        let mut bytes_left = size;
        while bytes_left > 0 {
            let chunk_bytes = bytes_left.min(buffer.len() as u64) as usize;
            let count = match entry.read(&mut buffer[..chunk_bytes]) {
                Ok(0) => return Err(ArchiveFault::Malformed.into()),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(malformed(error)),
            };
            file.write_all(&buffer[..count]).map_err(UnpackError::Disk)?;
            bytes_left -= count as u64;
        }
        let file = file.finish().map_err(UnpackError::Disk)?;
        let mode = Mode::from_raw_mode(u32::from(attributes.mode));
        rustix::fs::fchmod(&file, mode)?;
        rustix::fs::futimens(&file, &mtime_only_timestamps(attributes.modified_ns))?;
        Ok(())
    }

    /// Creates a symbolic link. It never replaces a directory, so the paths of earlier entries
    /// stay free of links.
    fn create_symlink(
        &mut self,
        name: &RelPath,
        target: &[u8],
        attributes: FileAttributes,
    ) -> Result<(), UnpackError> {
        if target.is_empty() || target.contains(&0) {
            return Err(ArchiveFault::Malformed.into());
        }
        let (parent, file_name) = self.prepare_entry(name)?;
        rustix::fs::symlinkat(target, parent, &*file_name)?;
        let times = mtime_only_timestamps(attributes.modified_ns);
        rustix::fs::utimensat(parent, &*file_name, &times, AtFlags::SYMLINK_NOFOLLOW)?;
        Ok(())
    }

    /// Creates a hard link to an unpacked file.
    fn create_hard_link(&mut self, name: &RelPath, target: &RelPath) -> Result<(), UnpackError> {
        let (target_dir, target_name) =
            target.as_str().rsplit_once('/').unwrap_or(("", target.as_str()));
        let target_dir = self.open_or_create_dir(target_dir)?;
        let (parent, file_name) = self.prepare_entry(name)?;
        let target_name = os_text::decode(target_name);
        match crate::second_name::link_or_copy(
            target_dir.as_fd(),
            &target_name,
            parent.as_fd(),
            &file_name,
        ) {
            Err(error)
                if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::PERM)) =>
            {
                Err(ArchiveFault::Malformed.into())
            }
            result => {
                Ok(result.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))?)
            }
        }
    }
}

/// GNU and PAX extensions that apply to the next entry.
#[derive(Default)]
struct EntryExtensions {
    name: Option<Vec<u8>>,
    link_target: Option<Vec<u8>>,
    modified_ns: Option<i64>,
}

impl EntryExtensions {
    fn read(&mut self, entry: &mut impl Read) -> Result<(), UnpackError> {
        let extensions = read_extension(entry)?;
        for extension in tar::PaxExtensions::new(&extensions) {
            let extension = extension.map_err(malformed)?;
            match extension.key_bytes() {
                b"path" => self.name = Some(extension.value_bytes().to_vec()),
                b"linkpath" => self.link_target = Some(extension.value_bytes().to_vec()),
                b"mtime" => self.modified_ns = archive::parse_time(extension.value_bytes()),
                // Reject PAX sizes as unsupported (`Irregular`). Only files of 8 GiB or more need
                // them.
                b"size" => return Err(ArchiveFault::Irregular.into()),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Reads an extension entry's data, without a trailing NUL.
fn read_extension(entry: &mut impl Read) -> Result<Vec<u8>, UnpackError> {
    let mut text = Vec::new();
    entry.take(EXTENSION_BYTES_MAX + 1).read_to_end(&mut text).map_err(malformed)?;
    if text.len() as u64 > EXTENSION_BYTES_MAX {
        return Err(ArchiveFault::Malformed.into());
    }
    if text.last() == Some(&0) {
        text.pop();
    }
    Ok(text)
}

/// Maps any error from reading the archive to `ArchiveFault::Malformed`.
fn malformed(_: io::Error) -> UnpackError {
    ArchiveFault::Malformed.into()
}

/// Maps an error from opening an entry's parent directory. A file or symbolic link in the path
/// makes the archive invalid.
fn open_error(error: io::Error) -> UnpackError {
    match error.raw_os_error() {
        Some(libc::ENOTDIR | libc::ELOOP) => ArchiveFault::LeadsOut.into(),
        Some(_) | None => UnpackError::Disk(error),
    }
}

/// Hashes contents as they are read.
struct HashingReader<R> {
    contents: R,
    hasher: blake3::Hasher,
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.contents.read(buffer)?;
        self.hasher.update(&buffer[..count]);
        Ok(count)
    }
}

/// The size of the copy buffers.
const BUFFER_BYTES: usize = 256 << 10;
/// The maximum length of an extension, enough for the longest name and its accompanying fields.
const EXTENSION_BYTES_MAX: u64 = 64 << 10;
