//! The content store: files named by the digest of their bytes. The store's directory contains:
//!
//! - `segment-N`: many small objects in one file, written only by the process that owns the store;
//!   see `small_files`.
//! - `objects/a/<digest>`: an object in its own read-only file, called a separate file. `a` stands
//!   for the digest's first hexadecimal digit.
//! - `objects-x/a/<digest>`: an executable variant of the file.
//! - `tmp/`: files that are being written.
//! - `partial/`: files that are arriving in parts.
//! - `proofs/a/<digest>`: the hashes that verify the parts of a large file.
//!
//! An object appears only when it is complete and verified, so several processes can share a store
//! without locking. For example, a worker owns a store and shares it with the helper processes that
//! run its tasks.
//!
//! A file that also exists elsewhere is not synced, so a power cut may truncate it.
//! [`ContentStore::verify`] detects this. If the store holds the only copy, the file is synced
//! before a journal refers to it; see `durable`. `availability` decides whether an object is lost.
//!
//! Other crates decide which files to keep, track their use, and transfer them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use muster_proto::Digest;
use rustix::fs::OFlags;

mod availability;
mod ballast;
mod checkout;
mod directory;
mod durable;
mod error;
mod full_disk;
mod hash_cache;
mod interleave;
mod list;
mod open_watch;
mod parallel_hash;
mod partial;
mod proof;
mod seal;
mod segment_format;
mod segments;
mod slot_files;
mod small_files;
mod store_copy;
mod tree_hasher;
mod upload;
mod user_attributes;
mod verified_write;
mod writer;

pub use availability::{Availability, ReadFault};
pub use checkout::{COPIED_BYTES_MAX, CheckoutMode, ExclusiveLink, FileUse, cannot_link};
pub use error::ContentError;
pub(crate) use seal::BOOT_ID;
pub use seal::seal;

pub use hash_cache::{HashCache, SETTLED_NS, Stamp};
pub use interleave::ProofInterleaver;
pub use list::{Listing, StoredFile};
pub(crate) use parallel_hash::copy as copy_contents;
pub use partial::Partial;
pub use proof::{HashTree, PartsReader};
pub use segment_format::EntryLocation;
pub use segments::CompactionNeed;
pub use small_files::SmallFiles;
pub use store_copy::LinkPolicy;
pub use upload::Upload;
pub use user_attributes::mtime_only_timestamps;
pub use verified_write::{VerifiedWriter, WriteProgress};
pub use writer::Writer;

use crate::dirfd::{DirFd, Removed};
use crate::{Durability, FileSystem};
use directory::{IfAbsent, StoreDirectory};

use crate::private_dir::create_missing;
use full_disk::FullDiskTime;
use tree_hasher::{TreeHash, TreeHasher};
use user_attributes::{AttributeSeal, attribute_seal};
use writer::{TempFile, random_path, split_path, try_lock};

/// A directory of files named by their digests, shared by any number of processes and threads.
#[derive(Debug)]
pub struct ContentStore {
    root: PathBuf,
    directory: Arc<StoreDirectory>,
    unreadable: Mutex<availability::UnreadableObjects>,
    file_system: FileSystem,
    durability: Durability,
    sync_state: Mutex<durable::SyncState>,
    /// `None` unless this process owns the store.
    segments: Option<segments::Segments>,
    small_files: SmallFiles,
    separate_files: Mutex<small_files::SeparateFiles>,
    slot_files: Mutex<slot_files::SlotFiles>,
    /// The digests for which an [`Upload`] is open.
    uploads: Mutex<BTreeSet<Digest>>,
    /// Whether a placeholder file currently reserves disk space for the journal.
    has_journal_ballast: Mutex<bool>,
    /// When the disk was last found full.
    full_disk: FullDiskTime,
    corrupt_found: AtomicU64,
    /// Disk space reserved for incoming files.
    reserved_bytes: Arc<AtomicU64>,
    /// Held while an object's hash tree is computed, so that concurrent callers do not repeat the
    /// work.
    proof_lock: Mutex<()>,
    /// Whether the file system's timestamps are precise enough to hold a seal.
    can_seal: AtomicBool,
    /// Files without a seal that this process has verified, with their stamps.
    verified: Mutex<BTreeMap<(Digest, FileUse), Stamp>>,
}

impl ContentStore {
    /// Opens the store in `dir`, creating it if necessary. Temporary files from earlier processes
    /// remain until [`remove_leftovers`](Self::remove_leftovers) is called.
    ///
    /// # Errors
    /// Fails if the directories cannot be created, or are symbolic links.
    pub fn open(dir: &Path) -> Result<Self, ContentError> {
        create_missing(dir)?;
        let store = Self::new(dir, dir, IfAbsent::Create)?;
        store.create_subdirectories()?;
        Ok(store)
    }

    /// Opens a store that holds the only copies of files. If `dir` is absent or unreadable, the
    /// store reads and writes nothing until [`retry_unreadable`](Self::retry_unreadable) succeeds.
    /// It then measures the disk of the directory `stand_in` instead of its own.
    ///
    /// # Errors
    /// Fails if `stand_in` cannot be used either.
    pub fn open_existing(dir: &Path, stand_in: &Path) -> Result<Self, ContentError> {
        let opened = Self::new(dir, dir, IfAbsent::Wait)
            .and_then(|store| store.create_subdirectories().map(|()| store));
        opened.or_else(|error| {
            let store = Self::new(dir, stand_in, IfAbsent::Wait)?;
            store.directory.note_error(&error);
            Ok(store)
        })
    }

    fn new(dir: &Path, measured_dir: &Path, if_absent: IfAbsent) -> io::Result<Self> {
        Ok(Self {
            root: dir.into(),
            directory: Arc::new(StoreDirectory::new(dir, if_absent)),
            unreadable: Mutex::default(),
            file_system: FileSystem::of(File::open(measured_dir)?)?,
            durability: Durability::Unsynced,
            sync_state: Mutex::default(),
            segments: None,
            small_files: SmallFiles::Separate,
            separate_files: Mutex::default(),
            slot_files: Mutex::default(),
            uploads: Mutex::default(),
            has_journal_ballast: Mutex::new(false),
            full_disk: FullDiskTime::open(measured_dir)?,
            corrupt_found: AtomicU64::new(0),
            reserved_bytes: Arc::default(),
            proof_lock: Mutex::new(()),
            can_seal: AtomicBool::new(true),
            verified: Mutex::default(),
        })
    }

    fn create_subdirectories(&self) -> io::Result<()> {
        let objects = [FileUse::Data, FileUse::Program].map(|usage| self.objects(usage));
        let others = [self.proof_dir(), self.temp_dir(), self.partial_dir()];
        for dir in objects.into_iter().chain(others) {
            create_missing(&dir)?;
            // Reject a symbolic link, which would let the store modify files elsewhere.
            DirFd::open(&dir)?;
        }
        Ok(())
    }

    /// Sets whether files are synced, which is necessary if the store holds their only copies.
    #[must_use]
    pub fn with_durability(self, durability: Durability) -> Self {
        Self { durability, ..self }
    }

    pub fn file_system(&self) -> FileSystem {
        self.file_system
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns a file's length if it is in the store. Does not read the file.
    pub fn contains(&self, digest: Digest) -> Option<u64> {
        if let Some(location) = self.locate(digest) {
            return Some(location.length.into());
        }
        self.path(digest)
            .symlink_metadata()
            .ok()
            .filter(fs::Metadata::is_file)
            .inspect(|_| self.record_separate_file(digest))
            .map(|metadata| metadata.len())
    }

    /// Returns a stored file's stamp, which changes on a write, or `None` if the file is missing.
    pub fn stamp(&self, digest: Digest, usage: FileUse) -> Option<Stamp> {
        let metadata = self.path_for(digest, usage).symlink_metadata().ok();
        metadata.filter(fs::Metadata::is_file).map(|metadata| Stamp::of(&metadata))
    }

    /// Returns whether a stored file's seal proves that it matches `digest`, without reading the
    /// file.
    pub fn is_sealed(&self, digest: Digest, usage: FileUse) -> bool {
        let source = self.open_source_for(digest, usage);
        source.is_ok_and(|source| source.is_sealed(digest))
    }

    /// Restores a stored file's owner and permissions, which a process may have changed through a
    /// hard link.
    ///
    /// # Errors
    /// Fails if the permissions cannot be read or changed.
    pub fn repair_permissions(&self, digest: Digest, usage: FileUse) -> io::Result<()> {
        let path = self.path_for(digest, usage);
        let metadata = fs::symlink_metadata(&path)?;
        let owner = rustix::process::geteuid();
        let is_owner = metadata.uid() == owner.as_raw();
        if metadata.is_file() && (!is_owner || metadata.mode() & 0o7777 != usage.mode()) {
            // A valid seal in the extended attributes means that the file deliberately has the mode
            // of the user's original, so leave the file alone; see `user_attributes`.
            let opened = self.open_source_for(digest, usage);
            let seal = opened.and_then(|source| attribute_seal(&source.file, digest));
            if seal.is_ok_and(|seal| seal == AttributeSeal::Valid) {
                return Ok(());
            }
            // Change the file through a descriptor, so that no symbolic link is followed.
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let file =
                rustix::fs::openat(rustix::fs::CWD, &path, flags, rustix::fs::Mode::empty())?;
            let path = format!("/proc/self/fd/{}", file.as_raw_fd());
            if !is_owner {
                std::os::unix::fs::chown(&path, Some(owner.as_raw()), None)?;
            }
            fs::set_permissions(path, fs::Permissions::from_mode(usage.mode()))?;
        }
        Ok(())
    }

    /// Returns the path of the separate file with this digest, whether or not it exists.
    pub fn path(&self, digest: Digest) -> PathBuf {
        self.path_for(digest, FileUse::Data)
    }

    /// Opens a stored file for reading. It stays readable even if the store removes it.
    ///
    /// # Errors
    /// Returns [`ContentError::Absent`] if the store lacks the object. Also fails on an IO error.
    pub fn open_object(&self, digest: Digest) -> Result<File, ContentError> {
        match self.open_small(digest)? {
            Some(file) => Ok(file),
            None => Ok(self.open_source(digest)?.file),
        }
    }

    /// Starts receiving a file of at most `bytes_max` bytes.
    ///
    /// # Errors
    /// Fails if the temporary file cannot be created.
    pub fn writer(&self, bytes_max: u64) -> Result<Writer<&ContentStore>, ContentError> {
        Writer::new(self, bytes_max)
    }

    /// Copies the file at `path` into the store and returns its digest and length. Follows symbolic
    /// links.
    ///
    /// # Errors
    /// Returns [`ContentError::NotAFile`] for anything but a regular file, without blocking on a
    /// pipe. Returns [`ContentError::Changed`] if the file was modified while it was read.
    pub fn import(&self, path: &Path) -> Result<(Digest, u64), ContentError> {
        let mut source = SourceFile::open(path, OFlags::NONBLOCK)?;
        let mut writer = self.writer(source.stamp.size)?;
        source.copy_to(&mut writer, &|| ())?;
        let current_metadata = fs::metadata(path).map_err(|_| source.changed_error())?;
        source.check_unchanged(&current_metadata)?;
        writer.finish(None)
    }

    /// Copies the file at `path` into the store, checking that it matches `digest`. Follows
    /// symbolic links. `on_progress` is called periodically, from any thread.
    ///
    /// # Errors
    /// Returns [`ContentError::WrongDigest`] on a mismatch. For other errors, see
    /// [`import`](Self::import).
    pub fn import_as(
        &self,
        path: &Path,
        digest: Digest,
        on_progress: OnProgress<'_>,
    ) -> Result<(), ContentError> {
        let mut source = SourceFile::open(path, OFlags::NONBLOCK)?;
        self.copy_source(&mut source, digest, FileUse::Data, on_progress)
    }

    /// Moves the file at `path` into the store and returns its digest and length.
    ///
    /// The file is copied and then deleted instead if it is on another file system, has other hard
    /// links, or is locked.
    ///
    /// The caller must ensure that no process still writes to the file, and that no other user can
    /// change the directories in `path`.
    ///
    /// # Errors
    /// Returns [`ContentError::NotAFile`] for anything but a regular file. This includes symbolic
    /// links, because a task's output must be its own file.
    pub fn adopt(&self, path: &Path) -> Result<(Digest, u64), ContentError> {
        let mut source = SourceFile::open(path, OFlags::NONBLOCK | OFlags::NOFOLLOW)?;
        if self.file_system.is_remote() {
            // Sync to detect a delayed write error. The program that wrote the file may have
            // ignored that error when closing the file.
            source.file.sync_data()?;
        }
        if let Some(digest) = self.keep_output_in_memory(&source)? {
            fs::remove_file(path)?;
            return Ok((digest, source.stamp.size));
        }
        // Fall back to copying if locking fails, as it does on NFS for a file opened read-only.
        let can_move =
            source.file.metadata()?.nlink() == 1 && try_lock(&source.file).unwrap_or(false);
        let temp_path = random_path(&self.temp_dir())?;
        if can_move {
            let tree_hash = source.hash()?;
            match fs::rename(path, &temp_path) {
                Ok(()) => return self.publish_moved(source, temp_path, &tree_hash),
                Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
                Err(error) => return Err(error.into()),
            }
            io::Seek::rewind(&mut source.file)?;
        }
        let mut writer = self.writer(source.stamp.size)?;
        source.copy_to(&mut writer, &|| ())?;
        source.check_unchanged(&fs::symlink_metadata(path).map_err(|_| source.changed_error())?)?;
        let stored = writer.finish(None)?;
        fs::remove_file(path)?;
        Ok(stored)
    }

    /// Removes a stored file and returns whether it existed. Hard links elsewhere are unaffected.
    ///
    /// # Errors
    /// Fails if the directory cannot be changed.
    pub fn remove(&self, digest: Digest) -> Result<bool, ContentError> {
        let mut existed = self.remove_small(digest);
        self.forget_separate(digest);
        for usage in [FileUse::Program, FileUse::Data] {
            let removed = remove(&self.path_for(digest, usage))?;
            existed |= removed == Removed::Something;
        }
        remove(&self.proof_path(digest))?;
        Ok(existed)
    }

    /// Reads a stored file and returns whether it matches its digest. A corrupt file is removed and
    /// counted.
    ///
    /// # Errors
    /// Returns [`ContentError::Absent`] if the store lacks the object. A read error does not mean
    /// that the object is corrupt.
    pub fn verify(&self, digest: Digest) -> Result<bool, ContentError> {
        // Reading a small object verifies it, and removes it if it is corrupt.
        let is_small = self.locate(digest).is_some();
        let is_intact = self.read_small(digest)?.is_some();
        if is_small || is_intact {
            return Ok(is_intact);
        }
        for usage in [FileUse::Data, FileUse::Program] {
            let path = self.path_for(digest, usage);
            let actual_digest = match SourceFile::open(&path, OFlags::NOFOLLOW | OFlags::NONBLOCK) {
                Ok(mut source) => Some(source.hash_without_check()?.digest),
                Err(ContentError::Disk(error)) if error.kind() == io::ErrorKind::NotFound => {
                    match usage {
                        FileUse::Data => return Err(ContentError::Absent { digest }),
                        FileUse::Program => continue,
                    }
                }
                // Anything but a regular file counts as corrupt.
                Err(ContentError::NotAFile { .. }) => None,
                Err(error) => return Err(error),
            };
            if actual_digest != Some(digest) {
                self.corrupt_found.fetch_add(1, Ordering::Relaxed);
                self.remove(digest)?;
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The number of corrupt objects that this process has found.
    pub fn corrupt_found(&self) -> u64 {
        self.corrupt_found.load(Ordering::Relaxed)
    }

    /// Removes the temporary files of interrupted writers, and returns their number. Partially
    /// received files are kept for a day, so that their transfer can resume.
    ///
    /// # Errors
    /// Fails if the directories cannot be read or changed.
    pub fn remove_leftovers(&self) -> Result<u64, ContentError> {
        Ok(writer::remove_leftovers(&self.temp_dir())?
            + self.remove_old_partials(PARTIAL_AGE_MAX)?)
    }

    /// Copies a file into the store, checking that it matches `digest`. Calls `on_progress`
    /// periodically.
    ///
    /// A change of the source's modification time is not an error, because the digest verifies the
    /// copy. The time changes, for example, when another process seals the source.
    fn copy_source(
        &self,
        source: &mut SourceFile,
        digest: Digest,
        usage: FileUse,
        on_progress: OnProgress<'_>,
    ) -> Result<(), ContentError> {
        let mut writer = self.writer(source.stamp.size)?;
        source.copy_bytes(&mut writer, on_progress)?;
        let stored = writer.finish_for(Some(digest), usage);
        if let Err(ContentError::WrongDigest { .. }) = &stored {
            source.check_unchanged(&source.file.metadata()?)?;
        }
        stored.map(drop)
    }

    /// Publishes a hashed file that was moved to the temporary directory. Fails if the file was
    /// modified or replaced after it was hashed.
    fn publish_moved(
        &self,
        source: SourceFile,
        temp: PathBuf,
        tree_hash: &TreeHash,
    ) -> Result<(Digest, u64), ContentError> {
        if let Err(error) = source.check_unchanged(&fs::symlink_metadata(&temp)?) {
            // Move the file back to where it came from. If that fails, `remove_leftovers` deletes
            // it later.
            let _ = fs::rename(&temp, &source.path);
            return Err(error);
        }
        let size = source.stamp.size;
        TempFile::from_moved(source.file, temp).publish(self, tree_hash.digest, FileUse::Data)?;
        self.store_hash_tree(tree_hash);
        Ok((tree_hash.digest, size))
    }

    fn path_for(&self, digest: Digest, usage: FileUse) -> PathBuf {
        object_path(&self.root, usage, digest)
    }

    fn objects(&self, usage: FileUse) -> PathBuf {
        self.root.join(usage.directory())
    }

    fn proof_path(&self, digest: Digest) -> PathBuf {
        let name = digest.to_string();
        self.proof_dir().join(&name[..1]).join(name)
    }

    fn proof_dir(&self) -> PathBuf {
        self.root.join("proofs")
    }

    fn temp_dir(&self) -> PathBuf {
        self.root.join("tmp")
    }

    fn partial_dir(&self) -> PathBuf {
        self.root.join("partial")
    }
}

/// Returns the digest and length of the file at `path`. Follows symbolic links.
///
/// # Errors
/// Returns [`ContentError::NotAFile`] for anything but a regular file, without blocking on a pipe.
/// Returns [`ContentError::Changed`] if the file was modified while it was read.
pub(crate) fn hash_file(path: &Path) -> Result<(Digest, u64), ContentError> {
    let mut source = SourceFile::open(path, OFlags::NONBLOCK)?;
    let tree_hash = source.hash()?;
    Ok((tree_hash.digest, source.stamp.size))
}

/// Returns the digest and length of an open regular file.
///
/// # Errors
/// Returns [`ContentError::Changed`] if the file was modified while it was read. Also fails on an
/// IO error.
pub fn hash_open_file(file: File) -> Result<(Digest, u64), ContentError> {
    let path = PathBuf::new();
    let stamp = Stamp::of(&file.metadata()?);
    let mut source = SourceFile { path, file, stamp };
    Ok((source.hash()?.digest, stamp.size))
}

/// The path of an object in the store at `root`, whether it exists or not.
fn object_path(root: &Path, usage: FileUse, digest: Digest) -> PathBuf {
    let name = digest.to_string();
    // Use only sixteen subdirectories, so that a small store is quick to create and remove. File
    // systems index large directories well enough.
    let dir = root.join(usage.directory());
    dir.join(&name[..1]).join(name)
}

/// Removes a file from the store without following symbolic links in the store's directories. A
/// missing file is not an error.
fn remove(path: &Path) -> io::Result<Removed> {
    let [grandparent, dir, name] = split_path(path)?;
    match DirFd::open(grandparent.as_ref()).and_then(|grandparent| grandparent.open_dir(dir)) {
        Ok(dir) => dir.remove(&name.to_string_lossy()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Removed::Nothing),
        Err(error) => Err(error),
    }
}

/// A callback that is invoked periodically, from any thread, while a large file is processed.
pub type OnProgress<'a> = &'a (dyn Fn() + Sync);

/// A regular file that is being read, with the stamp that it had when it was opened.
struct SourceFile {
    path: PathBuf,
    file: File,
    stamp: Stamp,
}

impl SourceFile {
    fn open(path: &Path, flags: OFlags) -> Result<Self, ContentError> {
        let not_a_file = || ContentError::NotAFile { path: path.into() };
        let file = match OpenOptions::new().read(true).custom_flags(flags.bits() as i32).open(path)
        {
            Ok(file) => file,
            Err(error) => {
                // Opening fails for a socket, and for a symbolic link with `NOFOLLOW`. Report both
                // as `NotAFile`.
                let is_file =
                    fs::symlink_metadata(path).map_or(true, |metadata| metadata.is_file());
                let is_link = error.raw_os_error() == Some(rustix::io::Errno::LOOP.raw_os_error());
                let is_socket =
                    error.raw_os_error() == Some(rustix::io::Errno::NXIO.raw_os_error());
                return Err(if !is_file && (is_link || is_socket) {
                    not_a_file()
                } else {
                    error.into()
                });
            }
        };
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(not_a_file());
        }
        Ok(Self { path: path.into(), file, stamp: Stamp::of(&metadata) })
    }

    /// Copies the file to `writer`. Fails if the file has changed since it was opened.
    fn copy_to(
        &mut self,
        writer: &mut Writer<&ContentStore>,
        on_progress: OnProgress<'_>,
    ) -> Result<(), ContentError> {
        self.copy_bytes(writer, on_progress)?;
        self.check_unchanged(&self.file.metadata()?)
    }

    /// Copies the file to `writer`, checking only its length.
    fn copy_bytes(
        &mut self,
        writer: &mut Writer<&ContentStore>,
        on_progress: OnProgress<'_>,
    ) -> Result<(), ContentError> {
        if parallel_hash::is_worthwhile(self.stamp.size) {
            let result = writer.copy_in_parallel(&self.file, self.stamp.size, on_progress);
            return result.map_err(|error| self.read_error(error));
        }
        let mut bytes = 0;
        let result = self.read(|piece| {
            on_progress();
            bytes += piece.len() as u64;
            writer.write_all(piece)
        });
        match result {
            Err(ContentError::TooLong { .. }) => Err(self.changed_error()),
            Ok(()) if bytes != self.stamp.size => Err(self.changed_error()),
            Ok(()) | Err(_) => result,
        }
    }

    /// Returns the file's digest and hash tree. Fails if the file has changed since it was opened.
    fn hash(&mut self) -> Result<TreeHash, ContentError> {
        let tree_hash = self.hash_without_check()?;
        self.check_unchanged(&self.file.metadata()?)?;
        Ok(tree_hash)
    }

    fn hash_without_check(&mut self) -> Result<TreeHash, ContentError> {
        if parallel_hash::is_worthwhile(self.stamp.size) {
            let tree_hash = parallel_hash::hash(&self.file, self.stamp.size, &|_, _| Ok(()));
            return tree_hash.map_err(|error| self.read_error(error));
        }
        let mut tree_hasher = TreeHasher::new(self.stamp.size);
        self.read(|piece| {
            tree_hasher.update(piece);
            Ok(())
        })?;
        Ok(tree_hasher.finish())
    }

    /// Reads the file to its end and passes each piece to `on_piece`.
    fn read(
        &mut self,
        mut on_piece: impl FnMut(&[u8]) -> Result<(), ContentError>,
    ) -> Result<(), ContentError> {
        // Size the buffer by the file's length, because most files are small. An outdated length is
        // harmless.
        let bytes = usize::try_from(self.stamp.size).unwrap_or(BUFFER_BYTES);
        let mut piece = vec![0; bytes.clamp(SMALL_READ_BYTES, BUFFER_BYTES)];
        loop {
            match self.file.read(&mut piece) {
                Ok(0) => return Ok(()),
                Ok(count) => on_piece(&piece[..count])?,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn check_unchanged(&self, metadata: &fs::Metadata) -> Result<(), ContentError> {
        if Stamp::of(metadata) == self.stamp { Ok(()) } else { Err(self.changed_error()) }
    }

    /// Maps an unexpected end of file to `Changed`, because the file must have been truncated.
    fn read_error(&self, error: ContentError) -> ContentError {
        let is_eof = |io_error: &io::Error| io_error.kind() == io::ErrorKind::UnexpectedEof;
        if matches!(&error, ContentError::Disk(io_error) if is_eof(io_error)) {
            return self.changed_error();
        }
        error
    }

    fn changed_error(&self) -> ContentError {
        ContentError::Changed { path: self.path.clone() }
    }
}

/// How long an idle partial file is kept, so that its transfer can be resumed.
const PARTIAL_AGE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Read size for large files: enough for BLAKE3 to use its full SIMD width and to amortize system
/// calls.
pub const READ_BYTES: usize = 1 << 20;
/// The maximum buffer size for smaller files. The allocator would map a larger buffer afresh for
/// each file, and the page faults would cost more than the copy.
pub const BUFFER_BYTES: usize = 64 << 10;
/// The minimum size of a read buffer.
const SMALL_READ_BYTES: usize = 4 << 10;

/// The marker file that `muster disk --clean` creates in a store. The daemon removes it and cleans
/// the store.
pub const CLEAN_REQUEST_FILE: &str = "clean-requested";

#[cfg(test)]
mod tests;
