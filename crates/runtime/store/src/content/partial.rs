//! Files that arrive in parts, in any order, over several transfers if necessary.
//!
//! `partial/<digest>` holds the groups at their offsets, and `partial/<digest>.pairs` holds the
//! hash pairs that verify them. Only verified data is written. After a crash, the next transfer
//! checks which groups are present.
//!
//! Another process could modify data after it was verified. So the complete file is hashed again
//! before use, unless its metadata and an inotify watch show that no other process has touched it.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use bao_tree::iter::{BaoChunk, ResponseIter};
use bao_tree::{ChunkNum, ChunkRanges};
use blake3::Hash;
use blake3::hazmat::{HasherExt, Mode, merge_subtrees_non_root, merge_subtrees_root};
use muster_proto::Digest;
use muster_proto::sync::Locked as _;
use muster_proto::wire::bulk::GROUP_BYTES;
use rustix::fs::OFlags;

use super::open_watch::OpenWatch;
use super::proof::{GROUP_CHUNKS_LOG, HashTree, PAIR_BYTES, PROOF_MODE};
use super::verified_write::VerifiedWriter;
use super::writer::{move_into, try_lock};
use super::{ContentError, ContentStore, FileUse, SourceFile, Stamp};
use crate::dirfd::DirFd;
use crate::publish::{Durability, flush};

/// A partially received file.
///
/// Dropping this keeps the parts for the next transfer.
#[derive(Debug)]
pub struct Partial {
    is_new: bool,
    tree: HashTree,
    contents: File,
    pairs: File,
    present: Mutex<ChunkRanges>,
    /// The file's metadata after our last write. `None` if another process may have modified the
    /// file.
    ///
    /// The mutex also serializes writers, which would otherwise spin on the kernel's inode lock.
    last_write_stamp: Mutex<Option<Stamp>>,
    /// Detects other writers. Without a watch, the complete file is hashed again.
    watch: Option<OpenWatch>,
    reservation: SpaceReservation,
}

/// Disk space reserved for data that has not arrived yet.
#[derive(Debug)]
struct SpaceReservation {
    remaining: AtomicU64,
    /// The total of all reservations in the store.
    store_total: Arc<AtomicU64>,
}

impl SpaceReservation {
    /// Shrinks the reservation by `bytes`.
    fn release(&self, bytes: u64) {
        let subtract = |left: u64| Some(left.saturating_sub(bytes));
        let before = self.remaining.try_update(Relaxed, Relaxed, subtract);
        let released = bytes.min(before.unwrap_or_default());
        self.store_total.fetch_sub(released, Relaxed);
    }
}

impl Drop for SpaceReservation {
    fn drop(&mut self) {
        self.release(u64::MAX);
    }
}

impl Partial {
    pub fn tree(&self) -> HashTree {
        self.tree
    }

    /// Returns the missing groups as sorted ranges.
    pub fn missing(&self) -> Vec<Range<u64>> {
        let missing = ChunkRanges::all() - self.present.locked().clone();
        let group = |chunk: &ChunkNum| chunk.0 >> GROUP_CHUNKS_LOG;
        // `bounds` is a start and an end, or only a start if the range reaches the end of the file.
        let range = |bounds: &[ChunkNum]| {
            let end = bounds.get(1).map_or(self.tree.groups(), group);
            group(&bounds[0])..end
        };
        missing.boundaries().chunks(2).map(range).collect()
    }

    /// Returns a writer that verifies and stores the groups in `ranges`. Several writers may run
    /// concurrently.
    pub fn writer(self: &Arc<Self>, ranges: &[Range<u64>]) -> VerifiedWriter {
        let items = ResponseIter::new(self.tree.bao_tree(), self.tree.chunks(ranges));
        VerifiedWriter::new(Arc::clone(self), items)
    }

    /// Whether the file was newly created, so that all missing parts read as zeros.
    pub(super) fn is_new(&self) -> bool {
        self.is_new
    }

    pub(super) fn contents(&self) -> &File {
        &self.contents
    }

    /// Writes verified groups at `offset`.
    pub(super) fn write_groups(
        &self,
        mut offset: u64,
        mut slices: &mut [io::IoSlice<'_>],
    ) -> io::Result<()> {
        let mut last_write_stamp = self.last_write_stamp.locked();
        let is_unmodified =
            last_write_stamp.is_some() && last_write_stamp.take() == stamp_of(&self.contents);
        // Skip leading empty slices.
        io::IoSlice::advance_slices(&mut slices, 0);
        while !slices.is_empty() {
            let count = rustix::io::pwritev(&self.contents, slices, offset)?;
            if count == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            offset += count as u64;
            io::IoSlice::advance_slices(&mut slices, count);
        }
        // Also check the size. The watch only sees a file being opened, and `truncate` works
        // without opening the file.
        *last_write_stamp = is_unmodified
            .then(|| stamp_of(&self.contents))
            .flatten()
            .filter(|stamp| stamp.size == self.tree.bytes);
        Ok(())
    }

    /// Returns whether nobody else has modified the file, so that it need not be hashed again.
    fn is_untouched(&self) -> bool {
        let last_write_stamp = *self.last_write_stamp.locked();
        last_write_stamp.is_some()
            && last_write_stamp == stamp_of(&self.contents)
            && self.watch.as_ref().is_some_and(OpenWatch::has_seen_no_opens)
    }

    /// Returns whether the group that begins with chunk `start` is present.
    pub(super) fn has_group(&self, start: ChunkNum) -> bool {
        self.present.locked().contains(&start)
    }

    /// Reads the hash pair at byte offset `offset`, if the pair is present.
    pub(super) fn pair(&self, offset: u64) -> io::Result<Option<[u8; PAIR_BYTES]>> {
        let mut pair = [0; PAIR_BYTES];
        self.pairs.read_exact_at(&mut pair, offset)?;
        // A pair that has not been written yet reads as zeros.
        Ok(pair.iter().any(|byte| *byte != 0).then_some(pair))
    }

    /// Writes verified hash pairs at byte offset `offset`.
    pub(super) fn write_pairs(&self, offset: u64, pairs: &[u8]) -> io::Result<()> {
        self.pairs.write_all_at(pairs, offset)
    }

    /// Records that the group that begins with chunk `start` is present.
    fn mark_present(&self, start: ChunkNum) {
        let group = start.0 >> GROUP_CHUNKS_LOG;
        *self.present.locked() |= self.tree.chunk_range(&(group..group + 1));
    }

    /// Records that `count` groups have been written, starting at chunk `start`.
    pub(super) fn mark_written(&self, start: ChunkNum, count: u64) {
        self.reservation.release(count * GROUP_BYTES);
        let first = start.0 >> GROUP_CHUNKS_LOG;
        *self.present.locked() |= self.tree.chunk_range(&(first..first + count));
    }

    pub(super) fn verification_error(&self) -> ContentError {
        ContentError::NotProved { digest: self.tree.digest }
    }

    /// Verifies the data left by an earlier transfer, and marks the intact groups as present.
    fn verify_existing(&self) -> io::Result<()> {
        // A stack with the expected hash of each unvisited node, or `None` if its parent could not
        // be verified.
        let mut expected_hashes = vec![Some(self.tree.root())];
        let mut group = vec![0; GROUP_BYTES as usize];
        for item in ResponseIter::new(self.tree.bao_tree(), ChunkRanges::all()) {
            let hash = expected_hashes.pop().flatten();
            match item {
                BaoChunk::Parent { node, is_root, .. } => {
                    let offset = self.tree.pair_offset(node).unwrap_or_default();
                    let pair = match hash {
                        Some(_) => self.pair(offset)?.map(split_pair),
                        None => None,
                    };
                    let is_proved = |pair: &(Hash, Hash)| hash == Some(parent_hash(pair, is_root));
                    let pair = pair.filter(is_proved);
                    expected_hashes.push(pair.map(|(_, right)| right));
                    expected_hashes.push(pair.map(|(left, _)| left));
                }
                BaoChunk::Leaf { start_chunk, size, is_root, .. } => {
                    let Some(hash) = hash else { continue };
                    let bytes = &mut group[..size];
                    self.contents.read_exact_at(bytes, start_chunk.to_bytes())?;
                    if leaf_hash(start_chunk, bytes, is_root) == hash {
                        self.mark_present(start_chunk);
                    }
                }
            }
        }
        Ok(())
    }
}

impl ContentStore {
    /// Starts receiving a file in parts, or resumes an earlier transfer.
    ///
    /// # Errors
    /// Returns [`ContentError::Full`] if the disk has no space for the missing parts, and
    /// [`ContentError::Busy`] while another process is receiving the file. Also fails on an IO
    /// error.
    pub fn open_partial(&self, tree: HashTree) -> Result<Partial, ContentError> {
        // First set aside the disk space that is kept for the journal.
        self.restore_ballast()?;
        let dir = self.directory.open_or_create(&self.partial_dir())?;
        let [name, pairs_name] = partial_names(tree.digest);
        let contents = dir.open_private(&name)?;
        if !try_lock(&contents)? {
            return Err(ContentError::Busy { digest: tree.digest });
        }
        let pairs = dir.open_private(&pairs_name)?;
        let is_resumed = contents.metadata()?.len() == tree.bytes
            && pairs.metadata()?.len() == tree.pairs_bytes();
        if !is_resumed {
            for (file, bytes) in [(&contents, tree.bytes), (&pairs, tree.pairs_bytes())] {
                // Do not truncate a file that is already empty. ext4 flushes a file on close if it
                // was truncated to zero, and a journal sync would have to wait for that flush.
                if file.metadata()?.len() > 0 {
                    file.set_len(0)?;
                }
                file.set_len(bytes)?;
            }
        }
        let reservation = self.reserve_space(&contents, tree.bytes)?;
        // Do not watch files on a network file system, where each `stat` would flush all writes to
        // the server.
        let is_watched =
            !is_resumed && !self.file_system().is_remote() && tree.bytes >= WATCHED_BYTES_MIN;
        let partial = Partial {
            watch: is_watched.then(|| OpenWatch::start(&contents)).flatten(),
            last_write_stamp: Mutex::new(is_watched.then(|| stamp_of(&contents)).flatten()),
            is_new: !is_resumed,
            reservation,
            tree,
            contents,
            pairs,
            present: Mutex::new(ChunkRanges::empty()),
        };
        if is_resumed {
            partial.verify_existing()?;
        }
        Ok(partial)
    }

    /// Reserves space for a file to grow to `bytes`. The reservation is only a counter in this
    /// process, which prevents other partial files from taking the space.
    fn reserve_space(&self, file: &File, bytes: u64) -> io::Result<SpaceReservation> {
        let disk = rustix::fs::fstatvfs(file)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        // Skip the check if the file system reports zero blocks, which means that its size is
        // unknown.
        let is_size_known = disk.f_blocks > 0;
        let missing_bytes =
            bytes.saturating_sub(file.metadata()?.blocks().saturating_mul(BLOCK_BYTES));
        let reservation = SpaceReservation {
            remaining: AtomicU64::new(missing_bytes),
            store_total: Arc::clone(&self.reserved_bytes),
        };
        let already_reserved = self.reserved_bytes.fetch_add(missing_bytes, Relaxed);
        let required_bytes =
            missing_bytes.saturating_add(already_reserved).saturating_add(SPACE_LEFT_BYTES);
        if is_size_known && missing_bytes > 0 && required_bytes > free {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(reservation)
    }

    /// Syncs a complete file before it is published, so that a later journal sync does not have to
    /// wait for the file's data.
    ///
    /// # Errors
    /// Fails if the data cannot be synced to disk.
    pub fn sync_partial(&self, partial: &Partial) -> Result<(), ContentError> {
        Ok(flush(&partial.contents, self.durability)?)
    }

    /// Publishes a file whose parts have all arrived.
    ///
    /// # Errors
    /// Returns [`ContentError::NotProved`] if a part is missing. Also fails on an IO error.
    pub fn publish(&self, partial: &Partial) -> Result<(), ContentError> {
        if !partial.missing().is_empty() {
            return Err(partial.verification_error());
        }
        let tree = partial.tree;
        flush(&partial.pairs, Durability::Unsynced)?;
        flush(&partial.contents, self.durability_for_replacement(tree.digest))?;
        if partial.is_untouched() {
            // Mark the file as verified, so that it is not hashed again before use.
            self.seal(&partial.contents, tree.digest);
        }
        self.record_separate_file(tree.digest);
        let [name, pairs_name] = partial_names(tree.digest);
        for (file, from, to, mode) in [
            (&partial.pairs, pairs_name, self.proof_path(tree.digest), PROOF_MODE),
            (&partial.contents, name, self.path(tree.digest), FileUse::Data.mode()),
        ] {
            file.set_permissions(Permissions::from_mode(mode))?;
            move_into(&self.partial_dir().join(from), &to)?;
        }
        Ok(())
    }

    /// Removes a partial file that is no longer needed.
    ///
    /// # Errors
    /// Fails if the directory cannot be changed.
    pub fn remove_partial(&self, digest: Digest) -> Result<(), ContentError> {
        let dir = DirFd::open(&self.partial_dir())?;
        dir.remove(&super::upload::file_name(digest))?;
        for name in partial_names(digest) {
            dir.remove(&name)?;
        }
        Ok(())
    }

    /// Removes partial files that are not being received and have not been written for `age`.
    /// Returns their number.
    pub(super) fn remove_old_partials(&self, age: Duration) -> io::Result<u64> {
        // For each partial file, the last write to either its data or its hash pairs.
        let mut last_write_times: BTreeMap<PathBuf, SystemTime> = BTreeMap::new();
        let dir = DirFd::open(&self.partial_dir())?;
        for entry in fs::read_dir(dir.path())? {
            let entry = entry?;
            let path = entry.path().with_extension("");
            let modified = entry.metadata()?.modified()?;
            let latest = last_write_times.entry(path).or_insert(modified);
            *latest = modified.max(*latest);
        }
        let mut removed = 0;
        for (path, modified) in last_write_times {
            let is_old = modified.elapsed().is_ok_and(|elapsed| elapsed > age);
            let is_unlocked = || match SourceFile::open(&path, OFlags::NOFOLLOW | OFlags::NONBLOCK)
            {
                Ok(source) => try_lock(&source.file),
                // Only a regular file can have a transfer in progress.
                Err(ContentError::NotAFile { .. }) => Ok(true),
                Err(ContentError::Disk(error)) if error.kind() == io::ErrorKind::NotFound => {
                    Ok(true)
                }
                Err(error) => Err(io::Error::other(error)),
            };
            if is_old && is_unlocked()? {
                fs::remove_file(path.with_extension(PAIRS_EXTENSION)).ok();
                fs::remove_file(&path).ok();
                removed += 1;
            }
        }
        Ok(removed)
    }
}

fn stamp_of(file: &File) -> Option<Stamp> {
    file.metadata().ok().map(|metadata| Stamp::of(&metadata))
}

/// Returns the names of the data file and the hash pair file.
fn partial_names(digest: Digest) -> [String; 2] {
    [digest.to_string(), format!("{digest}.{PAIRS_EXTENSION}")]
}

pub(super) fn split_pair(pair: [u8; PAIR_BYTES]) -> (Hash, Hash) {
    let mut left = [0; 32];
    let mut right = [0; 32];
    left.copy_from_slice(&pair[..32]);
    right.copy_from_slice(&pair[32..]);
    (Hash::from_bytes(left), Hash::from_bytes(right))
}

pub(super) fn parent_hash((left, right): &(Hash, Hash), is_root: bool) -> Hash {
    let left = left.as_bytes();
    let right = right.as_bytes();
    if is_root {
        merge_subtrees_root(left, right, Mode::Hash)
    } else {
        Hash::from_bytes(merge_subtrees_non_root(left, right, Mode::Hash))
    }
}

pub(super) fn leaf_hash(start: ChunkNum, bytes: &[u8], is_root: bool) -> Hash {
    if is_root {
        return blake3::hash(bytes);
    }
    let mut hasher = blake3::Hasher::new();
    hasher.set_input_offset(start.to_bytes()).update(bytes);
    Hash::from_bytes(hasher.finalize_non_root())
}

/// The minimum file size for an `OpenWatch`. Smaller files are simply hashed again, because watches
/// are expensive: each user has only a few inotify instances, and closing an instance takes
/// milliseconds.
const WATCHED_BYTES_MIN: u64 = 32 << 20;
/// Free space that transfers leave for other writes, such as the few lines that a task prints.
const SPACE_LEFT_BYTES: u64 = 1 << 20;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
/// The extension of the hash pair file.
const PAIRS_EXTENSION: &str = "pairs";
