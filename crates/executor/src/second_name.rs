//! Hard-links a sandbox file, with a fallback for file systems without hard links.

use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;

use muster_store::content::cannot_link;
use muster_store::publish::{Durability, flush};
use rustix::fs::{AtFlags, Mode, OFlags, linkat, openat};

/// Links the file `old` of one directory as `new` of another, or else copies it. No symbolic link
/// is followed.
pub(crate) fn link_or_copy(
    from: BorrowedFd<'_>,
    old: &[u8],
    to: BorrowedFd<'_>,
    new: &[u8],
) -> io::Result<()> {
    let refusal = match linkat(from, old, to, new, AtFlags::empty()).map_err(io::Error::from) {
        Err(error) if cannot_link(&error) => error,
        linked => return linked,
    };
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut source = File::from(openat(from, old, flags, Mode::empty())?);
    let found = source.metadata()?;
    if !found.is_file() {
        return Err(refusal);
    }
    let mut copy = File::from(openat(
        to,
        new,
        flags | OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL,
        Mode::RUSR | Mode::WUSR,
    )?);
    io::copy(&mut source, &mut copy)?;
    flush(&copy, Durability::Unsynced)?;
    copy.set_permissions(found.permissions())?;
    copy.set_modified(found.modified()?)
}
