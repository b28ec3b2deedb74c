//! Stores which process of a master is the primary.
//!
//! The master's *primary record* names the primary and says whether the standby is in sync. The
//! record remains after the lease on the project's name has expired.
//!
//! The catalog only provides compare-and-swap on the record's version. The rules for who may write
//! which record are in `muster-standby`.

use muster_proto::catalog::{Item, Key, KeyKind, PrimaryRecord, Refusal, Revision, Value};
use muster_proto::limits::PRIMARIES_MAX;
use muster_proto::{Epoch, MasterId, Peer, Role};

use super::{CommandResult, Directory, require_allowed};

impl Directory {
    /// Stores `record` if the current record has `expected_version`. Version 0 means that there is
    /// no record.
    pub(super) fn set_primary(
        &mut self,
        requester: &Peer,
        master: MasterId,
        record: &PrimaryRecord,
        expected_version: u64,
    ) -> CommandResult {
        require_allowed(requester.role == Role::Master && requester.name == record.project)?;
        let key = Key::of_primary(master);
        let version = self.items.get(&key).map_or(0, |item| item.version);
        if version != expected_version {
            return Err(Refusal::VersionMismatch { version });
        }
        if version == 0 {
            self.evict_primary_if_full()?;
        }
        let new = self.new_item(requester, Value::Primary(record.clone()), None);
        let item = Item {
            created: self.items.get(&key).map_or(new.created, |old| old.created),
            version: version + 1,
            ..new
        };
        self.check_capacity(&key, &item).map(|()| self.insert_item(key, item))
    }

    /// Returns whether the process of `master` that runs in `epoch` has been superseded by a newer
    /// primary.
    pub(super) fn has_later_primary(&self, master: MasterId, epoch: Epoch) -> bool {
        self.primary_of(master).is_some_and(|record| record.epoch > epoch)
    }

    /// Returns whether `master` has a standby that is in sync.
    pub(super) fn has_synced_standby(&self, master: MasterId) -> bool {
        self.primary_of(master).is_some_and(|record| record.standby.is_some())
    }

    fn primary_of(&self, master: MasterId) -> Option<&PrimaryRecord> {
        let Value::Primary(record) = &self.items.get(&Key::of_primary(master))?.value else {
            return None;
        };
        Some(record)
    }

    /// Evicts the oldest unused record if there are already `PRIMARIES_MAX` records. A record is
    /// unused if its master holds no project name and has no standby in sync.
    fn evict_primary_if_full(&mut self) -> Result<(), Refusal> {
        if self.count_by_kind.get(&KeyKind::Primary).is_none_or(|count| *count < PRIMARIES_MAX) {
            return Ok(());
        }
        let records =
            self.items.range(Key::of_primary(MasterId(0))..=Key::of_primary(MasterId(u64::MAX)));
        let unused = records.filter(|(key, item)| self.is_unused(key, item));
        let oldest: Option<(Revision, &Key)> = unused.map(|(key, item)| (item.changed, key)).min();
        let key = oldest.ok_or(Refusal::Full)?.1.clone();
        self.remove_item(&key);
        Ok(())
    }

    fn is_unused(&self, key: &Key, item: &Item) -> bool {
        let Value::Primary(record) = &item.value else {
            return false;
        };
        let project_key = Key { kind: KeyKind::Project, name: record.project.clone() };
        let holds_project_name =
            self.claim_of(&project_key).is_some_and(|claim| Key::of_primary(claim.master) == *key);
        !holds_project_name && record.standby.is_none()
    }
}
