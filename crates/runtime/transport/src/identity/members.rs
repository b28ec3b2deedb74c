//! The certificate authority's record of its members.

use std::fs;
use std::path::PathBuf;

use muster_proto::certificates::person_of;
use muster_proto::served_people::OWNER;
use muster_proto::{Digest, Peer, Role};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::credentials::validity_ms;
use super::invitations::key_digest;
use super::key_files::{self, WriteMode};
use super::{Authority, IdentityError, peer_of};

/// A host or person that has joined by invitation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    pub peer: Peer,
    /// The projects that the member's invitation names.
    pub projects: Vec<String>,
    /// The digest of the member's key.
    pub key: Digest,
    /// When the member's certificate expires, in milliseconds since 1970.
    pub expires_ms: u64,
    /// Whether the certificate was issued before the latest key rotation.
    pub predates_rotation: bool,
    /// Whether the certificate's issuer is no longer trusted.
    pub has_untrusted_issuer: bool,
    /// The revocation reason, if the member's key is revoked.
    pub revoked: Option<String>,
}

impl Authority {
    /// Saves a certificate that was issued to a member.
    pub(super) fn record_member(&self, leaf: &CertificateDer<'_>) -> Result<(), IdentityError> {
        let dir = self.dir()?.join("members");
        key_files::ensure_private_dir(&dir)?;
        let Some(key) = key_digest(leaf) else {
            return Ok(());
        };
        let text = pem::encode(&pem::Pem::new("CERTIFICATE", leaf.to_vec()));
        key_files::write_atomically(&dir.join(format!("{key}.pem")), &text, WriteMode::Replace)
    }

    /// Returns the hosts and people that have joined by invitation, sorted by identity.
    ///
    /// # Errors
    /// Fails if the authority's directory cannot be read.
    pub fn members(&self) -> Result<Vec<JoinedMember>, IdentityError> {
        let dir = self.dir()?.join("members");
        let mut members = Vec::new();
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let Some(text) = key_files::read(&entry.path())? else {
                continue;
            };
            let leaf = CertificateDer::from_pem_slice(text.as_bytes());
            let member = leaf.ok().and_then(|leaf| self.parse_member(&leaf));
            members.extend(member);
        }
        members.sort_by(|a, b| (&a.peer, a.key).cmp(&(&b.peer, b.key)));
        Ok(members)
    }

    /// Returns the member's last recorded connection to a daemon on the authority's host.
    pub fn last_contact(&self, member: &JoinedMember) -> Option<super::Contact> {
        super::contacts::read(self.dir().ok()?, &member.key)
    }

    fn parse_member(&self, leaf: &CertificateDer<'_>) -> Option<JoinedMember> {
        let key = key_digest(leaf)?;
        Some(JoinedMember {
            peer: peer_of(leaf, &self.federation).ok()?,
            projects: super::Membership::of(leaf).projects,
            key,
            expires_ms: validity_ms(leaf).ok()?.ends_ms,
            predates_rotation: self.trusted.issuer_of(leaf).as_ref() != Some(&self.certificate),
            has_untrusted_issuer: self.trusted.issuer_of(leaf).is_none(),
            revoked: self.trusted.revocation(&[key]),
        })
    }

    /// Returns the member with this key.
    pub(super) fn member(&self, key: &Digest) -> Result<Option<JoinedMember>, IdentityError> {
        let leaf = self.last_issued(key)?;
        Ok(leaf.and_then(|leaf| self.parse_member(&leaf)))
    }

    /// Returns the certificate against which to check a member's request, normally `presented`.
    ///
    /// A member can miss the reply with its new certificate during a key rotation. It then presents
    /// a certificate whose issuer is no longer trusted. In that case, the last certificate issued
    /// for the same key is returned.
    pub(super) fn current_certificate(
        &self,
        presented: CertificateDer<'static>,
    ) -> Result<CertificateDer<'static>, IdentityError> {
        let key = key_digest(&presented).filter(|_| self.trusted.issuer_of(&presented).is_none());
        let issued = key.map(|key| self.last_issued(&key)).transpose()?;
        Ok(issued.flatten().unwrap_or(presented))
    }

    fn last_issued(&self, key: &Digest) -> Result<Option<CertificateDer<'static>>, IdentityError> {
        let text = key_files::read(&self.dir()?.join(format!("members/{key}.pem")))?;
        Ok(text.and_then(|text| CertificateDer::from_pem_slice(text.as_bytes()).ok()))
    }

    /// Returns whether a name is unavailable to a new member with this role, because it is
    /// reserved, belongs to another person, or is assigned by an unexpired invitation.
    ///
    /// A host that runs masters is treated as a person, because it submits tasks.
    pub(super) fn is_name_taken(
        &self,
        role: Role,
        name: &str,
        key: &Digest,
    ) -> Result<bool, IdentityError> {
        let is_person = |role: Role| role.is_person() || role == Role::Master;
        if !is_person(role) {
            return Ok(false);
        }
        let is_same = |other: &str| other.eq_ignore_ascii_case(name);
        let has_name = |member: &JoinedMember| {
            let name = person_of(&member.peer)
                .or((member.peer.role == Role::Observer).then_some(&*member.peer.name));
            member.key != *key && name.is_some_and(is_same)
        };
        let mut invitations = self.invitations()?.into_iter().map(|(invitation, _)| invitation);
        Ok(is_same(OWNER)
            || is_same(super::UNKNOWN_OPERATOR)
            || self.members()?.iter().any(has_name)
            || invitations.any(|invitation| {
                invitation.expires_ms > muster_host::clock::wall_ms()
                    && is_person(invitation.role)
                    && invitation.name.as_deref().is_some_and(is_same)
            }))
    }

    /// Returns whether any of the member's processes has confirmed that it has the latest list of
    /// trusted and revoked keys.
    pub fn has_confirmed(&self, member: &JoinedMember) -> bool {
        let path = self.dir().map(|dir| confirmation_path(dir, &member.key));
        let text = path.and_then(|path| key_files::read(&path)).ok().flatten();
        text.and_then(|text| text.trim().parse().ok()) >= Some(self.trusted.number())
    }
}

/// Records that a process of the member `key` has received version `number` of the list of trusted
/// and revoked keys.
pub(crate) fn confirm(
    dir: &std::path::Path,
    key: &Digest,
    number: u64,
) -> Result<(), IdentityError> {
    let path = confirmation_path(dir, key);
    let text = format!("{number}\n");
    if key_files::read(&path)?.as_ref() == Some(&text) {
        return Ok(());
    }
    key_files::ensure_private_dir(&dir.join(CONFIRMATIONS_DIR))?;
    key_files::write_atomically(&path, &text, WriteMode::Replace)
}

fn confirmation_path(dir: &std::path::Path, key: &Digest) -> PathBuf {
    dir.join(CONFIRMATIONS_DIR).join(key.to_string())
}

const CONFIRMATIONS_DIR: &str = "confirmed";
