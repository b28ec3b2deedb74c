//! Lets a later command continue the download of a large file (X3).
//!
//! The file's temporary name depends on its name and contents. A lock keeps two commands apart, and
//! the digest of the whole file also covers the bytes that were found.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;

use rustix::fs::{AtFlags, FlockOperation, Mode, OFlags, flock, openat, statat, unlinkat};

use super::{DownloadDir, ResultFile, TempFile, WrittenContents};

impl DownloadDir {
    /// Creates a temporary file like [`DownloadDir::create_file`], or takes over the file of an
    /// interrupted download. Without locks, no later command can continue it.
    pub(crate) fn resume_file(&self, file: &ResultFile) -> io::Result<TempFile> {
        let mut temp = self.create_file(file)?;
        let name = format!(
            ".muster-{}.part",
            &blake3::keyed_hash(&file.digest().0, temp.name.as_encoded_bytes()).to_hex()[..16]
        );
        if try_lock(&temp.file)
            && let Some(earlier) = open_unused(&temp.dir, &name, file, temp.file.metadata()?.uid())
        {
            let mut hasher = Box::<blake3::Hasher>::default();
            temp.bytes = hasher.update_reader(&earlier)?.count();
            (temp.file, temp.contents) = (earlier, WrittenContents::Hashed(hasher));
        } else {
            return Ok(temp);
        }
        unlinkat(
            &temp.dir,
            std::mem::replace(&mut temp.temp_name, name),
            AtFlags::empty(),
        )?;
        temp.is_kept = true;
        Ok(temp)
    }
}

/// Creates or opens, and locks, this user's temporary file, unless another command is writing it.
fn open_unused(dir: &File, name: &str, wanted: &ResultFile, owner: u32) -> Option<File> {
    let mode = Mode::from_raw_mode(if wanted.target.executable {
        0o777
    } else {
        0o666
    });
    let flags =
        OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = Some(File::from(openat(dir, name, flags, mode).ok()?)).filter(try_lock)?;
    let found = file.metadata().ok()?;
    // The previous writer may have published the file just before releasing the lock.
    let has_name = statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).ok()?.st_ino == found.ino();
    let is_own = found.is_file() && found.nlink() == 1 && found.uid() == owner;
    (has_name && is_own && found.len() <= wanted.bytes()).then_some(file)
}

fn try_lock(file: &File) -> bool {
    flock(file, FlockOperation::NonBlockingLockExclusive).is_ok()
}
