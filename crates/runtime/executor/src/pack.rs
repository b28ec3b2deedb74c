//! Builds a task's pack, which has its symbolic links and directories, and its regular files when
//! there are too many of them.

use std::io::{self, BufWriter, Read};
use std::os::fd::{AsFd, BorrowedFd};

use muster_proto::Digest;
use muster_proto::task::{FileAttributes, FileRef};
use muster_store::archive::ArchiveWriter;
use muster_store::content::ContentStore;
use muster_store::remove_tree;
use muster_store::sparse::{HOLE_BYTES_MIN, SparseWriter};
use rustix::fs::{AtFlags, Mode, OFlags};

use super::collect_outputs;

/// A pack that is being written in a slot's directory.
pub(super) struct OutputPack<'a> {
    slot: BorrowedFd<'a>,
    archive: Option<ArchiveWriter<BufWriter<SparseWriter>>>,
}

impl<'a> OutputPack<'a> {
    /// Prepares a pack. Its file is created when the first entry is added.
    pub fn new(slot: BorrowedFd<'a>) -> Self {
        let archive = None;
        Self { slot, archive }
    }

    pub fn add_file(
        &mut self,
        name: &[u8],
        attributes: FileAttributes,
        bytes: u64,
        contents: impl Read,
    ) -> io::Result<()> {
        self.archive()?.add_file(name, attributes, bytes, contents)
    }

    pub fn add_directory(&mut self, name: &[u8], attributes: FileAttributes) -> io::Result<()> {
        self.archive()?.add_directory(name, attributes)
    }

    pub fn add_link(
        &mut self,
        name: &[u8],
        target: &[u8],
        attributes: FileAttributes,
    ) -> io::Result<()> {
        self.archive()?.add_link(name, target, attributes)
    }

    /// Moves the pack into the content store. Returns `None` if nothing was added.
    pub fn finish(self, store: &ContentStore) -> io::Result<Option<FileRef>> {
        let Some(archive) = self.archive else {
            return Ok(None);
        };
        let file = archive.finish()?;
        let file = file.into_inner().map_err(io::IntoInnerError::into_error)?;
        drop(file.finish()?);
        let stat = rustix::fs::statat(self.slot, PACK_FILE, AtFlags::SYMLINK_NOFOLLOW)?;
        let digest: Digest =
            collect_outputs::move_into_store(store, self.slot, PACK_FILE.as_bytes(), &stat)?;
        let bytes = stat.st_size as u64;
        Ok(Some(FileRef { digest, bytes }))
    }

    fn archive(&mut self) -> io::Result<&mut ArchiveWriter<BufWriter<SparseWriter>>> {
        if self.archive.is_none() {
            remove_tree::remove_at(self.slot.as_fd(), PACK_FILE_C)?;
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let file = rustix::fs::openat(self.slot, PACK_FILE, flags, Mode::RUSR | Mode::WUSR)?;
            let file = BufWriter::with_capacity(2 * HOLE_BYTES_MIN, SparseWriter::new(file.into()));
            self.archive = Some(ArchiveWriter::new(file));
        }
        self.archive.as_mut().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

/// The pack's file name within the slot's directory.
const PACK_FILE: &str = "pack";
const PACK_FILE_C: &std::ffi::CStr = c"pack";
