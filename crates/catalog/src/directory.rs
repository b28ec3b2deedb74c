//! The directory: the replicated state machine, the same on every replica.
//!
//! It has no clock and does not know the replicas. Leases end by a command that the leader
//! proposes, and each command is applied at its position in the log. Every command has a reply,
//! whatever its bytes, and every collection has a limit. Each change updates a hash of the state,
//! so that replicas can compare (C7).

mod claims;
mod keys;
mod primaries;
mod sessions;
mod snapshot;
mod views;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_proto::catalog::{
    CatalogCommand, Change, CommandId, CommandReply, Grant, Item, Key, KeyKind, Precondition,
    Refusal, Revision, Value,
};
use muster_proto::limits::{CHANGES_KEPT_MAX, DIRECTORY_BYTES_MAX, ITEMS_PER_KIND_MAX};
use muster_proto::{Peer, Role, Span};
use serde::{Deserialize, Serialize};

pub(crate) use keys::{member_key, token_key};
pub use snapshot::InvalidSnapshot;

use keys::{hash_and_size, hash_of};
use sessions::Session;

/// The newest version of the command semantics that this release knows; see [`CatalogCommand::SetCommandVersion`].
pub const COMMAND_VERSION: u16 = 3;

/// A command as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The issuer of the command, as identified by its certificate.
    pub requester: Peer,
    /// The command's id; none for [`CatalogCommand::OpenSession`] and for commands of the catalog itself.
    pub id: Option<CommandId>,
    pub command: CatalogCommand,
}

/// The replicated state.
#[derive(Clone, Debug)]
pub struct Directory {
    command_version: u16,
    revision: Revision,
    items: BTreeMap<Key, Item>,
    sessions: BTreeMap<u64, Session>,
    /// Sessions by their last use, to drop the least recent; derived from `sessions`.
    sessions_by_use: BTreeSet<(u64, u64)>,
    /// `sessions_by_use`, split by client.
    sessions_by_owner: BTreeMap<Peer, BTreeSet<(u64, u64)>>,
    /// The number of items of each kind; derived from `items`.
    count_by_kind: BTreeMap<KeyKind, usize>,
    /// Encoded bytes of all items; derived from `items`.
    item_bytes: u64,
    /// The sum of the hashes of all items and sessions.
    hash_sum: u64,
    /// The latest changes, for watches. Not part of the state: a restored snapshot starts without them.
    changes: VecDeque<Change>,
}

impl Default for Directory {
    fn default() -> Self {
        Self {
            command_version: COMMAND_VERSION_FIRST,
            revision: Revision(0),
            items: BTreeMap::new(),
            sessions: BTreeMap::new(),
            sessions_by_use: BTreeSet::new(),
            sessions_by_owner: BTreeMap::new(),
            count_by_kind: BTreeMap::new(),
            item_bytes: 0,
            hash_sum: 0,
            changes: VecDeque::new(),
        }
    }
}

impl Directory {
    /// Applies the command of the entry at `index` and returns its reply. Costs O(log items).
    pub fn apply(&mut self, index: u64, proposal: &Proposal) -> CommandReply {
        let by = &proposal.requester;
        match (proposal.id, &proposal.command) {
            (_, CatalogCommand::OpenSession) => self.open_session(index, by),
            (Some(op), command) => self.run_once(index, op, by, command),
            // Only the catalog's own commands have no id, because they can be applied twice.
            (None, command) if by.role == Role::Catalog => self.run_command(by, command),
            (None, _) => CommandReply::Refused(Refusal::NotAllowed),
        }
    }

    /// Returns the revision of the last change.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the version of the command semantics. Beyond [`COMMAND_VERSION`] this release must stop.
    pub fn command_version(&self) -> u16 {
        self.command_version
    }

    /// Returns a hash of the whole state. Costs O(1).
    pub fn hash(&self) -> u64 {
        let rest = [
            self.hash_sum,
            self.revision.0,
            u64::from(self.command_version),
        ];
        hash_of(&rest)
    }

    pub fn get(&self, key: &Key) -> Option<&Item> {
        self.items.get(key)
    }

    /// Returns the leased items: key, number of renewals and length of the lease.
    pub fn leases(&self) -> impl Iterator<Item = (&Key, u64, Span)> {
        let leased = |(key, item): (_, &Item)| item.lease.map(|lease| (key, item.renewals, lease));
        self.items.iter().filter_map(leased)
    }

    fn run_command(&mut self, by: &Peer, command: &CatalogCommand) -> CommandReply {
        if !command.is_within() {
            return CommandReply::Refused(Refusal::Malformed);
        }
        if command.version() > self.command_version {
            return CommandReply::Refused(Refusal::NeedsUpgrade);
        }
        if let CatalogCommand::Register { key, .. }
        | CatalogCommand::Renew { key, .. }
        | CatalogCommand::Remove { key } = command
            && let Err(refusal) = self.check_unclaimed(by, key)
        {
            return CommandReply::Refused(refusal);
        }
        let done = match command {
            CatalogCommand::Claim {
                key,
                value,
                lease,
                claim,
                replaces,
            } => self.claim(by, key, value, *lease, claim, *replaces),
            CatalogCommand::Release { key, master, epoch } => {
                self.release(by, key, *master, *epoch)
            }
            CatalogCommand::SetPrimary {
                master,
                record,
                expect,
            } => self.set_primary(by, *master, record, *expect),
            CatalogCommand::Register { key, value, lease } => self.register(by, key, value, *lease),
            CatalogCommand::Renew { key, value } => self.renew(by, key, value.as_ref()),
            CatalogCommand::Remove { key } => self.remove(by, key),
            CatalogCommand::Invite { hash, grant, lease } => self.invite(by, hash, grant, *lease),
            CatalogCommand::Redeem { hash } => return self.redeem(hash),
            CatalogCommand::MoveReplica { node, addresses } => {
                return self.move_member(by, *node, addresses);
            }
            CatalogCommand::Put { key, value, expect } => self.put_setting(by, key, value, *expect),
            CatalogCommand::Delete { key, expect } => self.delete(by, key, *expect),
            CatalogCommand::SetCommandVersion { version } => self.set_command_version(by, *version),
            CatalogCommand::Expire { key, renewals } => self.expire(by, key, *renewals),
            CatalogCommand::OpenSession | CatalogCommand::CheckHash { .. } => Ok(0),
        };
        match done {
            Ok(version) => CommandReply::Done {
                revision: self.revision,
                version,
            },
            Err(refusal) => CommandReply::Refused(refusal),
        }
    }

    fn register(&mut self, by: &Peer, key: &Key, value: &Value, lease: Span) -> CommandResult {
        let is_role = match key.kind {
            KeyKind::Project => matches!(by.role, Role::Master | Role::User),
            KeyKind::Site | KeyKind::Foreman => by.role == Role::Foreman,
            KeyKind::Token
            | KeyKind::Revocation
            | KeyKind::Weight
            | KeyKind::Setting
            | KeyKind::Claim
            | KeyKind::Primary
            | KeyKind::Member => false,
        };
        require_allowed(is_role)?;
        let Some(old) = self.items.get(key) else {
            let item = self.new_item(by, value.clone(), Some(lease));
            return self
                .check_room(key, &item)
                .map(|()| self.insert_item(key.clone(), item));
        };
        let item = self.renewed_item(by, key, old, Some(value), Some(lease))?;
        Ok(self.renew_item(key, item))
    }

    fn renew(&mut self, by: &Peer, key: &Key, value: Option<&Value>) -> CommandResult {
        let old = self.items.get(key).ok_or(Refusal::NotFound)?;
        let item = self.renewed_item(by, key, old, value, old.lease)?;
        Ok(self.renew_item(key, item))
    }

    /// Returns an item as renewed by its owner.
    fn renewed_item(
        &self,
        by: &Peer,
        key: &Key,
        old: &Item,
        value: Option<&Value>,
        lease: Option<Span>,
    ) -> Result<Item, Refusal> {
        let leased = matches!(
            key.kind,
            KeyKind::Project | KeyKind::Site | KeyKind::Foreman
        );
        require_allowed(leased)?;
        // All foremen of a site may update the site; any other name has one owner.
        let shared =
            key.kind == KeyKind::Site && old.owner.site == by.site && by.role == Role::Foreman;
        if old.owner != *by && !shared {
            return Err(Refusal::OwnedByOther);
        }
        if let (Value::Project(old), Some(Value::Project(new))) = (&old.value, value)
            && new.epoch < old.epoch
        {
            return Err(Refusal::Outdated);
        }
        let mut item = old.clone();
        item.lease = lease;
        item.renewals += 1;
        if let Some(value) = value.filter(|value| **value != old.value) {
            item.value = value.clone();
            item.version += 1;
            item.changed = Revision(self.revision.0 + 1);
        }
        self.check_room(key, &item).map(|()| item)
    }

    fn remove(&mut self, by: &Peer, key: &Key) -> CommandResult {
        require_allowed(!matches!(
            key.kind,
            KeyKind::Member | KeyKind::Claim | KeyKind::Primary
        ))?;
        let item = self.items.get(key).ok_or(Refusal::NotFound)?;
        if item.owner != *by && by.role != Role::User {
            return Err(Refusal::OwnedByOther);
        }
        self.remove_item(key);
        Ok(0)
    }

    fn invite(&mut self, by: &Peer, hash: &[u8; 32], grant: &Grant, lease: Span) -> CommandResult {
        require_allowed(by.role == Role::User)?;
        let key = token_key(hash);
        if self.items.contains_key(&key) {
            return Err(Refusal::OwnedByOther);
        }
        let item = self.new_item(by, Value::Token(grant.clone()), Some(lease));
        self.check_room(&key, &item)
            .map(|()| self.insert_item(key, item))
    }

    fn redeem(&mut self, hash: &[u8; 32]) -> CommandReply {
        let key = token_key(hash);
        let value = self.items.get(&key).map(|item| item.value.clone());
        let Some(Value::Token(grant)) = value else {
            return CommandReply::Refused(Refusal::NotFound);
        };
        self.remove_item(&key);
        CommandReply::Granted { grant }
    }

    fn put_setting(
        &mut self,
        by: &Peer,
        key: &Key,
        value: &Value,
        expect: Precondition,
    ) -> CommandResult {
        self.check_may_set(by, key, expect)?;
        let Some(old) = self.items.get(key) else {
            let item = self.new_item(by, value.clone(), None);
            return self
                .check_room(key, &item)
                .map(|()| self.insert_item(key.clone(), item));
        };
        let item = Item {
            value: value.clone(),
            changed: Revision(self.revision.0 + 1),
            version: old.version + 1,
            ..old.clone()
        };
        self.check_room(key, &item)
            .map(|()| self.insert_item(key.clone(), item))
    }

    fn delete(&mut self, by: &Peer, key: &Key, expect: Precondition) -> CommandResult {
        self.check_may_set(by, key, expect)?;
        if !self.items.contains_key(key) {
            return Err(Refusal::NotFound);
        }
        self.remove_item(key);
        Ok(0)
    }

    fn check_may_set(&self, by: &Peer, key: &Key, expect: Precondition) -> Result<(), Refusal> {
        require_allowed(by.role == Role::User)?;
        require_allowed(matches!(
            key.kind,
            KeyKind::Setting | KeyKind::Weight | KeyKind::Revocation
        ))?;
        let version = self.items.get(key).map_or(0, |item| item.version);
        let is_met = match expect {
            Precondition::Any => true,
            Precondition::Absent => version == 0,
            Precondition::Version(wanted) => version == wanted,
        };
        is_met
            .then_some(())
            .ok_or(Refusal::VersionMismatch { version })
    }

    fn set_command_version(&mut self, by: &Peer, version: u16) -> CommandResult {
        require_allowed(matches!(by.role, Role::User | Role::Catalog))?;
        if version != self.command_version.saturating_add(1) {
            return Err(Refusal::Outdated);
        }
        self.command_version = version;
        Ok(0)
    }

    fn expire(&mut self, by: &Peer, key: &Key, renewals: u64) -> CommandResult {
        require_allowed(by.role == Role::Catalog)?;
        let item = self.items.get(key).ok_or(Refusal::NotFound)?;
        if item.lease.is_none() || item.renewals != renewals {
            return Err(Refusal::AlreadySuperseded);
        }
        self.remove_item(key);
        Ok(0)
    }

    fn new_item(&self, by: &Peer, value: Value, lease: Option<Span>) -> Item {
        let next = Revision(self.revision.0 + 1);
        Item {
            value,
            owner: by.clone(),
            lease,
            renewals: 0,
            created: next,
            changed: next,
            version: 1,
        }
    }

    /// Checks that `item` fits in place of the current item of `key`.
    fn check_room(&self, key: &Key, item: &Item) -> Result<(), Refusal> {
        let old = self.items.get(key).map(|old| hash_and_size(key, old).1);
        let count = self.count_by_kind.get(&key.kind).copied().unwrap_or(0);
        let bytes = self.item_bytes - old.unwrap_or(0) + hash_and_size(key, item).1;
        let is_full = old.is_none() && count >= ITEMS_PER_KIND_MAX || bytes > DIRECTORY_BYTES_MAX;
        (!is_full).then_some(()).ok_or(Refusal::Full)
    }

    /// Stores a renewed item. The revision advances only if the value has changed.
    fn renew_item(&mut self, key: &Key, item: Item) -> u64 {
        if item.changed > self.revision {
            return self.insert_item(key.clone(), item);
        }
        let version = item.version;
        self.replace_raw(key, Some(item));
        version
    }

    fn insert_item(&mut self, key: Key, item: Item) -> u64 {
        let version = item.version;
        self.replace_raw(&key, Some(item.clone()));
        self.add_change(key, Some(item));
        version
    }

    fn remove_item(&mut self, key: &Key) {
        self.replace_raw(key, None);
        self.add_change(key.clone(), None);
        self.remove_claim(key);
    }

    /// Replaces the item of `key` and updates the derived values.
    fn replace_raw(&mut self, key: &Key, item: Option<Item>) {
        let count = self.count_by_kind.entry(key.kind).or_insert(0);
        if let Some(old) = self.items.remove(key) {
            let (hash, bytes) = hash_and_size(key, &old);
            self.hash_sum = self.hash_sum.wrapping_sub(hash);
            self.item_bytes -= bytes;
            *count -= 1;
        }
        if let Some(item) = item {
            let (hash, bytes) = hash_and_size(key, &item);
            self.hash_sum = self.hash_sum.wrapping_add(hash);
            self.item_bytes += bytes;
            *count += 1;
            self.items.insert(key.clone(), item);
        }
    }

    fn add_change(&mut self, key: Key, item: Option<Item>) {
        self.revision.0 += 1;
        if self.changes.len() >= CHANGES_KEPT_MAX {
            self.changes.pop_front();
        }
        self.changes.push_back(Change {
            revision: self.revision,
            key,
            item,
        });
    }
}

/// The version of the item after a command, or the reason for its refusal.
type CommandResult = Result<u64, Refusal>;

fn require_allowed(is_allowed: bool) -> Result<(), Refusal> {
    is_allowed.then_some(()).ok_or(Refusal::NotAllowed)
}

/// The command version of a new directory.
const COMMAND_VERSION_FIRST: u16 = 1;
