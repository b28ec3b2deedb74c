//! Preserves the group and access control list of a file that a result overwrites, as a shell's `>`
//! does.

use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use rustix::fs::{FileType, Stat, XattrFlags, fremovexattr, fsetxattr, lgetxattr};

use super::TempFile;

impl TempFile {
    /// Copies the group and ACL of the file that is being replaced. Returns a mode that grants no
    /// more access than that file did.
    pub(super) fn preserve_access(&self, existing: &Stat) -> u32 {
        let mode = existing.st_mode & 0o777;
        if FileType::from_raw_mode(existing.st_mode) != FileType::RegularFile {
            return mode;
        }
        let has_same_group =
            self.file.metadata().is_ok_and(|metadata| metadata.gid() == existing.st_gid)
                || fchown(&self.file, None, Some(existing.st_gid)).is_ok();
        if has_same_group && self.copy_acl() {
            mode
        } else {
            // The group or ACL could not be preserved, so give the group only the permissions that
            // other users have too. For example, 0o664 becomes 0o644.
            mode & !0o070 | mode & (mode << 3) & 0o070
        }
    }

    /// Copies the access control list. Returns whether both files now have the same list.
    fn copy_acl(&self) -> bool {
        let dir = format!("/proc/self/fd/{}", self.dir.as_raw_fd());
        let mut acl = [0_u8; ACL_BYTES_MAX];
        match lgetxattr(Path::new(&dir).join(&self.name), ACL_XATTR_NAME, &mut acl) {
            Ok(length) => {
                fsetxattr(&self.file, ACL_XATTR_NAME, &acl[..length], XattrFlags::empty()).is_ok()
            }
            Err(rustix::io::Errno::RANGE) => false,
            Err(_) => {
                // The old file has no ACL, so remove any that the new file inherited from its
                // directory.
                fremovexattr(&self.file, ACL_XATTR_NAME).ok();
                true
            }
        }
    }
}

const ACL_XATTR_NAME: &str = "system.posix_acl_access";
/// Size of the ACL buffer, enough for 500 entries.
const ACL_BYTES_MAX: usize = 4_096;
