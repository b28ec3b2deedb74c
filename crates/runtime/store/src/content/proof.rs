//! Reads parts of an object, each with the hashes that prove that the part belongs to the file.
//!
//! The pairs between a part and the root prove that the part belongs to the digest.
//!
//! Large files are transferred with these proofs, in the bao format, in groups of 16 chunks. As a
//! result, corruption is detected within one group, an interrupted transfer can resume, and parts
//! can be forwarded before the rest has arrived.
//!
//! An object's hash pairs are computed on first use and stored in its *proof file*,
//! `proofs/a/<digest>`, at 64 bytes per group.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bao_tree::io::sync::{OutboardMut, outboard};
use bao_tree::iter::{BaoChunk, ResponseIter};
use bao_tree::{BaoTree, BlockSize, ChunkNum, ChunkRanges, TreeNode};
use blake3::Hash;
use muster_proto::Digest;
use muster_proto::wire::bulk::GROUP_BYTES;
use rustix::fs::OFlags;

use super::partial::Partial;
use super::writer::TempFile;
use super::{ContentError, ContentStore, READ_BYTES, SourceFile};

/// A file's hash tree, determined by its digest and length. The length may be an unverified claim
/// by a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashTree {
    /// The root hash.
    pub digest: Digest,
    /// Length in bytes.
    pub bytes: u64,
}

impl HashTree {
    /// Returns the number of groups. An empty file has one group.
    pub fn groups(&self) -> u64 {
        self.bytes.div_ceil(GROUP_BYTES).max(1)
    }

    pub(super) fn bao_tree(&self) -> BaoTree {
        BaoTree::new(self.bytes, BlockSize::from_chunk_log(GROUP_CHUNKS_LOG))
    }

    pub(super) fn root(&self) -> Hash {
        Hash::from_bytes(self.digest.0)
    }

    /// Returns the chunks of the groups in `ranges`, excluding chunks past the end of the file.
    pub(super) fn chunks(&self, ranges: &[Range<u64>]) -> ChunkRanges {
        let is_in_file = |range: &&Range<u64>| range.start < range.end.min(self.groups());
        let chunk_ranges = ranges.iter().filter(is_in_file).map(|range| self.chunk_range(range));
        chunk_ranges.fold(ChunkRanges::empty(), |chunks, chunk_range| chunks | chunk_range)
    }

    /// Returns the chunks of consecutive groups. A range that reaches the end of the file is
    /// open-ended, so that a short last group counts as complete.
    pub(super) fn chunk_range(&self, groups: &Range<u64>) -> ChunkRanges {
        let chunk = |group: u64| ChunkNum(group << GROUP_CHUNKS_LOG);
        if groups.end < self.groups() {
            ChunkRanges::from(chunk(groups.start)..chunk(groups.end))
        } else {
            ChunkRanges::from(chunk(groups.start)..)
        }
    }

    /// Returns where the hash pair for `node` is in the proof file, or `None` for a node inside a
    /// group.
    pub(super) fn pair_offset(&self, node: TreeNode) -> Option<u64> {
        Some(self.bao_tree().pre_order_offset(node)? * PAIR_BYTES as u64)
    }

    /// The total length of the file's hash pairs.
    pub(super) fn pairs_bytes(&self) -> u64 {
        (self.groups() - 1) * PAIR_BYTES as u64
    }
}

/// Incrementally reads parts of a file with their proofs.
#[derive(Debug)]
pub struct PartsReader {
    tree: HashTree,
    items: ResponseIter,
    next: Option<BaoChunk>,
    source: PartsSource,
}

#[derive(Debug)]
enum PartsSource {
    Object { contents: File, pairs: PairCache },
    Partial(Arc<Partial>),
}

impl PartsReader {
    /// Creates a reader for the groups in `ranges` of a file that is still arriving.
    pub fn partial(partial: Arc<Partial>, ranges: &[Range<u64>]) -> Self {
        Self::new(partial.tree(), ranges, PartsSource::Partial(partial))
    }

    fn new(tree: HashTree, ranges: &[Range<u64>], source: PartsSource) -> Self {
        let mut items = ResponseIter::new(tree.bao_tree(), tree.chunks(ranges));
        let next = items.next();
        Self { tree, items, next, source }
    }

    pub fn tree(&self) -> HashTree {
        self.tree
    }

    /// Returns whether everything has been read.
    pub fn is_done(&self) -> bool {
        self.next.is_none()
    }

    /// Reads whole hash pairs and groups until it has `bytes_min` bytes. Returns fewer bytes,
    /// possibly none, at the end of the stream or if the next part has not arrived yet.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn read(&mut self, bytes_min: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(bytes_min + GROUP_BYTES as usize);
        let mut batch = ReadBatch::default();
        while bytes.len() < bytes_min
            && let Some(item) = &self.next
        {
            match item {
                BaoChunk::Parent { node, .. } => {
                    let offset = self.tree.pair_offset(*node).unwrap_or_default();
                    let Some(pair) = self.source.pair(offset)? else {
                        break;
                    };
                    bytes.extend_from_slice(&pair);
                }
                BaoChunk::Leaf { start_chunk, size, .. } => {
                    if !self.source.has_group(*start_chunk) {
                        break;
                    }
                    let position = bytes.len();
                    bytes.resize(position + size, 0);
                    // If the group cannot join the batch, read the batch now and start a new batch.
                    if !batch.add(start_chunk.to_bytes(), position..position + size) {
                        batch.fill(self.source.contents(), &mut bytes)?;
                        batch.add(start_chunk.to_bytes(), position..position + size);
                    }
                }
            }
            self.next = self.items.next();
        }
        batch.fill(self.source.contents(), &mut bytes)?;
        Ok(bytes)
    }

    /// Reads the remaining proofs without the data, for a peer that gets the data elsewhere.
    ///
    /// Returns 64 bytes per parent node in pre-order, or `None` if some proofs have not arrived
    /// yet.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn pairs(mut self) -> io::Result<Option<Vec<u8>>> {
        let mut pairs = Vec::new();
        for item in self.next.into_iter().chain(self.items) {
            let BaoChunk::Parent { node, .. } = item else {
                continue;
            };
            let offset = self.tree.pair_offset(node).unwrap_or_default();
            match self.source.pair(offset)? {
                Some(pair) => pairs.extend_from_slice(&pair),
                None => return Ok(None),
            }
        }
        Ok(Some(pairs))
    }
}

impl PartsSource {
    fn pair(&mut self, offset: u64) -> io::Result<Option<[u8; PAIR_BYTES]>> {
        match self {
            PartsSource::Object { pairs, .. } => pairs.pair(offset).map(Some),
            PartsSource::Partial(partial) => partial.pair(offset),
        }
    }

    fn has_group(&self, start: ChunkNum) -> bool {
        match self {
            PartsSource::Object { .. } => true,
            PartsSource::Partial(partial) => partial.has_group(start),
        }
    }

    fn contents(&self) -> &File {
        match self {
            PartsSource::Object { contents, .. } => contents,
            PartsSource::Partial(partial) => partial.contents(),
        }
    }
}

/// A proof file with a read-ahead buffer, because pairs are read almost sequentially.
#[derive(Debug)]
struct PairCache {
    file: File,
    start_offset: u64,
    bytes: Vec<u8>,
}

impl PairCache {
    fn pair(&mut self, offset: u64) -> io::Result<[u8; PAIR_BYTES]> {
        let is_cached = offset >= self.start_offset
            && offset + PAIR_BYTES as u64 <= self.start_offset + self.bytes.len() as u64;
        if !is_cached {
            self.start_offset = offset;
            self.bytes.resize(CACHE_BYTES, 0);
            let count = self.file.read_at(&mut self.bytes, offset)?;
            self.bytes.truncate(count);
        }
        let position = (offset - self.start_offset) as usize;
        let pair = self.bytes.get(position..position + PAIR_BYTES);
        let pair = pair.and_then(|pair| pair.try_into().ok());
        pair.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

/// Collects the buffer ranges of consecutive groups, to fill them with one `preadv`.
#[derive(Default)]
struct ReadBatch {
    start_offset: u64,
    bytes: u64,
    buffer_ranges: Vec<Range<usize>>,
}

impl ReadBatch {
    /// Adds the buffer range for the group at file offset `offset`. Returns false if the batch is
    /// full or the group does not follow the previous group.
    fn add(&mut self, offset: u64, buffer_range: Range<usize>) -> bool {
        if self.buffer_ranges.is_empty() {
            (self.start_offset, self.bytes) = (offset, 0);
        }
        let fits =
            offset == self.start_offset + self.bytes && self.buffer_ranges.len() < BATCH_GROUPS_MAX;
        if fits {
            self.bytes += buffer_range.len() as u64;
            self.buffer_ranges.push(buffer_range);
        }
        fits
    }

    fn fill(&mut self, contents: &File, bytes: &mut [u8]) -> io::Result<()> {
        let mut remaining = bytes;
        let mut position = 0;
        let mut slices = Vec::with_capacity(self.buffer_ranges.len());
        for buffer_range in self.buffer_ranges.drain(..) {
            let (_, rest) = remaining.split_at_mut(buffer_range.start - position);
            let (slice, rest) = rest.split_at_mut(buffer_range.len());
            slices.push(IoSliceMut::new(slice));
            (remaining, position) = (rest, buffer_range.end);
        }
        let mut offset = self.start_offset;
        let mut slices = &mut slices[..];
        let end = self.start_offset + self.bytes;
        while offset < end {
            let count = rustix::io::preadv(contents, slices, offset)?;
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            offset += count as u64;
            IoSliceMut::advance_slices(&mut slices, count);
        }
        self.bytes = 0;
        Ok(())
    }
}

/// An open object, with its file of hash pairs if that file exists.
struct ObjectWithPairs {
    contents: File,
    tree: HashTree,
    pairs: Option<File>,
}

impl ContentStore {
    /// Opens a reader for the object's groups in `ranges`, with their proofs.
    ///
    /// If the object's hash pairs are not stored yet, this reads the whole object to compute them.
    ///
    /// # Errors
    /// Returns [`ContentError::Absent`] if the object is missing, and [`ContentError::WrongDigest`]
    /// if it is corrupt. A corrupt object is removed, and counted in `corrupt_found`.
    pub fn open_parts(
        &self,
        digest: Digest,
        ranges: &[Range<u64>],
    ) -> Result<PartsReader, ContentError> {
        let mut object = self.open_with_pairs(digest)?;
        if object.pairs.is_none() {
            let _guard = self.proof_lock.lock();
            // Check again under the lock, because another thread may have computed the pairs or
            // removed a corrupt object.
            object = self.open_with_pairs(digest)?;
            if object.pairs.is_none() {
                object.pairs = Some(self.compute_pairs(&object.contents, object.tree)?);
            }
        }
        let ObjectWithPairs { contents, tree, pairs } = object;
        let pairs = PairCache {
            file: pairs.ok_or(ContentError::Absent { digest })?,
            start_offset: 0,
            bytes: Vec::new(),
        };
        let source = PartsSource::Object { contents, pairs };
        Ok(PartsReader::new(tree, ranges, source))
    }

    /// Opens an object, and its pairs if they exist.
    fn open_with_pairs(&self, digest: Digest) -> Result<ObjectWithPairs, ContentError> {
        let source = self.open_source(digest)?;
        let bytes = source.stamp.size;
        let tree = HashTree { digest, bytes };
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
        let pairs = match SourceFile::open(&self.proof_path(digest), flags) {
            Ok(pairs) => (pairs.stamp.size == tree.pairs_bytes()).then_some(pairs.file),
            // Treat anything but a regular file as missing, so that it gets replaced.
            Err(ContentError::NotAFile { .. }) => None,
            Err(ContentError::Disk(error)) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        Ok(ObjectWithPairs { contents: source.file, tree, pairs })
    }

    /// Hashes an object and writes its proof file.
    fn compute_pairs(&self, contents: &File, tree: HashTree) -> Result<File, ContentError> {
        let temp = TempFile::create(self)?;
        let reader = io::BufReader::with_capacity(READ_BYTES, contents);
        let pairs = ProofFileWriter { tree, file: &temp.file };
        let wanted = tree.digest;
        let found = Digest(*outboard(reader, tree.bao_tree(), pairs)?.as_bytes());
        if found != wanted {
            self.corrupt_found.fetch_add(1, Ordering::Relaxed);
            self.remove(wanted)?;
            return Err(ContentError::WrongDigest { wanted, found });
        }
        let file = temp.file.try_clone()?;
        temp.publish_as(&self.proof_path(wanted), PROOF_MODE)?;
        Ok(file)
    }
}

/// A proof file that is being written.
struct ProofFileWriter<'a> {
    tree: HashTree,
    file: &'a File,
}

impl OutboardMut for ProofFileWriter<'_> {
    fn save(&mut self, node: TreeNode, (left, right): &(Hash, Hash)) -> io::Result<()> {
        let Some(offset) = self.tree.pair_offset(node) else {
            return Ok(());
        };
        let mut pair = [0; PAIR_BYTES];
        pair[..32].copy_from_slice(left.as_bytes());
        pair[32..].copy_from_slice(right.as_bytes());
        self.file.write_all_at(&pair, offset)
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The base-2 logarithm of the number of chunks in a group. A BLAKE3 chunk has 1 024 bytes.
pub(super) const GROUP_CHUNKS_LOG: u8 = 4;
/// The size of a hash pair.
pub(super) const PAIR_BYTES: usize = 64;
/// The size of the `PairCache` buffer.
const CACHE_BYTES: usize = 16 << 10;
/// The maximum number of groups per `preadv` call (512 KiB).
const BATCH_GROUPS_MAX: usize = 32;
/// The permissions of a proof file, which only its owner reads.
pub(super) const PROOF_MODE: u32 = 0o400;

const _: () =
    assert!(1024 << GROUP_CHUNKS_LOG == GROUP_BYTES, "a group is a whole number of chunks");
