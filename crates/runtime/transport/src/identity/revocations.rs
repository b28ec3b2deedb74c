//! Revokes keys and rotates the certificate authority. Both publish a new trust list.
//!
//! A rotation replaces the authority's key. The old key signs the new authority's certificate,
//! which gives a `Successor`. A process that knows only an old authority follows the chain of
//! successors to the current one.

use std::collections::BTreeSet;
use std::fs;

use muster_proto::Digest;
use muster_proto::certificates::{
    REASON_BYTES_MAX, REVOCATIONS_MAX, RevokedKey, Successor, Trust, TrustList,
};

use super::credentials::validity_ms;
use super::key_files::{self, WriteMode};
use super::signatures::{Purpose, sign};
use super::trusted_keys::TrustedKeys;
use super::{
    Authority, CERTIFICATE_FILE, CLOCK_SLACK, IdentityError, JoinedMember, KEY_FILE, trusted_keys,
};
use muster_host::clock::wall_ms;

impl Authority {
    /// Revokes the keys of `members`. Peers that receive the new list close their links to these
    /// members and refuse new links.
    ///
    /// # Errors
    /// Fails if there are too many revocations. Also fails on an IO error.
    pub fn revoke(&self, members: &[JoinedMember], reason: &str) -> Result<Trust, IdentityError> {
        let _lock = self.begin_change()?;
        let mut list = self.trusted.list();
        let already_revoked: BTreeSet<Digest> =
            list.revoked.iter().map(|revoked| revoked.key).collect();
        let newly_revoked = members.iter().filter(|member| !already_revoked.contains(&member.key));
        let reason: String = reason.chars().filter(|c| !c.is_control()).collect();
        let mut end = reason.len().min(REASON_BYTES_MAX);
        while !reason.is_char_boundary(end) {
            end -= 1;
        }
        list.revoked.extend(newly_revoked.map(|member| RevokedKey {
            key: member.key,
            who: member.peer.clone(),
            reason: reason[..end].to_owned(),
            revoked_ms: wall_ms(),
        }));
        if list.revoked.len() > REVOCATIONS_MAX {
            let text = format!(
                "the list of revoked keys is full (the limit is {REVOCATIONS_MAX}): run `muster \
                 key rotate` to create a new authority with an empty list"
            );
            return Err(IdentityError::NothingToRevoke(text));
        }
        for member in members {
            self.close_invitations_of(&member.key)?;
        }
        self.publish(list, self.successors())
    }

    /// Publishes whether the master of `project` on the host with `key` counts as the owner's own.
    ///
    /// # Errors
    /// Fails if the authority's directory cannot be updated.
    pub fn set_standby(
        &self,
        key: Digest,
        project: &str,
        is_allowed: bool,
    ) -> Result<(), IdentityError> {
        let _lock = self.begin_change()?;
        if self.trusted.is_standby(key, project) == is_allowed {
            return Ok(());
        }
        let mut list = self.trusted.list();
        let entry = (key, project.to_owned());
        if is_allowed {
            list.standbys.push(entry);
        } else {
            list.standbys.retain(|other| *other != entry);
        }
        self.publish(list, self.successors()).map(drop)
    }

    /// Creates the federation's next authority and deletes the old key. The old authority stays
    /// trusted until [`Authority::finish_rotation`].
    ///
    /// # Errors
    /// Fails if the system provides no random numbers. Also fails on an IO error.
    pub fn rotate(&self) -> Result<Trust, IdentityError> {
        let _lock = self.begin_change()?;
        let dir = self.dir()?;
        let federation = u64::from_str_radix(&self.federation, 16).unwrap_or(0);
        let text = Authority::generate_for(federation)?;
        let next = Authority::parse(&text).map_err(IdentityError::Unusable)?;
        let mut successors = self.successors();
        successors.push(Successor {
            certificate: next.certificate.to_vec(),
            signature: sign(&self.key, Purpose::Successor, &next.certificate)?,
        });
        let mut list = self.trusted.list();
        list.authorities.insert(0, next.certificate.to_vec());
        // Write the new key to a staging file, then publish the trust list, and only then replace
        // the old key. After a crash in between, `finish_replacement` completes or undoes the work.
        let staged_key_path = dir.join(NEXT_KEY_FILE);
        key_files::write_atomically(&staged_key_path, &text, WriteMode::Replace)?;
        let trust = next.publish_in(dir, list, successors, &self.trusted)?;
        Authority::finish_replacement(dir)?;
        Ok(trust)
    }

    /// Installs the staged key of the next authority if its trust list has been written, and
    /// otherwise removes the staged key.
    pub(super) fn finish_replacement(dir: &std::path::Path) -> Result<(), IdentityError> {
        let staged_key_path = dir.join(NEXT_KEY_FILE);
        let Some(text) = key_files::read(&staged_key_path)? else {
            return Ok(());
        };
        let list = trusted_keys::load(dir).and_then(|trust| TrustList::decode(&trust.list));
        let newest = list.and_then(|list| list.authorities.into_iter().next());
        let next = Authority::parse(&text).ok();
        let disk_error = |source| IdentityError::Disk { path: staged_key_path.clone(), source };
        if newest.is_none() || next.map(|next| next.certificate.to_vec()) != newest {
            return fs::remove_file(&staged_key_path).map_err(disk_error);
        }
        // The certificate file is recreated later from the new key.
        fs::remove_file(dir.join(CERTIFICATE_FILE)).ok();
        fs::rename(&staged_key_path, dir.join(KEY_FILE)).map_err(disk_error)
    }

    /// Stops trusting all but the newest authority. Members without a certificate from that
    /// authority need a new invitation.
    ///
    /// # Errors
    /// Fails if the authority's directory cannot be updated.
    pub fn finish_rotation(&self) -> Result<Trust, IdentityError> {
        let _lock = self.begin_change()?;
        let mut list = self.trusted.list();
        list.authorities.truncate(1);
        // Drop revocations from before the rotation. Those keys have certificates only from the old
        // authority, which is no longer trusted, so they are refused anyway.
        let begins_ms = validity_ms(&self.certificate).map_err(IdentityError::Unusable)?.begins_ms;
        // Certificates are backdated by `CLOCK_SLACK`, so this is the time of the rotation.
        let rotated_ms = begins_ms + CLOCK_SLACK.as_millis() as u64;
        list.revoked.retain(|revoked| revoked.revoked_ms >= rotated_ms);
        self.publish(list, self.successors())
    }

    /// Locks the directory and reloads the trust list. Fails if another process has rotated the
    /// authority meanwhile.
    pub(super) fn begin_change(&self) -> Result<fs::File, IdentityError> {
        let lock = key_files::lock(self.dir()?)?;
        self.trusted.reread();
        if self.trusted.authority() == self.certificate {
            Ok(lock)
        } else {
            Err(IdentityError::Outdated)
        }
    }

    /// Returns whether a rotation is in progress, that is, whether an earlier authority is still
    /// trusted.
    pub fn is_rotating(&self) -> bool {
        self.trusted.list().authorities.len() > 1
    }

    /// Returns the signed trust list, publishing the first list if there is none yet.
    pub(super) fn trust(&self) -> Result<Trust, IdentityError> {
        match self.trusted.signed() {
            Some(trust) => Ok(trust),
            None => self.publish(self.trusted.list(), Vec::new()),
        }
    }

    fn successors(&self) -> Vec<Successor> {
        let signed = self.trusted.signed();
        signed.map_or_else(Vec::new, |signed| signed.successors)
    }

    /// Signs and saves `list`, replacing the previous trust list.
    fn publish(&self, list: TrustList, successors: Vec<Successor>) -> Result<Trust, IdentityError> {
        self.publish_in(self.dir()?, list, successors, &self.trusted)
    }

    fn publish_in(
        &self,
        dir: &std::path::Path,
        mut list: TrustList,
        successors: Vec<Successor>,
        trusted: &TrustedKeys,
    ) -> Result<Trust, IdentityError> {
        // Peers adopt a list only if its number is higher than the number of their current list.
        list.number = (list.number + 1).max(wall_ms());
        let list = list.encode();
        let trust =
            Trust { signature: sign(&self.key, Purpose::TrustList, &list)?, list, successors };
        trusted_keys::save(dir, &trust)?;
        trusted.learn(&trust);
        Ok(trust)
    }
}

/// The file in which the next authority's key is staged during a rotation.
pub(super) const NEXT_KEY_FILE: &str = "authority.next";
