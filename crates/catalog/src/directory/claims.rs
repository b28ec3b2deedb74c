//! Binds a project's name to its state. An item's owner cannot distinguish two projects, because
//! all masters with the same name have the same certificate name.

use muster_proto::catalog::{Key, KeyKind, ProjectClaim, Refusal, Value};
use muster_proto::{Epoch, MasterId, Peer, Role, Span};

use super::{CommandResult, Directory, require_allowed};

impl Directory {
    pub(super) fn claim(
        &mut self,
        by: &Peer,
        key: &Key,
        value: &Value,
        lease: Span,
        claim: &ProjectClaim,
        replaces: bool,
    ) -> CommandResult {
        require_allowed(by.role == Role::Master)?;
        if let Value::Project(project) = value
            && self.has_later_primary(claim.master, project.epoch)
        {
            return Err(Refusal::Outdated);
        }
        let is_replaced = match self.claim_of(key) {
            Some(held) if held.master == claim.master => false,
            Some(held)
                if replaces && held.owner == claim.owner && !self.has_standby(held.master) =>
            {
                true
            }
            Some(_) => return Err(Refusal::OwnedByOther),
            None => replaces && self.items.get(key).is_some_and(|item| item.owner == *by),
        };
        if is_replaced {
            self.remove_item(key);
        }
        let version = self.register(by, key, value, lease)?;
        let item = self.new_item(by, Value::Claim(claim.clone()), None);
        if self.claim_of(key).is_none() && self.check_room(&claim_key(key), &item).is_ok() {
            self.insert_item(claim_key(key), item);
        }
        Ok(version)
    }

    pub(super) fn release(
        &mut self,
        by: &Peer,
        key: &Key,
        master: MasterId,
        epoch: Epoch,
    ) -> CommandResult {
        if self.claim_of(key).is_some_and(|held| held.master != master) || self.has_standby(master)
        {
            return Err(Refusal::OwnedByOther);
        }
        let registered = self.items.get(key).map(|item| &item.value);
        if self.has_later_primary(master, epoch)
            || matches!(registered, Some(Value::Project(project)) if project.epoch > epoch)
        {
            return Err(Refusal::Outdated);
        }
        self.remove(by, key)
    }

    /// Refuses a master that changes a claimed name without presenting its claim.
    pub(super) fn check_unclaimed(&self, by: &Peer, key: &Key) -> Result<(), Refusal> {
        if by.role == Role::Master && self.claim_of(key).is_some() {
            Err(Refusal::OwnedByOther)
        } else {
            Ok(())
        }
    }

    /// Removes the claim of a name that is removed.
    pub(super) fn remove_claim(&mut self, key: &Key) {
        if self.claim_of(key).is_some() {
            self.remove_item(&claim_key(key));
        }
    }

    pub(super) fn claim_of(&self, key: &Key) -> Option<&ProjectClaim> {
        let item = (key.kind == KeyKind::Project).then(|| self.items.get(&claim_key(key)))??;
        let Value::Claim(claim) = &item.value else {
            return None;
        };
        Some(claim)
    }
}

fn claim_key(project: &Key) -> Key {
    Key {
        kind: KeyKind::Claim,
        name: project.name.clone(),
    }
}
