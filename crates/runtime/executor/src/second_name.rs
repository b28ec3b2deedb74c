//! Hard-links a sandbox file, with a fallback for file systems without hard links.

use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;

use muster_store::content::cannot_link;
use muster_store::publish::{Durability, flush};
use rustix::fs::{AtFlags, Mode, OFlags, linkat, openat};

/// Hard-links `source_name` in `source_dir` as `target_name` in `target_dir`. Copies the file if it
/// cannot be linked. Symbolic links are not followed.
pub(crate) fn link_or_copy(
    source_dir: BorrowedFd<'_>,
    source_name: &[u8],
    target_dir: BorrowedFd<'_>,
    target_name: &[u8],
) -> io::Result<()> {
    let link_error =
        match linkat(source_dir, source_name, target_dir, target_name, AtFlags::empty())
            .map_err(io::Error::from)
        {
            Err(error) if cannot_link(&error) => error,
            result => return result,
        };
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut source = File::from(openat(source_dir, source_name, flags, Mode::empty())?);
    let metadata = source.metadata()?;
    if !metadata.is_file() {
        return Err(link_error);
    }
    let mut copy = File::from(openat(
        target_dir,
        target_name,
        flags | OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL,
        Mode::RUSR | Mode::WUSR,
    )?);
    io::copy(&mut source, &mut copy)?;
    flush(&copy, Durability::Unsynced)?;
    copy.set_permissions(metadata.permissions())?;
    copy.set_modified(metadata.modified()?)
}
