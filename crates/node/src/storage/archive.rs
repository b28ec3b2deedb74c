//! Packs a directory of a site's storage as an input. The same files give the same archive at each site.

use std::io::{self, Seek as _};
use std::path::Path;
use std::sync::atomic::AtomicBool;

use muster_proto::task::FileRef;
use muster_proto::wire::DataUnavailable;
use muster_store::ContentStore;

use super::{Backend, check_abort, store_file};

/// Puts an archive of the files below `dir` into the store, unless it differs from the `expected` one.
pub(super) fn import(
    backend: &dyn Backend,
    dir: &Path,
    store: &ContentStore,
    expected: Option<FileRef>,
    abort: &AtomicBool,
) -> Result<FileRef, DataUnavailable> {
    let pack = || {
        let files = backend.list(dir, abort)?;
        if files.is_empty() {
            return Err(io::Error::from(io::ErrorKind::NotFound));
        }
        let mut archive = tar::Builder::new(tempfile::tempfile_in(store.root())?);
        for (name, is_executable) in files {
            check_abort(abort)?;
            let mut header = tar::Header::new_gnu();
            header.set_mode(if is_executable { 0o755 } else { 0o644 });
            header.set_mtime(MODIFIED_S);
            let mut entry = archive.append_writer(&mut header, &name)?;
            backend.read(&dir.join(&name), &mut entry, abort)?;
            entry.finish()?;
        }
        let mut file = archive.into_inner()?;
        file.rewind()?;
        let (digest, bytes) = store_file(&file, file.metadata()?.len(), store, expected)?;
        Ok(FileRef { digest, bytes })
    };
    pack().map_err(|error| {
        if muster_store::is_full(&error) {
            return DataUnavailable::NoRoom;
        }
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(?dir, %error, "cannot offer a directory");
        }
        DataUnavailable::NoFile
    })
}

/// The time of all files: the year 2000. Zip refuses times before 1980.
const MODIFIED_S: u64 = 946_684_800;
