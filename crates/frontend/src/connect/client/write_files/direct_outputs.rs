//! Moves outputs that a local worker left in the command's own directory to their destinations.
//!
//! A file is renamed only if the result is the same as creating the file at its destination.
//! Otherwise it is copied, so that it inherits the directory's group and access control list.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use muster_store::content::BUFFER_BYTES;
use rustix::fs::{CWD, Mode, renameat};
use rustix::io::Errno;

use super::{DownloadDir, ResultFile, TempFile, WrittenContents, path_of, random_name};

impl DownloadDir {
    /// Moves or copies `source` to a temporary name in the destination directory of `file`. Returns
    /// `None` if `source` is missing or damaged. A moved file that is never published is moved
    /// back.
    pub(crate) fn take_direct(
        &self,
        file: &ResultFile,
        source: &Path,
    ) -> io::Result<Option<TempFile>> {
        let Ok(opened) = File::open(source) else {
            return Ok(None);
        };
        let found = opened.metadata()?;
        if found.len() != file.bytes() {
            return Ok(None);
        }
        let (dir, name) = self.locate(&file.target.name)?;
        let temp_name = random_name();
        if !has_new_file_attributes(&opened, found.gid(), &dir)?
            || renameat(CWD, source, &dir, &temp_name).is_err()
        {
            return self.copy_direct(file, opened, source);
        }
        let moved = TempFile {
            dir: dir.into(),
            durability: self.durability,
            file: opened,
            temp_name,
            is_renamed: false.into(),
            is_flushed: false,
            is_kept: false,
            name,
            contents: WrittenContents::Moved(file.digest()),
            origin: Some(source.to_owned()),
            bytes: file.bytes(),
            task: file.task,
            attributes: file.attributes,
            places: Arc::clone(&self.places),
            path: self.path.join(path_of(&file.target.name)),
        };
        let usual = if file.target.executable { 0o777 } else { 0o666 } & !*UMASK;
        if found.mode() & 0o7777 != usual {
            rustix::fs::fchmod(&moved.file, Mode::from_raw_mode(usual))?;
        }
        moved.complete().map(Some)
    }

    fn copy_direct(
        &self,
        file: &ResultFile,
        mut opened: File,
        source: &Path,
    ) -> io::Result<Option<TempFile>> {
        let mut copy = self.create_file(file)?;
        let mut chunk = Vec::with_capacity(BUFFER_BYTES);
        while (&mut opened)
            .take(BUFFER_BYTES as u64)
            .read_to_end(&mut chunk)?
            > 0
        {
            copy.write(&chunk)?;
            chunk.clear();
        }
        copy.origin = Some(source.to_owned());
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

/// Whether a file of the group `gid` has the group and the extended attributes of one that is
/// created in `dir`.
fn has_new_file_attributes(file: &File, gid: u32, dir: &OwnedFd) -> io::Result<bool> {
    let found = rustix::fs::fstat(dir)?;
    let inherits_group = Mode::from_raw_mode(found.st_mode).contains(Mode::SGID);
    let new_gid = if inherits_group {
        found.st_gid
    } else {
        rustix::process::getegid().as_raw()
    };
    let is_absent = |error| matches!(error, Errno::NODATA | Errno::OPNOTSUPP);
    let default_acl = rustix::fs::fgetxattr(dir, "system.posix_acl_default", &mut [0_u8; 0]);
    let mut names = [0_u8; 64];
    // SELinux labels each file.
    let is_plain = rustix::fs::flistxattr(file, &mut names).map_or_else(is_absent, |length| {
        matches!(&names[..length], b"" | b"security.selinux\0")
    });
    Ok(gid == new_gid && default_acl.is_err_and(is_absent) && is_plain)
}

static UMASK: LazyLock<u32> = LazyLock::new(|| crate::describe::in_place::umask().into());
