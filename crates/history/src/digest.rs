//! Short digests, which records use to identify tasks and files.

use muster_proto::Digest;
use serde::Serialize;

/// Returns the first 64 bits of the BLAKE3 hash of `value`'s JSON form.
pub fn short_digest(value: &impl Serialize) -> u64 {
    let mut digest = [0; 8];
    // Serializing strings, numbers and lists cannot fail.
    let bytes = serde_json::to_vec(value).unwrap_or_default();
    digest.copy_from_slice(&blake3::hash(&bytes).as_bytes()[..8]);
    u64::from_le_bytes(digest)
}

/// Returns the first 64 bits of a file's digest, which is what records store.
pub fn truncate_digest(digest: Digest) -> u64 {
    digest.0.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}
