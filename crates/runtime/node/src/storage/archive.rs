//! Packs a directory in a site's storage into a tar archive, for use as a task input. The archive
//! is reproducible: the same files give the same bytes at every site.

use std::fs::{self, File};
use std::io::{self, Seek as _};
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path};
use std::sync::atomic::AtomicBool;

use muster_proto::task::FileRef;
use muster_proto::wire::{DataUnavailable, StorageKind};
use muster_store::ContentStore;

use super::{Backend, check_abort, store_file};

/// Archives the files below `dir` into the content store. Fails if the archive does not match
/// `expected`.
pub(super) fn import(
    backend: &dyn Backend,
    dir: &Path,
    store: &ContentStore,
    expected: Option<FileRef>,
    abort: &AtomicBool,
) -> Result<FileRef, DataUnavailable> {
    let import = || {
        let file = pack(backend, dir, store, abort)?;
        let (digest, bytes) = store_file(&file, file.metadata()?.len(), store, expected)?;
        Ok(FileRef { digest, bytes })
    };
    import().map_err(|error: io::Error| {
        if muster_store::is_full(&error) {
            return DataUnavailable::NoRoom;
        }
        if error.kind() == io::ErrorKind::NotFound {
            return DataUnavailable::NoFile;
        }
        tracing::warn!(?dir, %error, "cannot offer a directory");
        if matches!(backend.kind(), StorageKind::Bucket(_)) {
            DataUnavailable::Storage
        } else {
            DataUnavailable::NoFile
        }
    })
}

/// Removes partial downloads left by a foreman that was killed.
pub(super) fn remove_leftovers(store: &ContentStore) {
    // Ignore errors, because the directory usually does not exist.
    fs::remove_dir_all(store.root().join(DOWNLOADS)).ok();
}

/// Writes the archive to a temporary file. Fails if a file's size differs from the listing.
fn pack(
    backend: &dyn Backend,
    dir: &Path,
    store: &ContentStore,
    abort: &AtomicBool,
) -> io::Result<File> {
    let files = backend.list(dir, abort)?;
    if files.is_empty() {
        return Err(io::ErrorKind::NotFound.into());
    }
    let disk = rustix::fs::statvfs(store.root())?;
    let bytes = files.values().map(|file| file.bytes).fold(0, u64::saturating_add);
    // Fail early if the files cannot fit, unless the file system reports no size.
    if disk.f_blocks > 0 && bytes > disk.f_bavail.saturating_mul(disk.f_frsize) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    fs::create_dir_all(store.root().join(DOWNLOADS))?;
    let download_dir = tempfile::tempdir_in(store.root().join(DOWNLOADS))?;
    // Some backends download the whole directory in bulk, which is faster. The others do nothing.
    backend.download(dir, download_dir.path(), abort)?;
    let file = tempfile::tempfile_in(store.root())?;
    let mut archive = tar::Builder::new(file);
    for (name, listed) in files {
        check_abort(abort)?;
        let copy = download_dir.path().join(&name);
        // The bulk download renames objects whose names have unusual characters. Such an object has
        // no copy under the expected name, so it is read from the backend below.
        let has_copy =
            name.components().all(|part| matches!(part, Component::Normal(_))) && copy.is_file();
        let is_executable = match listed.is_executable {
            Some(is_executable) => is_executable,
            None if has_copy => copy.metadata()?.permissions().mode() & 0o100 != 0,
            None => backend.is_executable(&dir.join(&name), abort)?,
        };
        let mut header = tar::Header::new_gnu();
        header.set_mode(if is_executable { 0o755 } else { 0o644 });
        header.set_mtime(MODIFIED_S);
        let mut entry = archive.append_writer(&mut header, &name)?;
        if has_copy {
            // Make the copy readable, because it inherits the object's mode, which may forbid
            // reading.
            fs::set_permissions(&copy, fs::Permissions::from_mode(0o600)).ok();
            io::copy(&mut File::open(&copy)?, &mut entry)?;
            fs::remove_file(copy)?;
        } else {
            backend.read(&dir.join(&name), &mut entry, abort)?;
        }
        entry.finish()?;
        if header.size()? != listed.bytes {
            return Err(io::Error::other(format!(
                "{name:?} was changed or deleted while its directory was read"
            )));
        }
    }
    let mut file = archive.into_inner()?;
    file.rewind()?;
    Ok(file)
}

/// The store's subdirectory for downloaded files that are not packed yet.
const DOWNLOADS: &str = "downloads";
/// The fixed modification time of all entries, 2000-01-01. It is not 0, because the unpacked files
/// could then not be put in a zip archive, which rejects times before 1980.
const MODIFIED_S: u64 = 946_684_800;
