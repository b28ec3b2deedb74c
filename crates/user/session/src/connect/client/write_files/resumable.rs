//! Lets a later command resume the interrupted download of a large file (guarantee X3).
//!
//! The data goes into a partial file, `.muster-HASH.part`. The hash is derived from the final name
//! and the expected digest, so the next command finds the same partial file. A file lock prevents
//! concurrent writers. The final digest check also covers the bytes from the earlier download.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;

use rustix::fs::{AtFlags, FlockOperation, Mode, OFlags, flock, openat, statat, unlinkat};

use super::{DownloadDir, TempFile, WrittenContents};
use crate::places::ResultFile;

impl DownloadDir {
    /// Like [`DownloadDir::create_file`], but continues the partial file of an interrupted download
    /// if there is one. If locking fails, returns an ordinary temporary file, which cannot be
    /// resumed.
    pub(crate) fn resume_file(&self, file: &ResultFile) -> io::Result<TempFile> {
        let mut temp = self.create_file(file)?;
        let partial_name = muster_store::publish::temporary_name(
            &blake3::keyed_hash(&file.digest().0, temp.name.as_encoded_bytes()).to_hex()[..16],
        );
        // Locking the new, empty file shows whether this file system supports locks.
        if try_lock(&temp.file)
            && let Some(partial_file) =
                open_and_lock(&temp.dir, &partial_name, file, temp.file.metadata()?.uid())
        {
            let mut hasher = Box::<blake3::Hasher>::default();
            temp.bytes = hasher.update_reader(&partial_file)?.count();
            (temp.file, temp.contents) = (partial_file, WrittenContents::Hashed(hasher));
        } else {
            return Ok(temp);
        }
        // `temp` now refers to the partial file, so delete the empty file that was created above.
        unlinkat(
            &temp.dir,
            std::mem::replace(&mut temp.temp_name, partial_name),
            AtFlags::empty(),
        )?;
        temp.keep_on_drop = true;
        Ok(temp)
    }
}

/// Opens or creates the partial file, and locks it. Returns `None` if another command holds the
/// lock, or the file is too long or not a regular file of `owner`.
fn open_and_lock(dir: &File, name: &str, result: &ResultFile, owner: u32) -> Option<File> {
    let mode = Mode::from_raw_mode(result.creation_mode());
    let flags =
        OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = Some(File::from(openat(dir, name, flags, mode).ok()?)).filter(try_lock)?;
    let metadata = file.metadata().ok()?;
    // Check that the name still refers to this file, because the previous writer may have renamed
    // it just before releasing the lock.
    let is_same_file = statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).ok()?.st_ino == metadata.ino();
    let is_users_file = metadata.is_file() && metadata.nlink() == 1 && metadata.uid() == owner;
    (is_same_file && is_users_file && metadata.len() <= result.bytes()).then_some(file)
}

fn try_lock(file: &File) -> bool {
    flock(file, FlockOperation::NonBlockingLockExclusive).is_ok()
}
