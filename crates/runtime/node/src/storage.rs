//! Site storage: the directories and object stores from which a foreman reads task inputs and to
//! which it writes outputs. Each is configured under a name and called an *offer*.
//! Reads and writes block, so `SiteStorage::run` moves them to a thread pool.
//!
//! Each file that Muster writes has a *mark*, which records the writer and the version. A directory
//! backend stores the mark as an extended attribute of the file, and an object store as object
//! metadata. Where neither works, the `ledger` module keeps the mark in the foreman's state
//! directory. A file without a valid mark is never overwritten.

mod archive;
mod directory;
mod ledger;
mod rclone;
mod rclone_command;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::{fmt, io};

use directory::Directory;
use ledger::Ledger;
use muster_foreman::WriteRequest;
use muster_host::runtime::ThreadPool;
use muster_host::runtime::stalls::Disk;
use muster_proto::task::{DataPlace, FileRef};
use muster_proto::wire::{
    DataUnavailable, FileVersion, FileWrite, StorageCheck, StorageKind, WriteFailure,
};
use muster_proto::{Digest, RelPath};
use muster_store::ContentStore;
use muster_store::content::FileUse;
use rustix::fs::Mode;
use serde::{Deserialize, Serialize};

pub use rclone::{Remote, check_remotes};

/// A directory or object store that a foreman offers under a name.
#[derive(Clone, Debug)]
pub struct DataOffer {
    pub location: DataLocation,
    /// Whether outputs may be written there.
    pub is_writable: bool,
}

/// The location of offered data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataLocation {
    /// A directory on this host.
    Directory(PathBuf),
    /// An object store.
    Remote(Remote),
}

/// All directories and object stores that a foreman offers.
#[derive(Debug)]
pub(crate) struct SiteStorage {
    offers: BTreeMap<String, OpenOffer>,
    store: Arc<ContentStore>,
    ledger: Ledger,
}

#[derive(Debug)]
struct OpenOffer {
    backend: Box<dyn Backend>,
    is_writable: bool,
    /// Each offer has its own threads, because each may be on a different file system that can
    /// stall independently.
    threads: ThreadPool,
    /// Detects stalls of a directory's file system. `None` for an object store.
    disk: Option<Disk>,
}

/// A storage backend. Paths are relative to its root.
trait Backend: fmt::Debug + Send + Sync {
    fn kind(&self) -> StorageKind;

    /// Copies a file into the content store. Fails if it does not match `expected`.
    fn import(
        &self,
        path: &Path,
        store: &ContentStore,
        expected: Option<FileRef>,
        abort: &AtomicBool,
    ) -> Result<FileRef, DataUnavailable>;

    /// Looks up the existing file at `path`, which a write would replace.
    fn find(&self, path: &Path, abort: &AtomicBool) -> io::Result<Option<ExistingFile>>;

    /// Copies the contents of a file to `out`.
    fn read(&self, path: &Path, out: &mut dyn io::Write, abort: &AtomicBool) -> io::Result<()>;

    /// Lists the files below `dir`, keyed by their paths relative to it.
    fn list(&self, dir: &Path, abort: &AtomicBool) -> io::Result<BTreeMap<PathBuf, ListedFile>>;

    /// Returns whether a file is executable. Only needed if the listing has no modes and the file
    /// was not downloaded.
    fn is_executable(&self, _path: &Path, _abort: &AtomicBool) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Copies a whole directory to the local disk in one operation. The default does nothing; a
    /// backend overrides it if a bulk copy is faster than reading the files one by one.
    fn download(&self, _dir: &Path, _target: &Path, _abort: &AtomicBool) -> io::Result<()> {
        Ok(())
    }

    fn hash(&self, path: &Path, abort: &AtomicBool) -> io::Result<Digest> {
        let mut hasher = blake3::Hasher::new();
        self.read(path, &mut hasher, abort)?;
        Ok(Digest(*hasher.finalize().as_bytes()))
    }

    /// Writes a file atomically: the name appears only once the contents are complete and durable.
    ///
    /// # Errors
    /// Returns `AlreadyExists` if a file other than `new.replaces` exists at `path`.
    fn write(&self, path: &Path, new: &NewFile<'_>, abort: &AtomicBool) -> io::Result<()>;
}

/// A file in the listing of a directory.
struct ListedFile {
    bytes: u64,
    /// `None` if the listing has no modes, in which case the downloaded copy's mode is used.
    is_executable: Option<bool>,
}

/// A file that already exists in site storage.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ExistingFile {
    bytes: u64,
    /// A fingerprint of the file's metadata, which changes whenever the file is written.
    stamp: String,
    mark: Option<Mark>,
}

/// Records who wrote a file. The JSON form is persisted, so it must stay compatible.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Mark {
    project: String,
    person: Option<String>,
    version: FileVersion,
}

/// A mark together with the file's `ExistingFile::stamp` at the time of writing. The mark becomes
/// invalid when the file changes. The JSON form is persisted.
#[derive(Debug, Serialize, Deserialize)]
struct StampedMark {
    stamp: String,
    mark: Mark,
}

impl StampedMark {
    fn encode(stamp: &str, mark: &Mark) -> io::Result<Vec<u8>> {
        Ok(serde_json::to_vec(&StampedMark { stamp: stamp.to_owned(), mark: mark.clone() })?)
    }

    fn decode(bytes: &[u8], stamp: &str) -> Option<Mark> {
        let stamped: StampedMark = serde_json::from_slice(bytes).ok()?;
        (stamped.stamp == stamp).then_some(stamped.mark)
    }
}

struct NewFile<'a> {
    source: &'a Path,
    mode: Mode,
    directory_mode: Mode,
    mark: &'a Mark,
    replaces: Option<&'a ExistingFile>,
}

/// Number of concurrent reads and writes per offer. A bucket gets more threads, because its
/// requests mostly wait for the network.
const DIRECTORY_THREADS: usize = 4;
const BUCKET_THREADS: usize = 8;

impl SiteStorage {
    /// Creates a site's storage. `writer` distinguishes this foreman from other foremen that offer
    /// the same directories.
    pub fn new(
        offers: &BTreeMap<String, DataOffer>,
        store: &Arc<ContentStore>,
        state_dir: &Path,
        writer: &str,
    ) -> SiteStorage {
        archive::remove_leftovers(store);
        let open = |(name, offer): (&String, &DataOffer)| {
            let disk = match &offer.location {
                DataLocation::Directory(root) => Some(Disk::of(root)),
                DataLocation::Remote(_) => None,
            };
            let backend: Box<dyn Backend> = match offer.location.clone() {
                DataLocation::Directory(root) => {
                    Box::new(Directory { root, writer: writer.to_owned() })
                }
                DataLocation::Remote(remote) => Box::new(remote),
            };
            (
                name.clone(),
                OpenOffer {
                    backend,
                    is_writable: offer.is_writable,
                    threads: ThreadPool::new(
                        "site data",
                        if disk.is_some() { DIRECTORY_THREADS } else { BUCKET_THREADS },
                    ),
                    disk,
                },
            )
        };
        SiteStorage {
            offers: offers.iter().map(open).collect(),
            store: Arc::clone(store),
            ledger: Ledger::new(state_dir),
        }
    }

    /// Returns whether the first component of `path` names one of the site's offers.
    pub fn offers(&self, path: &RelPath) -> bool {
        self.locate(path).is_some()
    }

    /// Runs a read or write of `path` on the threads of its offer. Returns `None` if `work` panics.
    pub async fn run<T: Send + 'static>(
        &self,
        path: &RelPath,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        // Run `work` inline for an unknown offer, because it then fails without any IO.
        let Some((offer, _)) = self.locate(path) else {
            return Some(work());
        };
        let disk = offer.disk.clone();
        let probe_and_work = move || {
            disk.iter().for_each(Disk::probe);
            work()
        };
        offer.threads.run(probe_and_work).await.ok()
    }

    /// Copies a file into the content store. If the last component of `path` is the wildcard
    /// `ALL_BELOW`, stores an archive of the whole directory instead. Fails if the result does not
    /// match `expected`.
    pub fn import(
        &self,
        path: &RelPath,
        expected: Option<FileRef>,
        abort: &AtomicBool,
    ) -> Result<FileRef, DataUnavailable> {
        let (offer, relative_path) = self.locate(path).ok_or(DataUnavailable::NotOffered)?;
        let relative_path = relative_path.ok_or(DataUnavailable::NoFile)?;
        match relative_path.parent().filter(|_| relative_path.ends_with(DataPlace::ALL_BELOW)) {
            Some(dir) => archive::import(&*offer.backend, dir, &self.store, expected, abort),
            None => offer.backend.import(&relative_path, &self.store, expected, abort),
        }
    }

    /// Handles a request for a writable offer, and returns the offer's kind of storage. The action
    /// depends on which field of `request.frame` is set:
    ///
    /// - `write`: writes an output. If the write names a bucket, the offer must be that bucket.
    /// - `check`: checks the file at the path.
    /// - Neither: only confirms that the offer is writable.
    ///
    /// The caller must serialise requests for the same path.
    pub fn write(
        &self,
        request: &WriteRequest,
        abort: &AtomicBool,
    ) -> Result<StorageKind, WriteFailure> {
        let located = self.locate(&request.frame.place.path).filter(|(offer, _)| offer.is_writable);
        let (offer, relative_path) = located.ok_or(WriteFailure::NotWritable)?;
        let kind = offer.backend.kind();
        match &request.frame.write {
            None => request.frame.check.map_or(Ok(kind), |check| {
                let relative_path = relative_path.ok_or(WriteFailure::BadPath)?;
                self.check(&*offer.backend, &relative_path, &request.frame.place.path, check, abort)
                    .map(|()| kind)
            }),
            Some(write)
                if write.bucket.is_some_and(|bucket| kind != StorageKind::Bucket(bucket)) =>
            {
                Err(WriteFailure::NotWritable)
            }
            Some(write) => self
                .write_file(
                    &*offer.backend,
                    &relative_path.ok_or(WriteFailure::BadPath)?,
                    request,
                    write,
                    abort,
                )
                .map(|()| kind),
        }
    }

    /// Checks that the path can be looked up and, for `HasOutput`, that it holds the given file.
    fn check(
        &self,
        backend: &dyn Backend,
        relative_path: &Path,
        path: &RelPath,
        check: StorageCheck,
        abort: &AtomicBool,
    ) -> Result<(), WriteFailure> {
        let to_failure = |error| to_write_failure(path, &error);
        let existing = backend.find(relative_path, abort).map_err(to_failure)?;
        let StorageCheck::HasOutput(file) = check else {
            return Ok(());
        };
        let existing = existing.ok_or(WriteFailure::NoContents)?;
        match self.find_mark(path, &existing) {
            Some(mark) if mark.version.file == file => Ok(()),
            Some(_) => Err(WriteFailure::NoContents),
            None if existing.bytes == file.bytes
                && backend.hash(relative_path, abort).map_err(to_failure)? == file.digest =>
            {
                Ok(())
            }
            None => Err(WriteFailure::ForeignFile),
        }
    }

    fn find_mark(&self, path: &RelPath, existing: &ExistingFile) -> Option<Mark> {
        let mark = existing.mark.clone();
        mark.or_else(|| self.ledger.find(path, &existing.stamp))
    }

    /// Writes an output unless it is already there, and makes sure that its mark is stored.
    fn write_file(
        &self,
        backend: &dyn Backend,
        relative_path: &Path,
        request: &WriteRequest,
        write: &FileWrite,
        abort: &AtomicBool,
    ) -> Result<(), WriteFailure> {
        let path = &request.frame.place.path;
        let file = write.version.file;
        let to_failure = |error| to_write_failure(path, &error);
        let mark = Mark {
            project: request.project.clone(),
            person: request.frame.person.clone(),
            version: write.version,
        };
        let existing = backend.find(relative_path, abort).map_err(to_failure)?;
        if let Some(existing) = &existing {
            let should_overwrite = match self.find_mark(path, existing) {
                Some(old_mark)
                    if (&old_mark.project, &old_mark.person) == (&mark.project, &mark.person) =>
                {
                    // The same project and person wrote the existing file, so the versions decide.
                    write.version.replaces(&old_mark.version)?
                }
                // Never replace someone else's file, but succeed if it has the right contents.
                Some(old_mark) if old_mark.version.file == file => false,
                Some(_) => return Err(WriteFailure::OtherOwner),
                None if existing.bytes == file.bytes
                    && backend.hash(relative_path, abort).map_err(to_failure)? == file.digest =>
                {
                    false
                }
                None => return Err(WriteFailure::ForeignFile),
            };
            if !should_overwrite {
                return Ok(());
            }
        }
        if !write.sender_has_file || self.store.ensure_verified(file.digest, FileUse::Data).is_err()
        {
            // Verifying removes a damaged copy, so that it is fetched again.
            self.store.verify(file.digest).ok();
            return Err(WriteFailure::NoContents);
        }
        let new = NewFile {
            source: &self.store.separate_path(file.digest).map_err(to_failure)?,
            mode: Mode::from_raw_mode(u32::from(write.mode) & 0o777),
            directory_mode: Mode::from_raw_mode(u32::from(write.directory_mode) & 0o777),
            mark: &mark,
            replaces: existing.as_ref(),
        };
        backend.write(relative_path, &new, abort).map_err(to_failure)?;
        // Look the file up again. If the backend could not store the mark, add it to the ledger.
        // A different size or mark means that someone else wrote the file at the same time.
        match backend
            .find(relative_path, abort)
            .map_err(to_failure)?
            .filter(|written| written.bytes == file.bytes)
        {
            Some(ExistingFile { mark: None, stamp, .. }) => {
                self.ledger.add(path, &stamp, &mark).map_err(to_failure)
            }
            Some(written) if written.mark == Some(mark) => Ok(()),
            Some(_) | None => Err(to_failure(io::ErrorKind::AlreadyExists.into())),
        }
    }

    /// Splits `path` into its offer and a relative path. The relative path is `None` if it is empty
    /// or could escape the offer.
    fn locate(&self, path: &RelPath) -> Option<(&OpenOffer, Option<PathBuf>)> {
        let offer = self.offers.get(path.parts().next()?)?;
        let bytes = path.as_bytes();
        let parts = Vec::from_iter(bytes.split(|byte| *byte == b'/').skip(1));
        let is_inside =
            !parts.is_empty() && parts.iter().all(|part| !matches!(*part, b"" | b"." | b".."));
        Some((offer, is_inside.then(|| parts.into_iter().map(OsStr::from_bytes).collect())))
    }
}

/// Logs an IO error and converts it to a `WriteFailure`.
///
/// `AlreadyExists` means that someone else created the file during our write. It maps to `Storage`,
/// so that the write is retried and the retry checks who owns the file.
fn to_write_failure(path: &RelPath, error: &io::Error) -> WriteFailure {
    tracing::warn!(%path, %error, "cannot use the destination of an output in the site's storage");
    if muster_store::is_full(error) {
        WriteFailure::NoRoom
    } else if matches!(error.kind(), io::ErrorKind::NotADirectory | io::ErrorKind::InvalidFilename)
    {
        WriteFailure::BadPath
    } else {
        WriteFailure::Storage
    }
}

/// Copies an open file of length `bytes` into the store. Fails if it does not match `expected`.
fn store_file(
    mut file: impl io::Read,
    bytes: u64,
    store: &ContentStore,
    expected: Option<FileRef>,
) -> Result<(Digest, u64), muster_store::ContentError> {
    let mut writer = store.writer(bytes)?;
    let mut chunk = vec![0; muster_transfer::CHUNK_BYTES];
    while let count @ 1.. = file.read(&mut chunk)? {
        writer.write_all(&chunk[..count])?;
    }
    writer.finish(expected.map(|file| file.digest))
}

/// Fails if the request has been aborted.
fn check_abort(abort: &AtomicBool) -> io::Result<()> {
    if abort.load(std::sync::atomic::Ordering::Relaxed) {
        return Err(io::Error::other("the request was given up"));
    }
    Ok(())
}
