//! Preserves the group and access control list of a file that a result overwrites, as a shell's `>`
//! does.

use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use rustix::fs::{FileType, Stat, XattrFlags, fremovexattr, fsetxattr, lgetxattr};

use super::TempFile;

impl TempFile {
    /// Copies the group and access control list of the existing file `there`. Returns a mode that
    /// grants no additional access.
    pub(super) fn keep_access(&self, there: &Stat) -> u32 {
        let mode = there.st_mode & 0o777;
        if FileType::from_raw_mode(there.st_mode) != FileType::RegularFile {
            return mode;
        }
        let has_group = self
            .file
            .metadata()
            .is_ok_and(|metadata| metadata.gid() == there.st_gid)
            || fchown(&self.file, None, Some(there.st_gid)).is_ok();
        if has_group && self.copy_acl() {
            mode
        } else {
            // The group gets no more than all others.
            mode & !0o070 | mode & (mode << 3) & 0o070
        }
    }

    /// Copies the access control list. Returns whether both files now have the same list.
    fn copy_acl(&self) -> bool {
        let dir = format!("/proc/self/fd/{}", self.dir.as_raw_fd());
        let mut list = [0_u8; LIST_BYTES_MAX];
        match lgetxattr(Path::new(&dir).join(&self.name), LIST_NAME, &mut list) {
            Ok(length) => {
                fsetxattr(&self.file, LIST_NAME, &list[..length], XattrFlags::empty()).is_ok()
            }
            Err(rustix::io::Errno::RANGE) => false,
            Err(_) => {
                // The new file may have inherited a list from its directory.
                fremovexattr(&self.file, LIST_NAME).ok();
                true
            }
        }
    }
}

const LIST_NAME: &str = "system.posix_acl_access";
/// Enough for 500 entries.
const LIST_BYTES_MAX: usize = 4_096;
