//! Claims on project names, which keep an unrelated master from taking over a name.
//!
//! The catalog normally recognises the owner of an item by the name in the requester's certificate.
//! That is not enough for projects: if two unrelated projects are both called `blast`, both masters
//! have certificates for `blast`. A *claim* therefore binds the name to one `MasterId`. It is
//! stored as a second item, beside the project's registration.

use muster_proto::catalog::{Key, KeyKind, ProjectClaim, Refusal, Value};
use muster_proto::{Epoch, MasterId, Peer, Role, Span};

use super::{CommandResult, Directory, require_allowed};

impl Directory {
    /// Registers and claims the project name `key`.
    ///
    /// If another master has claimed the name, the new claim is refused unless `replaces` is set.
    /// Even then, the same person (`ProjectClaim::owner`) must have created both projects, and the
    /// other master must not have an up-to-date standby that could take over.
    pub(super) fn claim(
        &mut self,
        requester: &Peer,
        key: &Key,
        value: &Value,
        lease: Span,
        claim: &ProjectClaim,
        replaces: bool,
    ) -> CommandResult {
        require_allowed(requester.role == Role::Master)?;
        // Refuse a process that has been superseded, for example by its standby. Each new process
        // of a master has a higher epoch than the previous one.
        if let Value::Project(project) = value
            && self.has_later_primary(claim.master, project.epoch)
        {
            return Err(Refusal::Outdated);
        }
        let must_remove_old_registration = match self.claim_of(key) {
            Some(existing) if existing.master == claim.master => false,
            Some(existing)
                if replaces
                    && existing.owner == claim.owner
                    && !self.has_synced_standby(existing.master) =>
            {
                true
            }
            Some(_) => return Err(Refusal::OwnedByOther),
            // The name is unclaimed, but it may be registered. With `replaces`, remove a
            // registration that was made under the requester's own certificate name.
            None => replaces && self.items.get(key).is_some_and(|item| item.owner == *requester),
        };
        if must_remove_old_registration {
            self.remove_item(key);
        }
        let version = self.register(requester, key, value, lease)?;
        let item = self.new_item(requester, Value::Claim(claim.clone()), None);
        if self.claim_of(key).is_none() && self.check_capacity(&claim_key(key), &item).is_ok() {
            self.insert_item(claim_key(key), item);
        }
        Ok(version)
    }

    /// Removes a project's registration and claim at the request of its master. Refuses if a
    /// standby could still take over, or if a newer process of the master (with a higher epoch)
    /// exists.
    pub(super) fn release(
        &mut self,
        requester: &Peer,
        key: &Key,
        master: MasterId,
        epoch: Epoch,
    ) -> CommandResult {
        if self.claim_of(key).is_some_and(|existing| existing.master != master)
            || self.has_synced_standby(master)
        {
            return Err(Refusal::OwnedByOther);
        }
        let registered = self.items.get(key).map(|item| &item.value);
        if self.has_later_primary(master, epoch)
            || matches!(registered, Some(Value::Project(project)) if project.epoch > epoch)
        {
            return Err(Refusal::Outdated);
        }
        self.remove(requester, key)
    }

    /// Fails if `requester` is a master and `key` is claimed. A master may change a claimed name
    /// only with the `Claim` and `Release` commands.
    pub(super) fn check_unclaimed(&self, requester: &Peer, key: &Key) -> Result<(), Refusal> {
        if requester.role == Role::Master && self.claim_of(key).is_some() {
            Err(Refusal::OwnedByOther)
        } else {
            Ok(())
        }
    }

    /// Removes the claim on the project name `key`, if there is one.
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
    Key { kind: KeyKind::Claim, name: project.name.clone() }
}
