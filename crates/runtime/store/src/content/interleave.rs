//! Builds a verifiable stream when a file's data and its proofs come from different sources.
//!
//! For example, a foreman downloads the data from a URL, and gets the proofs from its master.
//!
//! In the stream, each pair precedes the groups that it verifies.

use std::ops::Range;

use bao_tree::iter::{BaoChunk, ResponseIter};

use super::HashTree;
use super::proof::PAIR_BYTES;

/// Merges file data and its hash pairs into the stream that a
/// [`VerifiedWriter`](super::VerifiedWriter) for the same groups expects.
#[derive(Debug)]
pub struct ProofInterleaver {
    items: ResponseIter,
    next: Option<BaoChunk>,
    /// How many bytes of the current group have been added.
    group_offset: usize,
    pairs: Vec<u8>,
    /// How many bytes of `pairs` have been written to the stream.
    pairs_used: usize,
}

impl ProofInterleaver {
    /// Creates an interleaver for `groups`. [`PartsReader::pairs`](super::PartsReader::pairs)
    /// provides `pairs`.
    pub fn new(tree: HashTree, groups: &Range<u64>, pairs: Vec<u8>) -> Self {
        let groups = std::slice::from_ref(groups);
        let mut items = ResponseIter::new(tree.bao_tree(), tree.chunks(groups));
        Self { next: items.next(), items, group_offset: 0, pairs, pairs_used: 0 }
    }

    /// Returns whether all groups have been added.
    pub fn is_done(&self) -> bool {
        self.next.is_none()
    }

    /// Adds the file's next bytes. Returns the next part of the stream, and the number of bytes
    /// consumed. Bytes beyond the last group are not consumed.
    pub fn add(&mut self, contents: &[u8]) -> (Vec<u8>, usize) {
        let mut stream = Vec::with_capacity(contents.len() + contents.len() / 128 + PAIR_BYTES);
        let mut consumed = 0;
        while let Some(item) = &self.next {
            match item {
                BaoChunk::Parent { .. } => {
                    let pair = self.pairs.get(self.pairs_used..self.pairs_used + PAIR_BYTES);
                    // Missing pairs are replaced by zeros, which fail verification.
                    stream.extend_from_slice(pair.unwrap_or(&[0; PAIR_BYTES]));
                    self.pairs_used += PAIR_BYTES;
                }
                BaoChunk::Leaf { size, .. } => {
                    let count = (size - self.group_offset).min(contents.len() - consumed);
                    stream.extend_from_slice(&contents[consumed..consumed + count]);
                    consumed += count;
                    self.group_offset += count;
                    if self.group_offset < *size {
                        break;
                    }
                    self.group_offset = 0;
                }
            }
            self.next = self.items.next();
        }
        (stream, consumed)
    }
}
