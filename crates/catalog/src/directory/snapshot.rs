//! Encodes and decodes snapshots of the catalog's directory. A snapshot starts with a checksum, so
//! that corruption is detected (C5 in `docs/reference/guarantees.md`).
//!
//! Also has `Directory::check`, which asserts that the directory's derived data is consistent.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::catalog::{Item, Key, Revision};
use serde::{Deserialize, Serialize};

use super::Directory;
use super::keys::{encode, hash_and_size, hash_of};
use super::sessions::{Session, SessionUse};

/// An error from decoding a directory snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSnapshot {
    /// The checksum does not match.
    #[error("a snapshot of the directory is damaged")]
    Damaged,
    /// The checksum matches, but the contents are malformed.
    #[error("a malformed snapshot of the directory")]
    Malformed,
    /// A newer release wrote the snapshot.
    #[error("a snapshot of the directory of schema {schema}: written by a newer release")]
    Newer { schema: u8 },
}

impl Directory {
    /// Encodes the state: a checksum of 32 bytes, the schema, the items and sessions. Costs O(state).
    pub fn to_snapshot(&self) -> Vec<u8> {
        let mut bytes = vec![0; CHECKSUM_BYTES];
        bytes.push(SCHEMA);
        let state = v1::EncodedState {
            command_version: self.command_version,
            revision: self.revision,
            items: &self.items,
            sessions: &self.sessions,
        };
        bytes.extend(encode(&state));
        let checksum = blake3::hash(&bytes[CHECKSUM_BYTES..]);
        bytes[..CHECKSUM_BYTES].copy_from_slice(checksum.as_bytes());
        bytes
    }

    /// Decodes the output of [`Directory::to_snapshot`]. The bytes may come from an untrusted peer.
    ///
    /// # Errors
    /// Fails if the bytes are damaged, malformed or were written by a newer release.
    pub fn from_snapshot(bytes: &[u8]) -> Result<Self, InvalidSnapshot> {
        let (checksum, body) =
            bytes.split_at_checked(CHECKSUM_BYTES).ok_or(InvalidSnapshot::Damaged)?;
        if blake3::hash(body).as_bytes() != checksum {
            return Err(InvalidSnapshot::Damaged);
        }
        let (schema, payload) = body.split_first().ok_or(InvalidSnapshot::Malformed)?;
        if *schema != SCHEMA {
            return Err(InvalidSnapshot::Newer { schema: *schema });
        }
        let Ok((decoded, [])) = postcard::take_from_bytes::<v1::DecodedState>(payload) else {
            return Err(InvalidSnapshot::Malformed);
        };
        let mut directory = Self {
            command_version: decoded.command_version,
            revision: decoded.revision,
            ..Self::default()
        };
        for (key, item) in decoded.items {
            let counters = [item.version, item.renewals, decoded.revision.0];
            if item.value.kind() != key.kind || counters.iter().any(|count| *count > COUNT_MAX) {
                return Err(InvalidSnapshot::Malformed);
            }
            directory.replace_raw(&key, Some(item));
        }
        for (number, session) in decoded.sessions {
            directory.insert_session(number, session);
        }
        Ok(directory)
    }

    /// Checks that the hash, counters and indexes match the items and sessions. Costs O(state).
    ///
    /// # Panics
    /// Panics if a derived value does not match the state.
    pub fn check(&self) {
        let mut sum = 0_u64;
        let mut bytes = 0;
        let mut counts = BTreeMap::new();
        for (key, item) in &self.items {
            let encoded = hash_and_size(key, item);
            sum = sum.wrapping_add(encoded.hash);
            bytes += encoded.bytes;
            *counts.entry(key.kind).or_insert(0_usize) += 1;
            assert!(item.created <= item.changed, "{key:?} changed before it was created");
            assert!(item.changed <= self.revision, "{key:?} changed after the current revision");
        }
        let sessions_by_use: BTreeSet<SessionUse> = self
            .sessions
            .iter()
            .map(|(number, session)| SessionUse { log_index: session.last_used, number: *number })
            .collect();
        let owner_entries = self.sessions_by_owner.values().flatten().copied();
        assert_eq!(
            owner_entries.collect::<BTreeSet<_>>(),
            sessions_by_use,
            "sessions_by_owner lists every session"
        );
        for session in &self.sessions {
            sum = sum.wrapping_add(hash_of(&session));
        }
        assert_eq!(self.hash_sum, sum, "the hash follows from the state");
        assert_eq!(self.item_bytes, bytes, "the bytes follow from the items");
        assert_eq!(self.sessions_by_use, sessions_by_use, "sessions_by_use matches the sessions");
        let nonzero_counts = self.count_by_kind.iter().filter(|(_, count)| **count > 0);
        assert!(nonzero_counts.eq(counts.iter()), "the counts follow from the items");
        let changes_with_revisions = self.changes.iter().rev().zip((0..=self.revision.0).rev());
        changes_with_revisions.for_each(|(change, expected)| {
            assert_eq!(change.revision.0, expected, "changes have no gaps")
        });
    }
}

/// Version 1 of the snapshot format. It must not change once released.
mod v1 {
    use super::{BTreeMap, Deserialize, Item, Key, Revision, Serialize, Session};

    #[derive(Serialize)]
    pub(super) struct EncodedState<'a> {
        pub(super) command_version: u16,
        pub(super) revision: Revision,
        pub(super) items: &'a BTreeMap<Key, Item>,
        pub(super) sessions: &'a BTreeMap<u64, Session>,
    }

    #[derive(Deserialize)]
    pub(super) struct DecodedState {
        pub(super) command_version: u16,
        pub(super) revision: Revision,
        pub(super) items: BTreeMap<Key, Item>,
        pub(super) sessions: BTreeMap<u64, Session>,
    }
}

const CHECKSUM_BYTES: usize = 32;
const SCHEMA: u8 = 1;
/// The largest counter value accepted in a snapshot. Real counters only grow by one at a time, so
/// they never get near this value.
const COUNT_MAX: u64 = 1 << 60;
