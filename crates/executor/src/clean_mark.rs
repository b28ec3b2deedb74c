//! Marks directories that need no cleanup. While the mark is valid, the directory is not listed
//! again.

use std::ffi::CStr;
use std::os::fd::BorrowedFd;

use muster_transport::clock::wall_ms;
use rustix::fs::{AtFlags, StatxAttributes, StatxFlags, Timespec, Timestamps};

/// Detects whether a directory has changed since it was last found clean.
///
/// Marking backdates the directory's mtime, so a later change is visible even if the file system's
/// clock is coarse. A task that backdates the mtime again changes the ctime.
#[derive(Debug, Default)]
pub(super) struct CleanMark(Option<Attributes>);

#[derive(Debug, PartialEq, Eq)]
struct Attributes {
    device: (u32, u32),
    inode: u64,
    mode: u16,
    modified: (i64, u32),
    changed: (i64, u32),
}

impl CleanMark {
    /// Marks the directory `name` of `parent`; an empty name means `parent` itself.
    pub fn set(&mut self, parent: BorrowedFd<'_>, name: &CStr) {
        let back = Timespec {
            tv_sec: (wall_ms() / 1_000) as i64 - BACKDATE_S,
            tv_nsec: 0,
        };
        let times = Timestamps {
            last_access: back,
            last_modification: back,
        };
        let flags = AtFlags::EMPTY_PATH | AtFlags::SYMLINK_NOFOLLOW;
        let marked = rustix::fs::utimensat(parent, name, &times, flags);
        self.0 = marked.ok().and_then(|()| read_attributes(parent, name));
    }

    /// Returns whether the directory `name` of `parent` is the marked one, unchanged and with nothing mounted on it.
    pub fn holds(&self, parent: BorrowedFd<'_>, name: &CStr) -> bool {
        self.0.is_some() && self.0 == read_attributes(parent, name)
    }
}

/// How far the mtime is backdated, in seconds. This exceeds any file system's granularity.
const BACKDATE_S: i64 = 60;

/// Returns `None` for a mount point, or if the kernel cannot identify mount points (before Linux
/// 5.8).
fn read_attributes(parent: BorrowedFd<'_>, name: &CStr) -> Option<Attributes> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
    let found = rustix::fs::statx(parent, name, flags, StatxFlags::BASIC_STATS).ok()?;
    let is_mount = StatxAttributes::MOUNT_ROOT;
    let is_plain =
        found.stx_attributes_mask.contains(is_mount) && !found.stx_attributes.contains(is_mount);
    is_plain.then_some(Attributes {
        device: (found.stx_dev_major, found.stx_dev_minor),
        inode: found.stx_ino,
        mode: found.stx_mode,
        modified: (found.stx_mtime.tv_sec, found.stx_mtime.tv_nsec),
        changed: (found.stx_ctime.tv_sec, found.stx_ctime.tv_nsec),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::fd::AsFd;

    use rustix::fs::{CWD, Mode, OFlags};

    use super::*;

    #[test]
    fn a_mark_holds_until_something_changes_in_the_directory() {
        let base = tempfile::tempdir().expect("a directory");
        let parent = rustix::fs::openat(CWD, base.path(), OFlags::RDONLY, Mode::empty());
        let parent = parent.expect("open");
        let dir = base.path().join("dir");
        fs::create_dir(&dir).expect("a directory");
        let mut mark = CleanMark::default();
        assert!(!mark.holds(parent.as_fd(), c"dir"), "never marked");
        let changes: [&dyn Fn(); 4] = [
            &|| fs::write(dir.join("file"), "").expect("a file"),
            &|| fs::remove_file(dir.join("file")).expect("removed"),
            &|| {
                fs::write(dir.join("file"), "").expect("a file");
                fs::remove_file(dir.join("file")).expect("removed");
            },
            &|| {
                fs::rename(&dir, base.path().join("moved")).expect("moved");
                fs::create_dir(&dir).expect("a directory");
            },
        ];
        for (at, change) in changes.iter().enumerate() {
            mark.set(parent.as_fd(), c"dir");
            assert!(mark.holds(parent.as_fd(), c"dir"), "{at}");
            change();
            assert!(!mark.holds(parent.as_fd(), c"dir"), "{at}");
        }
        mark.set(parent.as_fd(), c"");
        assert!(mark.holds(parent.as_fd(), c""), "the directory itself");
        fs::write(base.path().join("beside"), "").expect("a file");
        assert!(!mark.holds(parent.as_fd(), c""));
    }
}
