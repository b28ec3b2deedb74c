//! Reads and writes key files. They live in a private directory, are written atomically, and are
//! readable only by their owner.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use super::IdentityError;
use crate::endpoint::tls;

/// What to do if the file already exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteMode {
    /// Keep the existing file and discard the new text.
    KeepExisting,
    Replace,
}

/// Calls [`muster_store::create_private`], and converts its error.
pub(super) fn ensure_private_dir(dir: &Path) -> Result<(), IdentityError> {
    muster_store::create_private(dir).map_err(disk_error(dir))
}

/// Reads a private file, or returns `None` if it does not exist. A symbolic link is refused.
pub(super) fn read(path: &Path) -> Result<Option<String>, IdentityError> {
    let file = match OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
        .open(path)
    {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(disk_error(path)(error)),
    };
    let metadata = file.metadata().map_err(disk_error(path))?;
    check_private(path, &metadata)?;
    let mut text = String::new();
    file.take(FILE_BYTES_MAX).read_to_string(&mut text).map_err(disk_error(path))?;
    Ok(Some(text))
}

/// Writes a private file atomically and durably.
pub(super) fn write_atomically(
    path: &Path,
    text: &str,
    mode: WriteMode,
) -> Result<(), IdentityError> {
    let mut bytes = [0; 8];
    fill_random(&mut bytes)?;
    let temp = path.with_extension(format!("{:016x}.tmp", u64::from_be_bytes(bytes)));
    let published = write(&temp, text).and_then(|()| match mode {
        WriteMode::KeepExisting => {
            fs::hard_link(&temp, path).or_else(ignore_existing).or_else(|_| {
                // Fall back to `RENAME_NOREPLACE` on a file system without hard links. File
                // systems without that flag, such as NFS, do support hard links.
                let cwd = rustix::fs::CWD;
                let flags = rustix::fs::RenameFlags::NOREPLACE;
                rustix::fs::renameat_with(cwd, &temp, cwd, path, flags)
                    .map_err(io::Error::from)
                    .or_else(ignore_existing)
            })
        }
        WriteMode::Replace => fs::rename(&temp, path),
    });
    match fs::remove_file(&temp) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(disk_error(&temp)(error)),
    }
    published.map_err(disk_error(path))?;
    let dir = path.parent().unwrap_or(Path::new("."));
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(disk_error(dir))
}

/// Takes an exclusive lock on the certificate authority's directory, to serialise changes to its
/// members and revocations. Dropping the returned file releases the lock. Has no effect on a file
/// system without locks.
pub(super) fn lock(dir: &Path) -> Result<File, IdentityError> {
    let path = dir.join("lock");
    let file = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(&path)
        .map_err(disk_error(&path))?;
    rustix::fs::flock(&file, rustix::fs::FlockOperation::LockExclusive).ok();
    Ok(file)
}

/// Fills `bytes` from the system's random number generator.
pub(super) fn fill_random(bytes: &mut [u8]) -> Result<(), IdentityError> {
    tls::provider().secure_random.fill(bytes).map_err(|_| IdentityError::NoRandom)
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

fn ignore_existing(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::AlreadyExists { Ok(()) } else { Err(error) }
}

fn check_private(path: &Path, metadata: &Metadata) -> Result<(), IdentityError> {
    if metadata.uid() != rustix::process::geteuid().as_raw() {
        return Err(IdentityError::NotYours { path: path.to_owned() });
    }
    let mode = metadata.mode() & 0o7777;
    if mode & 0o077 != 0 {
        return Err(IdentityError::Exposed { path: path.to_owned(), mode });
    }
    Ok(())
}

fn disk_error(path: &Path) -> impl FnOnce(io::Error) -> IdentityError {
    move |source| IdentityError::Disk { path: path.to_owned(), source }
}

/// Maximum number of bytes read from a file, enough for the longest list of revoked keys in
/// hexadecimal.
const FILE_BYTES_MAX: u64 = 4 << 20;
