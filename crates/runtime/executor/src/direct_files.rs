//! Passes files directly between a `muster` command and its workers on the same host, bypassing the
//! content store. The files are moved through a shared directory, `direct_dir`, in which they are
//! named by number. See [`DirectInput`].

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use muster_host::random_number;
use muster_proto::task::{DirectInput, direct_output_path};
use muster_proto::{Digest, os_text};
use muster_store::content::hash_open_file;
use muster_store::direct_copy::copy_input;
use rustix::fs::{CWD, Mode, OFlags, RenameFlags, Stat};

use super::message::ExitReason;
use super::place_inputs::{path_of, staging_failure};

/// An output that was moved to the shared directory.
pub(super) struct DirectOutput {
    pub digest: Digest,
    pub number: u64,
}

/// Places an input in the current directory. Moves the copy that the command prepared in
/// `direct_dir` if it still exists, and otherwise copies the user's original file.
pub(super) fn place_input(direct_dir: &Path, input: &DirectInput) -> Result<(), ExitReason> {
    let copy = DirectInput::path(direct_dir, input.number);
    let name = path_of(&input.name);
    let move_result = fs::rename(&copy, &name).or_else(|_| {
        // The sandbox may be on another file system.
        let metadata = copy.metadata()?;
        // `copy_input` checks its source's ctime, so give it the ctime of the prepared copy.
        let changed_ns = muster_store::direct_copy::changed_ns(&metadata);
        let prepared_input = DirectInput { changed_ns, ..input.clone() };
        copy_input(&copy, &prepared_input, &name).and_then(|()| fs::remove_file(&copy))
    });
    let source = os_text::decode(&input.source);
    let source = Path::new(OsStr::from_bytes(&source));
    match move_result.or_else(|_| copy_input(source, input, &name)) {
        Ok(()) => Ok(()),
        Err(error)
            if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::NotFound) =>
        {
            Err(ExitReason::InputMissing(input.name.clone()))
        }
        Err(error) => Err(staging_failure(&input.name, &error)),
    }
}

/// Moves the regular file `name` from `dir` to `direct_dir`. Returns `None` if the file must go
/// through the store, because it has other hard links or cannot be moved.
pub(super) fn move_output(
    direct_dir: &Path,
    dir: BorrowedFd<'_>,
    name: &[u8],
    stat: &Stat,
) -> Option<DirectOutput> {
    if stat.st_nlink != 1 {
        return None;
    }
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::openat(dir, name, flags, Mode::empty()).ok()?);
    let (digest, bytes) = hash_open_file(file).ok()?;
    if bytes != stat.st_size as u64 {
        return None;
    }
    // Pick a random number, because several workers share the directory without coordinating.
    let number = random_number().max(1);
    let target = direct_output_path(direct_dir, number);
    rustix::fs::renameat_with(dir, name, CWD, target, RenameFlags::NOREPLACE).ok()?;
    Some(DirectOutput { digest, number })
}
