//! Hashes a file while it is written, and keeps its BLAKE3 hash tree.
//!
//! The tree is needed to send the file in verified parts, so keeping it saves reading the file
//! again.

use std::io::Write;
use std::ops::RangeInclusive;

use blake3::Hasher;
use blake3::hazmat::{
    ChainingValue, HasherExt, Mode, merge_subtrees_non_root, merge_subtrees_root,
};
use muster_proto::Digest;
use muster_proto::wire::bulk::GROUP_BYTES;

use super::ContentStore;
use super::proof::{PAIR_BYTES, PROOF_MODE};
use super::writer::TempFile;

/// An incremental hasher that also records the hash of each group of a large file.
#[derive(Debug)]
pub(super) struct TreeHasher {
    /// Hashes the current group, or the whole file if it is not hashed in groups.
    hasher: Hasher,
    /// Bytes until the current group is full.
    group_bytes_left: u64,
    /// Hashes of the completed groups.
    group_hashes: Vec<ChainingValue>,
    /// The file offset of the first group.
    offset: u64,
}

/// A file's digest and the hash pairs of its tree.
#[derive(Debug)]
pub(super) struct TreeHash {
    pub(super) digest: Digest,
    /// The hash pairs in pre-order. Empty if the file's size is outside `GROUPED_FILE_SIZES`.
    pairs: Vec<u8>,
}

impl TreeHasher {
    /// Creates a hasher for a file whose expected length is `bytes`.
    pub(super) fn new(bytes: u64) -> Self {
        let is_grouped = GROUPED_FILE_SIZES.contains(&bytes);
        Self {
            hasher: Hasher::new(),
            group_bytes_left: if is_grouped { GROUP_BYTES } else { u64::MAX },
            group_hashes: Vec::new(),
            offset: 0,
        }
    }

    /// Starts hashing in the middle of a file, at the group that begins at `offset`.
    pub(super) fn from_offset(offset: u64) -> Self {
        let mut hasher = Hasher::new();
        hasher.set_input_offset(offset);
        Self { hasher, group_bytes_left: GROUP_BYTES, group_hashes: Vec::new(), offset }
    }

    pub(super) fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.group_bytes_left == 0 {
                self.group_hashes.push(self.hasher.finalize_non_root());
                // Create a new hasher, because `reset` would keep the old input offset.
                self.hasher = Hasher::new();
                let hashed_bytes = self.group_hashes.len() as u64 * GROUP_BYTES;
                self.hasher.set_input_offset(self.offset + hashed_bytes);
                self.group_bytes_left = GROUP_BYTES;
            }
            let count = usize::try_from(self.group_bytes_left)
                .map_or(bytes.len(), |bytes_left| bytes_left.min(bytes.len()));
            let (piece, rest) = bytes.split_at(count);
            self.hasher.update(piece);
            self.group_bytes_left -= count as u64;
            bytes = rest;
        }
    }

    pub(super) fn finish(self) -> TreeHash {
        if self.group_hashes.is_empty() {
            return TreeHash {
                digest: Digest(*self.hasher.finalize().as_bytes()),
                pairs: Vec::new(),
            };
        }
        TreeHash::from_groups(&self.into_groups())
    }

    /// Returns the hashes of the groups. The last group may be short.
    pub(super) fn into_groups(mut self) -> Vec<ChainingValue> {
        self.group_hashes.push(self.hasher.finalize_non_root());
        self.group_hashes
    }
}

impl TreeHash {
    /// Combines the hashes of two or more groups.
    pub(super) fn from_groups(groups: &[ChainingValue]) -> TreeHash {
        let mut pairs = vec![0; (groups.len() - 1) * PAIR_BYTES];
        let [left, right] = merge_groups(groups, &mut pairs);
        let root = merge_subtrees_root(&left, &right, Mode::Hash);
        TreeHash { digest: Digest(*root.as_bytes()), pairs }
    }
}

/// Writes the hash pairs of two or more groups in pre-order, and returns the topmost pair.
fn merge_groups(groups: &[ChainingValue], pairs: &mut [u8]) -> [ChainingValue; 2] {
    // BLAKE3's left subtree covers the largest power of two below the group count, such as 4 of 6
    // groups. A subtree with n groups has n - 1 pairs.
    let left = groups.len().next_power_of_two() / 2;
    let (root_pair, subtree_pairs) = pairs.split_at_mut(PAIR_BYTES);
    let (left_pairs, right_pairs) = subtree_pairs.split_at_mut((left - 1) * PAIR_BYTES);
    let subtree_hash = |groups: &[ChainingValue], pairs| match groups {
        [group] => *group,
        _ => {
            let [left, right] = merge_groups(groups, pairs);
            merge_subtrees_non_root(&left, &right, Mode::Hash)
        }
    };
    let pair =
        [subtree_hash(&groups[..left], left_pairs), subtree_hash(&groups[left..], right_pairs)];
    root_pair.copy_from_slice(pair.as_flattened());
    pair
}

impl ContentStore {
    /// Writes a newly stored object's hash pairs to a separate file, the object's proof file.
    pub(super) fn store_hash_tree(&self, tree_hash: &TreeHash) {
        if tree_hash.pairs.is_empty() {
            return;
        }
        let result = TempFile::create(self).and_then(|mut temp| {
            temp.file.write_all(&tree_hash.pairs)?;
            temp.publish_as(&self.proof_path(tree_hash.digest), PROOF_MODE)
        });
        // If the pairs cannot be stored, for example on a full disk, they are computed on demand.
        drop(result);
    }
}

/// The file sizes that are hashed in groups. Smaller files are transferred whole, and larger files
/// would need more than 64 MiB of hash pairs in memory.
pub(super) const GROUPED_FILE_SIZES: RangeInclusive<u64> = 1 << 20..=16 << 30;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_pairs_match_recomputed_pairs() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContentStore::open(dir.path()).unwrap();
        let group = GROUP_BYTES as usize;
        for bytes in [64, 65, 67, 96, 100, 127, 128, 130].map(|groups| groups * group) {
            for bytes in [bytes, bytes + 1, bytes + group - 1] {
                let contents: Vec<u8> = (0..bytes).map(|index| (index / 1000) as u8).collect();
                let mut writer = store.writer(bytes as u64).unwrap();
                for piece in contents.chunks(70_001) {
                    writer.write_all(piece).unwrap();
                }
                let (digest, _) = writer.finish(None).unwrap();
                assert_eq!(digest.0, *blake3::hash(&contents).as_bytes());
                let stored_pairs = std::fs::read(store.proof_path(digest)).unwrap();
                std::fs::remove_file(store.proof_path(digest)).unwrap();
                // This recomputes the missing proof file from the contents.
                store.open_parts(digest, &[]).unwrap();
                let computed = std::fs::read(store.proof_path(digest)).unwrap();
                assert!(stored_pairs == computed, "{bytes} bytes");
            }
        }
    }

    #[test]
    fn digest_is_correct_for_a_file_shorter_than_announced() {
        for bytes in [0, 1, GROUP_BYTES as usize, GROUP_BYTES as usize + 1] {
            let contents = vec![7; bytes];
            let mut tree_hasher = TreeHasher::new(*GROUPED_FILE_SIZES.start());
            tree_hasher.update(&contents);
            assert_eq!(tree_hasher.finish().digest.0, *blake3::hash(&contents).as_bytes());
        }
    }
}
