//! Remembers that a directory needs no cleanup, so that it does not have to be listed again until
//! it changes.

use std::ffi::CStr;
use std::os::fd::BorrowedFd;

use muster_host::clock::wall_ms;
use rustix::fs::{AtFlags, StatxAttributes, StatxFlags, Timespec, Timestamps};

/// Detects whether a directory has changed since it was last found clean.
///
/// Marking sets the directory's mtime to a past time, so any later change gives a different mtime
/// even if the file system's clock is coarse. A task cannot hide a change by resetting the mtime,
/// because doing so changes the ctime.
#[derive(Debug, Default)]
pub(super) struct CleanMark(Option<Attributes>);

#[derive(Debug, PartialEq, Eq)]
struct Attributes {
    /// The major and minor device numbers.
    device: (u32, u32),
    inode: u64,
    mode: u16,
    /// The mtime, as seconds and nanoseconds.
    modified: (i64, u32),
    /// The ctime, as seconds and nanoseconds.
    changed: (i64, u32),
}

impl CleanMark {
    /// Marks the directory `name` in `parent` as clean. An empty name means `parent` itself.
    pub fn set(&mut self, parent: BorrowedFd<'_>, name: &CStr) {
        let backdated_time =
            Timespec { tv_sec: (wall_ms() / 1_000) as i64 - BACKDATE_S, tv_nsec: 0 };
        let times = Timestamps { last_access: backdated_time, last_modification: backdated_time };
        let flags = AtFlags::EMPTY_PATH | AtFlags::SYMLINK_NOFOLLOW;
        let result = rustix::fs::utimensat(parent, name, &times, flags);
        self.0 = result.ok().and_then(|()| read_attributes(parent, name));
    }

    /// Returns whether `name` in `parent` is still the directory that was marked, is unchanged, and
    /// has nothing mounted on it.
    pub fn is_valid(&self, parent: BorrowedFd<'_>, name: &CStr) -> bool {
        self.0.is_some() && self.0 == read_attributes(parent, name)
    }
}

/// How far the mtime is backdated, in seconds. This exceeds any file system's granularity.
const BACKDATE_S: i64 = 60;

/// Returns `None` for a mount point, or if the kernel cannot identify mount points (before Linux
/// 5.8).
fn read_attributes(parent: BorrowedFd<'_>, name: &CStr) -> Option<Attributes> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
    let stat = rustix::fs::statx(parent, name, flags, StatxFlags::BASIC_STATS).ok()?;
    let mount_flag = StatxAttributes::MOUNT_ROOT;
    let is_not_mount_point =
        stat.stx_attributes_mask.contains(mount_flag) && !stat.stx_attributes.contains(mount_flag);
    is_not_mount_point.then_some(Attributes {
        device: (stat.stx_dev_major, stat.stx_dev_minor),
        inode: stat.stx_ino,
        mode: stat.stx_mode,
        modified: (stat.stx_mtime.tv_sec, stat.stx_mtime.tv_nsec),
        changed: (stat.stx_ctime.tv_sec, stat.stx_ctime.tv_nsec),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::fd::AsFd;

    use rustix::fs::{CWD, Mode, OFlags};

    use super::*;

    #[test]
    fn directory_change_invalidates_mark() {
        let base = tempfile::tempdir().expect("the directory is created");
        let parent = rustix::fs::openat(CWD, base.path(), OFlags::RDONLY, Mode::empty());
        let parent = parent.expect("the parent directory opens");
        let dir = base.path().join("dir");
        fs::create_dir(&dir).expect("the directory is created");
        let mut mark = CleanMark::default();
        assert!(!mark.is_valid(parent.as_fd(), c"dir"), "a mark that was never set is invalid");
        let changes: [&dyn Fn(); 4] = [
            &|| fs::write(dir.join("file"), "").expect("the file is written"),
            &|| fs::remove_file(dir.join("file")).expect("the file is removed"),
            &|| {
                fs::write(dir.join("file"), "").expect("the file is written");
                fs::remove_file(dir.join("file")).expect("the file is removed");
            },
            &|| {
                fs::rename(&dir, base.path().join("moved")).expect("moved");
                fs::create_dir(&dir).expect("the directory is created");
            },
        ];
        for (index, change) in changes.iter().enumerate() {
            mark.set(parent.as_fd(), c"dir");
            assert!(mark.is_valid(parent.as_fd(), c"dir"), "{index}");
            change();
            assert!(!mark.is_valid(parent.as_fd(), c"dir"), "{index}");
        }
        mark.set(parent.as_fd(), c"");
        assert!(mark.is_valid(parent.as_fd(), c""), "an empty name marks the parent directory");
        fs::write(base.path().join("beside"), "").expect("the file is written");
        assert!(!mark.is_valid(parent.as_fd(), c""));
    }
}
