//! The directory: the key-value state that Raft replicates to every catalog replica.
//!
//! The directory changes only by applying commands in log order. Every command gets a reply, even a
//! malformed command, and every collection is bounded. Each change updates a hash of the state, so
//! that replicas can detect divergence (C7 in `docs/reference/guarantees.md`). A client sends its
//! commands within a *session*, so that a retry is not applied twice.
//!
//! An item may have a *lease*: it is then removed unless its owner renews it in time. The directory
//! never reads a clock, so the leader proposes an `Expire` command when a lease runs out.
//!
//! There are two counters:
//!
//! - The *revision* counts the changes to the whole directory.
//! - An item's *version* counts the changes to that item.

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

use keys::{HashAndSize, hash_and_size, hash_of};
use sessions::{Session, SessionUse};

/// A command as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The issuer of the command, as identified by its certificate.
    pub requester: Peer,
    /// Identifies the command so that a retry is not applied twice. `None` for
    /// [`CatalogCommand::OpenSession`] and for commands that the catalog itself issues.
    pub id: Option<CommandId>,
    pub command: CatalogCommand,
}

/// The replicated state.
#[derive(Clone, Debug)]
pub struct Directory {
    /// A counter that enables nothing. It is part of the hash, which stored logs check when they
    /// are replayed.
    command_version: u16,
    revision: Revision,
    items: BTreeMap<Key, Item>,
    sessions: BTreeMap<u64, Session>,
    /// The last use of each entry in `sessions`, for LRU eviction.
    sessions_by_use: BTreeSet<SessionUse>,
    /// The same entries as in `sessions_by_use`, grouped by the client that owns the session.
    sessions_by_owner: BTreeMap<Peer, BTreeSet<SessionUse>>,
    /// The number of items of each kind; derived from `items`.
    count_by_kind: BTreeMap<KeyKind, usize>,
    /// Encoded bytes of all items; derived from `items`.
    item_bytes: u64,
    /// The sum of the hashes of all items and sessions.
    hash_sum: u64,
    /// The most recent changes, for clients that watch the directory. Snapshots do not include
    /// them.
    changes: VecDeque<Change>,
}

impl Default for Directory {
    fn default() -> Self {
        Self {
            command_version: 1,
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

/// An item that expires unless its lease is renewed.
#[derive(Clone, Copy, Debug)]
pub struct LeasedItem<'a> {
    pub key: &'a Key,
    pub renewals: u64,
    pub lease: Span,
}

impl Directory {
    /// Applies the command of the entry at `index` and returns its reply. Costs O(log items).
    pub fn apply(&mut self, index: u64, proposal: &Proposal) -> CommandReply {
        let requester = &proposal.requester;
        match (proposal.id, &proposal.command) {
            (_, CatalogCommand::OpenSession) => self.open_session(index, requester),
            (Some(command_id), command) => self.run_once(index, command_id, requester, command),
            // Only the catalog's internal commands may omit the id, because they are idempotent.
            (None, command) if requester.role == Role::Catalog => {
                self.run_command(requester, command)
            }
            (None, _) => CommandReply::Refused(Refusal::NotAllowed),
        }
    }

    /// Returns the revision of the last change.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns a hash of the whole state. Costs O(1).
    pub fn hash(&self) -> u64 {
        let parts = [self.hash_sum, self.revision.0, u64::from(self.command_version)];
        hash_of(&parts)
    }

    pub fn get(&self, key: &Key) -> Option<&Item> {
        self.items.get(key)
    }

    /// Returns the key, renewal count and lease duration of each leased item.
    pub fn leases(&self) -> impl Iterator<Item = LeasedItem<'_>> {
        self.items.iter().filter_map(|(key, item)| {
            Some(LeasedItem { key, renewals: item.renewals, lease: item.lease? })
        })
    }

    fn run_command(&mut self, requester: &Peer, command: &CatalogCommand) -> CommandReply {
        // Refuse a command whose fields exceed their limits.
        if !command.is_within() {
            return CommandReply::Refused(Refusal::Malformed);
        }
        // A master can reserve a project name with `Claim`. These commands must not bypass that.
        if let CatalogCommand::Register { key, .. }
        | CatalogCommand::Renew { key, .. }
        | CatalogCommand::Remove { key } = command
            && let Err(refusal) = self.check_unclaimed(requester, key)
        {
            return CommandReply::Refused(refusal);
        }
        let result = match command {
            CatalogCommand::Claim { key, value, lease, claim, replaces } => {
                self.claim(requester, key, value, *lease, claim, *replaces)
            }
            CatalogCommand::Release { key, master, epoch } => {
                self.release(requester, key, *master, *epoch)
            }
            CatalogCommand::SetPrimary { master, record, expect: precondition } => {
                self.set_primary(requester, *master, record, *precondition)
            }
            CatalogCommand::Register { key, value, lease } => {
                self.register(requester, key, value, *lease)
            }
            CatalogCommand::Renew { key, value } => self.renew(requester, key, value.as_ref()),
            CatalogCommand::Remove { key } => self.remove(requester, key),
            CatalogCommand::Invite { hash, grant, lease } => {
                self.invite(requester, hash, grant, *lease)
            }
            CatalogCommand::Redeem { hash } => return self.redeem(hash),
            CatalogCommand::MoveReplica { node, addresses } => {
                return self.set_member_addresses(requester, *node, addresses);
            }
            CatalogCommand::Put { key, value, expect: precondition } => {
                self.put_setting(requester, key, value, *precondition)
            }
            CatalogCommand::Delete { key, expect: precondition } => {
                self.delete(requester, key, *precondition)
            }
            CatalogCommand::SetCommandVersion { version } => {
                self.set_command_version(requester, *version)
            }
            CatalogCommand::Expire { key, renewals } => self.expire(requester, key, *renewals),
            CatalogCommand::OpenSession | CatalogCommand::CheckHash { .. } => Ok(0),
        };
        match result {
            Ok(version) => CommandReply::Done { revision: self.revision, version },
            Err(refusal) => CommandReply::Refused(refusal),
        }
    }

    fn register(
        &mut self,
        requester: &Peer,
        key: &Key,
        value: &Value,
        lease: Span,
    ) -> CommandResult {
        let is_role_allowed = match key.kind {
            KeyKind::Project => matches!(requester.role, Role::Master | Role::User),
            KeyKind::Site | KeyKind::Foreman => requester.role == Role::Foreman,
            KeyKind::Token
            | KeyKind::Revocation
            | KeyKind::Weight
            | KeyKind::Setting
            | KeyKind::Claim
            | KeyKind::Primary
            | KeyKind::Member => false,
        };
        require_allowed(is_role_allowed)?;
        let Some(old) = self.items.get(key) else {
            let item = self.new_item(requester, value.clone(), Some(lease));
            return self.check_capacity(key, &item).map(|()| self.insert_item(key.clone(), item));
        };
        let item = self.renewed_item(requester, key, old, Some(value), Some(lease))?;
        Ok(self.renew_item(key, item))
    }

    fn renew(&mut self, requester: &Peer, key: &Key, value: Option<&Value>) -> CommandResult {
        let old = self.items.get(key).ok_or(Refusal::NotFound)?;
        let item = self.renewed_item(requester, key, old, value, old.lease)?;
        Ok(self.renew_item(key, item))
    }

    /// Returns a renewed copy of `old`, after checking that `requester` may renew it.
    fn renewed_item(
        &self,
        requester: &Peer,
        key: &Key,
        old: &Item,
        value: Option<&Value>,
        lease: Option<Span>,
    ) -> Result<Item, Refusal> {
        let is_leased_kind =
            matches!(key.kind, KeyKind::Project | KeyKind::Site | KeyKind::Foreman);
        require_allowed(is_leased_kind)?;
        // All foremen of a site may update the site; any other name has one owner.
        let is_shared_site = key.kind == KeyKind::Site
            && old.owner.site == requester.site
            && requester.role == Role::Foreman;
        if old.owner != *requester && !is_shared_site {
            return Err(Refusal::OwnedByOther);
        }
        // A master's epoch grows with each restart, so a lower epoch comes from an older process.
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
        self.check_capacity(key, &item).map(|()| item)
    }

    fn remove(&mut self, requester: &Peer, key: &Key) -> CommandResult {
        require_allowed(!matches!(key.kind, KeyKind::Member | KeyKind::Claim | KeyKind::Primary))?;
        let item = self.items.get(key).ok_or(Refusal::NotFound)?;
        if item.owner != *requester && requester.role != Role::User {
            return Err(Refusal::OwnedByOther);
        }
        self.remove_item(key);
        Ok(0)
    }

    /// Stores a one-time invitation token under its hash. `grant` is what the token's holder gets.
    fn invite(
        &mut self,
        requester: &Peer,
        hash: &[u8; 32],
        grant: &Grant,
        lease: Span,
    ) -> CommandResult {
        require_allowed(requester.role == Role::User)?;
        let key = token_key(hash);
        if self.items.contains_key(&key) {
            return Err(Refusal::OwnedByOther);
        }
        let item = self.new_item(requester, Value::Token(grant.clone()), Some(lease));
        self.check_capacity(&key, &item).map(|()| self.insert_item(key, item))
    }

    /// Consumes an invitation token and replies with its grant.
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
        requester: &Peer,
        key: &Key,
        value: &Value,
        precondition: Precondition,
    ) -> CommandResult {
        self.check_may_set(requester, key, precondition)?;
        let Some(old) = self.items.get(key) else {
            let item = self.new_item(requester, value.clone(), None);
            return self.check_capacity(key, &item).map(|()| self.insert_item(key.clone(), item));
        };
        let item = Item {
            value: value.clone(),
            changed: Revision(self.revision.0 + 1),
            version: old.version + 1,
            ..old.clone()
        };
        self.check_capacity(key, &item).map(|()| self.insert_item(key.clone(), item))
    }

    fn delete(&mut self, requester: &Peer, key: &Key, precondition: Precondition) -> CommandResult {
        self.check_may_set(requester, key, precondition)?;
        if !self.items.contains_key(key) {
            return Err(Refusal::NotFound);
        }
        self.remove_item(key);
        Ok(0)
    }

    fn check_may_set(
        &self,
        requester: &Peer,
        key: &Key,
        precondition: Precondition,
    ) -> Result<(), Refusal> {
        require_allowed(requester.role == Role::User)?;
        require_allowed(matches!(
            key.kind,
            KeyKind::Setting | KeyKind::Weight | KeyKind::Revocation
        ))?;
        let version = self.items.get(key).map_or(0, |item| item.version);
        let is_met = match precondition {
            Precondition::Any => true,
            Precondition::Absent => version == 0,
            Precondition::Version(expected) => version == expected,
        };
        is_met.then_some(()).ok_or(Refusal::VersionMismatch { version })
    }

    fn set_command_version(&mut self, requester: &Peer, version: u16) -> CommandResult {
        require_allowed(matches!(requester.role, Role::User | Role::Catalog))?;
        if version != self.command_version.saturating_add(1) {
            return Err(Refusal::Outdated);
        }
        self.command_version = version;
        Ok(0)
    }

    /// Removes an item whose lease has run out. `renewals` is the item's renewal count when the
    /// leader proposed the removal. If the count has changed, the owner has renewed the item since,
    /// and it stays.
    fn expire(&mut self, requester: &Peer, key: &Key, renewals: u64) -> CommandResult {
        require_allowed(requester.role == Role::Catalog)?;
        let item = self.items.get(key).ok_or(Refusal::NotFound)?;
        if item.lease.is_none() || item.renewals != renewals {
            return Err(Refusal::AlreadySuperseded);
        }
        self.remove_item(key);
        Ok(0)
    }

    fn new_item(&self, requester: &Peer, value: Value, lease: Option<Span>) -> Item {
        let next_revision = Revision(self.revision.0 + 1);
        Item {
            value,
            owner: requester.clone(),
            lease,
            renewals: 0,
            created: next_revision,
            changed: next_revision,
            version: 1,
        }
    }

    /// Checks that storing `item` under `key` keeps the directory within its count and size limits.
    fn check_capacity(&self, key: &Key, item: &Item) -> Result<(), Refusal> {
        let old_bytes = self.items.get(key).map(|old_item| hash_and_size(key, old_item).bytes);
        let count = self.count_by_kind.get(&key.kind).copied().unwrap_or(0);
        let total_bytes = self.item_bytes - old_bytes.unwrap_or(0) + hash_and_size(key, item).bytes;
        let is_full =
            old_bytes.is_none() && count >= ITEMS_PER_KIND_MAX || total_bytes > DIRECTORY_BYTES_MAX;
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

    /// Replaces or removes the item under `key`, and updates the hash and the counters. Does not
    /// advance the revision.
    fn replace_raw(&mut self, key: &Key, item: Option<Item>) {
        let count = self.count_by_kind.entry(key.kind).or_insert(0);
        if let Some(old) = self.items.remove(key) {
            let HashAndSize { hash, bytes } = hash_and_size(key, &old);
            self.hash_sum = self.hash_sum.wrapping_sub(hash);
            self.item_bytes -= bytes;
            *count -= 1;
        }
        if let Some(item) = item {
            let HashAndSize { hash, bytes } = hash_and_size(key, &item);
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
        self.changes.push_back(Change { revision: self.revision, key, item });
    }
}

/// The item's version after a command (0 if there is no item), or the reason why the command was
/// refused.
type CommandResult = Result<u64, Refusal>;

fn require_allowed(is_allowed: bool) -> Result<(), Refusal> {
    is_allowed.then_some(()).ok_or(Refusal::NotAllowed)
}
