//! Verifies an incoming stream of file parts, and writes them into a partially received file.
//!
//! The stream's items are the hash tree's nodes in pre-order, so the first item can be checked
//! against the digest, and every other item against its parent.
//!
//! Groups are written to the file itself, and pairs to a separate *proof file*.

use std::io::{self, IoSlice};
use std::sync::Arc;

use bao_tree::ChunkNum;
use bao_tree::iter::{BaoChunk, ResponseIter};
use blake3::Hash;

use super::ContentError;
use super::partial::{Partial, leaf_hash, parent_hash, split_pair};
use super::proof::PAIR_BYTES;
use crate::sparse::is_zero;

/// Verifies and writes one stream of parts; see [`Partial::writer`].
#[derive(Debug)]
pub struct VerifiedWriter {
    partial: Arc<Partial>,
    /// Describes the items that are expected after `next`.
    items: ResponseIter,
    next: Option<BaoChunk>,
    /// A stack of the expected hashes, with the next item's hash on top.
    expected_hashes: Vec<Hash>,
    /// The bytes received so far of an item that is split across calls to `push`.
    split_item: Vec<u8>,
}

/// Whether a stream of parts is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteProgress {
    Incomplete,
    Complete,
}

fn item_bytes(item: &BaoChunk) -> usize {
    match item {
        BaoChunk::Parent { .. } => PAIR_BYTES,
        BaoChunk::Leaf { size, .. } => *size,
    }
}

impl VerifiedWriter {
    pub(super) fn new(partial: Arc<Partial>, mut items: ResponseIter) -> Self {
        Self {
            next: items.next(),
            items,
            expected_hashes: vec![partial.tree().root()],
            split_item: Vec::new(),
            partial,
        }
    }

    /// Adds the next bytes of the stream, and writes each complete group after verifying it.
    /// Returns the number of file bytes written, and whether the stream is complete.
    ///
    /// # Errors
    /// Returns [`ContentError::NotProved`] at the first item that fails verification, which ends
    /// the stream. Also fails on an IO error. Parts that were already written are kept.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(u64, WriteProgress), ContentError> {
        let partial = Arc::clone(&self.partial);
        // Complete the item left over from the previous call, and add it to this call's batch to
        // save a write.
        let mut split_item = std::mem::take(&mut self.split_item);
        let missing_bytes = match &self.next {
            Some(item) if !split_item.is_empty() => item_bytes(item) - split_item.len(),
            _ => 0,
        };
        let (split_item_end, rest) = bytes.split_at(missing_bytes.min(bytes.len()));
        split_item.extend_from_slice(split_item_end);
        let mut batch = WriteBatch::new(&partial);
        let progress =
            self.process(&split_item, &mut batch).and_then(|_| self.process(rest, &mut batch));
        // Write the batch even after a verification error, because the earlier items are valid.
        batch.write()?;
        Ok((batch.written_bytes, progress?))
    }

    fn process<'a>(
        &mut self,
        mut bytes: &'a [u8],
        batch: &mut WriteBatch<'a, '_>,
    ) -> Result<WriteProgress, ContentError> {
        while let Some(item) = self.next.take() {
            let Some((item_data, rest)) = bytes.split_at_checked(item_bytes(&item)) else {
                self.split_item.extend_from_slice(bytes);
                self.next = Some(item);
                return Ok(WriteProgress::Incomplete);
            };
            bytes = rest;
            match self.verify_item(&item, item_data)? {
                VerifiedItem::Pair(offset) => batch.add_pair(offset, item_data)?,
                VerifiedItem::Group(start) => batch.add_group(start, item_data)?,
            }
            self.next = self.items.next();
        }
        Ok(WriteProgress::Complete)
    }

    fn verify_item(&mut self, item: &BaoChunk, bytes: &[u8]) -> Result<VerifiedItem, ContentError> {
        let expected_hash = self.expected_hashes.pop();
        match item {
            BaoChunk::Parent { node, is_root, left, right, .. } => {
                let pair = bytes.try_into().map(split_pair).ok();
                let pair = pair.filter(|pair| expected_hash == Some(parent_hash(pair, *is_root)));
                let (left_hash, right_hash) =
                    pair.ok_or_else(|| self.partial.verification_error())?;
                // `left` and `right` say which subtrees follow. The left hash goes on top.
                self.expected_hashes.extend(right.then_some(right_hash));
                self.expected_hashes.extend(left.then_some(left_hash));
                let offset = self.partial.tree().pair_offset(*node);
                Ok(VerifiedItem::Pair(offset.unwrap_or_default()))
            }
            BaoChunk::Leaf { start_chunk, is_root, .. }
                if expected_hash == Some(leaf_hash(*start_chunk, bytes, *is_root)) =>
            {
                Ok(VerifiedItem::Group(*start_chunk))
            }
            BaoChunk::Leaf { .. } => Err(self.partial.verification_error()),
        }
    }
}

enum VerifiedItem {
    /// A hash pair, with its offset in the proof file.
    Pair(u64),
    /// A group of data, with its position in the file, counted in 1 KiB BLAKE3 chunks.
    Group(ChunkNum),
}

/// Collects consecutive pairs and groups into few system calls, because concurrent writes to one
/// file block each other.
struct WriteBatch<'a, 'p> {
    partial: &'p Partial,
    /// The start position of each group in `slices`.
    group_starts: Vec<ChunkNum>,
    slices: Vec<IoSlice<'a>>,
    pending_bytes: u64,
    /// The offset of `pairs` in the proof file.
    pairs_offset: u64,
    pairs: Vec<u8>,
    written_bytes: u64,
}

impl<'a, 'p> WriteBatch<'a, 'p> {
    fn new(partial: &'p Partial) -> Self {
        Self {
            partial,
            group_starts: Vec::new(),
            slices: Vec::new(),
            pending_bytes: 0,
            pairs_offset: 0,
            pairs: Vec::new(),
            written_bytes: 0,
        }
    }

    fn add_group(&mut self, start: ChunkNum, group: &'a [u8]) -> io::Result<()> {
        if self.partial.is_new() && is_zero(group) {
            // Do not write a group of zeros, so that the file stays sparse. Flush first, because a
            // group's pairs must be on disk before it is marked as present.
            self.write()?;
            self.partial.mark_written(start, 1);
            self.written_bytes += group.len() as u64;
            return Ok(());
        }
        let is_contiguous = |first_group: &ChunkNum| {
            first_group.to_bytes() + self.pending_bytes == start.to_bytes()
        };
        if !self.group_starts.first().is_some_and(is_contiguous) || self.slices.len() == SLICES_MAX
        {
            self.write()?;
        }
        self.group_starts.push(start);
        self.slices.push(IoSlice::new(group));
        self.pending_bytes += group.len() as u64;
        Ok(())
    }

    fn add_pair(&mut self, offset: u64, pair: &[u8]) -> io::Result<()> {
        if offset != self.pairs_offset + self.pairs.len() as u64 {
            self.write_pairs()?;
            self.pairs_offset = offset;
        }
        self.pairs.extend_from_slice(pair);
        Ok(())
    }

    fn write_pairs(&mut self) -> io::Result<()> {
        self.partial.write_pairs(self.pairs_offset, &self.pairs)?;
        self.pairs_offset += self.pairs.len() as u64;
        self.pairs.clear();
        Ok(())
    }

    /// Writes the pairs and then the groups that they prove.
    fn write(&mut self) -> io::Result<()> {
        self.write_pairs()?;
        let Some(first_group) = self.group_starts.first() else {
            return Ok(());
        };
        self.partial.write_groups(first_group.to_bytes(), &mut self.slices)?;
        self.partial.mark_written(*first_group, self.group_starts.len() as u64);
        self.group_starts.clear();
        self.slices.clear();
        self.written_bytes += std::mem::take(&mut self.pending_bytes);
        Ok(())
    }
}

/// The maximum number of groups per write (4 MiB).
const SLICES_MAX: usize = 256;
