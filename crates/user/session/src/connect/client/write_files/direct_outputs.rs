//! Moves direct outputs to their destinations.
//!
//! A file that is created in a directory can inherit the directory's group and access control list,
//! but a renamed file does not. Where that would make a difference, the output is copied instead of
//! renamed.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use muster_store::content::BUFFER_BYTES;
use rustix::fs::{CWD, Mode, renameat};
use rustix::io::Errno;

use super::{DownloadDir, TempFile, UMASK, WrittenContents, path_of};
use crate::places::{ResultFile, temporary_files};

impl DownloadDir {
    /// Moves or copies `origin` to a temporary name in the destination directory of `file`. Returns
    /// `None` if `origin` is missing or damaged. A moved file that is never published is moved
    /// back.
    pub(crate) fn take_direct(
        &self,
        file: &ResultFile,
        origin: &Path,
    ) -> io::Result<Option<TempFile>> {
        let Ok(origin_file) = File::open(origin) else {
            return Ok(None);
        };
        let metadata = origin_file.metadata()?;
        if metadata.len() != file.bytes() {
            return Ok(None);
        }
        let (dir, name) = self.locate(&file.target.name)?;
        let temp_name = temporary_files::new_name(file.task);
        if !has_new_file_attributes(&origin_file, metadata.gid(), &dir)?
            || renameat(CWD, origin, &dir, &temp_name).is_err()
        {
            return self.copy_direct(file, origin_file, origin);
        }
        let temp_file = TempFile {
            dir: dir.into(),
            durability: self.durability,
            file: origin_file,
            temp_name,
            is_renamed: false.into(),
            is_flushed: false,
            keep_on_drop: false,
            name,
            contents: WrittenContents::Moved(file.digest()),
            origin: Some(origin.to_owned()),
            bytes: file.bytes(),
            task: file.task,
            attributes: file.attributes,
            chosen_mode: file.chosen_mode(),
            places: Arc::clone(&self.places),
            path: self.path.join(path_of(&file.target.name)),
        };
        let default_mode = file.creation_mode() & !u32::from(*UMASK);
        if metadata.mode() & 0o7777 != default_mode {
            rustix::fs::fchmod(&temp_file.file, Mode::from_raw_mode(default_mode))?;
        }
        temp_file.complete().map(Some)
    }

    fn copy_direct(
        &self,
        file: &ResultFile,
        mut origin_file: File,
        origin: &Path,
    ) -> io::Result<Option<TempFile>> {
        let mut copy = self.create_file(file)?;
        let mut chunk = Vec::with_capacity(BUFFER_BYTES);
        while (&mut origin_file).take(BUFFER_BYTES as u64).read_to_end(&mut chunk)? > 0 {
            copy.write(&chunk)?;
            chunk.clear();
        }
        copy.origin = Some(origin.to_owned());
        (copy.matches(file.digest()).then(|| copy.complete())).transpose()
    }
}

impl TempFile {
    /// Removes the original of a copied direct output, after the copy has been published.
    pub(crate) fn remove_origin(&self) {
        if let (Some(origin), WrittenContents::Hashed(_)) = (&self.origin, &self.contents) {
            // If this fails, the file is removed later with the command's directory.
            fs::remove_file(origin).ok();
        }
    }
}

/// Returns whether `file`, whose group is `gid`, has the same group and extended attributes as a
/// file newly created in `dir`.
fn has_new_file_attributes(file: &File, gid: u32, dir: &OwnedFd) -> io::Result<bool> {
    let dir_stat = rustix::fs::fstat(dir)?;
    let inherits_group = Mode::from_raw_mode(dir_stat.st_mode).contains(Mode::SGID);
    let new_gid =
        if inherits_group { dir_stat.st_gid } else { rustix::process::getegid().as_raw() };
    let is_absent = |error| matches!(error, Errno::NODATA | Errno::OPNOTSUPP);
    let default_acl = rustix::fs::fgetxattr(dir, "system.posix_acl_default", &mut [0_u8; 0]);
    let mut names = [0_u8; 64];
    // Ignore the SELinux label, which every file has.
    let has_no_xattrs = rustix::fs::flistxattr(file, &mut names)
        .map_or_else(is_absent, |length| matches!(&names[..length], b"" | b"security.selinux\0"));
    Ok(gid == new_gid && default_acl.is_err_and(is_absent) && has_no_xattrs)
}
