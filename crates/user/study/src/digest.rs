//! Short digests, which records use to identify tasks and files.

use muster_proto::Digest;
use serde::Serialize;

/// Returns the first 64 bits of the BLAKE3 hash of `value`'s JSON form.
pub fn short_digest(value: &impl Serialize) -> u64 {
    // Serializing strings, numbers and lists cannot fail.
    u64::from_le_bytes(hash_prefix(&serde_json::to_vec(value).unwrap_or_default()))
}

/// Returns the first `N` bytes of the BLAKE3 hash of `bytes`.
pub fn hash_prefix<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let hash = blake3::hash(bytes);
    std::array::from_fn(|index| hash.as_bytes()[index])
}

/// Returns the first 64 bits of a file's digest, which is what records store.
pub fn truncate_digest(digest: Digest) -> u64 {
    digest.0.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}
