//! Helpers of the catalog's directory: updates to member entries, key construction, and item
//! hashing. A member entry is the directory item that holds the identity and addresses of one
//! catalog replica.

use std::collections::BTreeSet;

use muster_proto::Peer;
use muster_proto::catalog::{CommandReply, Item, Key, KeyKind, Member, NodeId, Refusal, Value};
use serde::Serialize;

use super::Directory;

impl Directory {
    /// Replaces the addresses of the member `node`. A member may only change its own addresses.
    pub(super) fn set_member_addresses(
        &mut self,
        requester: &Peer,
        node: NodeId,
        addresses: &[String],
    ) -> CommandReply {
        let key = member_key(node);
        let Some(Value::Member(member)) = self.get(&key).map(|item| &item.value) else {
            return CommandReply::Refused(Refusal::NotFound);
        };
        if member.peer != *requester {
            return CommandReply::Refused(Refusal::NotAllowed);
        }
        let member = Member { addresses: addresses.to_vec(), ..member.clone() };
        let item = self.new_item(requester, Value::Member(member), None);
        let version = item.version;
        self.insert_item(key, item);
        let revision = self.revision();
        CommandReply::Done { revision, version }
    }

    /// Updates the member entries after a membership change. Removes the entry of each replica that
    /// is not in `nodes`, and adds an entry for `new_member` if that replica is in `nodes`.
    pub(crate) fn set_members(
        &mut self,
        requester: &Peer,
        nodes: &BTreeSet<NodeId>,
        new_member: Option<&Member>,
    ) {
        let first_member_key = member_key(NodeId(0));
        let is_gone = |key: &Key| !nodes.iter().any(|node| member_key(*node) == *key);
        let keys = self.items.range(first_member_key..).map(|(key, _)| key);
        let members = keys.take_while(|key| key.kind == KeyKind::Member);
        let gone: Vec<Key> = members.filter(|key| is_gone(key)).cloned().collect();
        gone.iter().for_each(|key| self.remove_item(key));
        if let Some(member) = new_member.filter(|member| nodes.contains(&member.node)) {
            let item = self.new_item(requester, Value::Member(member.clone()), None);
            self.insert_item(member_key(member.node), item);
        }
    }
}

/// Returns the key of a replica's member entry.
pub(crate) fn member_key(node: NodeId) -> Key {
    Key { kind: KeyKind::Member, name: format!("{:016x}", node.0) }
}

pub(crate) fn token_key(hash: &[u8; 32]) -> Key {
    Key { kind: KeyKind::Token, name: muster_proto::Digest(*hash).to_string() }
}

/// What an item adds to the directory's hash and size.
#[derive(Clone, Copy, Debug)]
pub(super) struct HashAndSize {
    pub hash: u64,
    pub bytes: u64,
}

/// Returns the hash of an item with its key, and its encoded size.
pub(super) fn hash_and_size(key: &Key, item: &Item) -> HashAndSize {
    let bytes = encode(&(key, item));
    HashAndSize { hash: short_hash(&bytes), bytes: bytes.len() as u64 }
}

pub(super) fn hash_of(value: &impl Serialize) -> u64 {
    short_hash(&encode(value))
}

pub(super) fn short_hash(bytes: &[u8]) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(bytes).as_bytes();
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("plain data always serializes")
}
