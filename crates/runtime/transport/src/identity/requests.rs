//! Builds certificate requests, and answers them on behalf of the authority.
//!
//! A request involves two keys. The *applicant* is the key to be certified. The *signer* is the key
//! that signs the request: an invitation's one-time key, or the key of an existing certificate. In
//! a renewal, both are the same key.
//!
//! A member may sign requests for its processes. For example, a head node signs the request for its
//! foreman. The foreman's certificate then lists two keys: the foreman's own key, followed by the
//! member's key (the *host key*).

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use muster_proto::certificates::{
    CERTIFICATE_LIFE_MS, CertificateRefusal, CertificateReply, CertificateRequest, RENEWABLE_MS,
    Trust, TrustList, WORKER_LIFE_MS, WantedCertificate, derived_lifetime_ms,
};
use muster_proto::{Digest, Peer, Role};
use rcgen::{KeyPair, SubjectPublicKeyInfo};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::credentials::{Certificate, spki_of, validity_ms};
use super::invitations::key_digest;
use super::membership::{Membership, UNKNOWN_OPERATOR};
use super::signatures::{Purpose, is_signed, sign};
use super::{
    Authority, CLOCK_SLACK, Credentials, IdentityError, Invitation, PemError, Token, TrustedKeys,
    applicant_certificate, keys_of, peer_of,
};
use muster_host::clock::wall_ms;

/// A process that is requesting a certificate for its key.
pub(crate) struct Applicant {
    federation: String,
    key: PrivateKeyDer<'static>,
    /// A certificate self-signed with `key`.
    certificate: CertificateDer<'static>,
}

impl Applicant {
    /// Creates an applicant with a new key.
    pub(crate) fn new(federation: String) -> Result<Applicant, IdentityError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let key =
            PrivateKeyDer::try_from(key.serialize_der()).map_err(|_| IdentityError::NoRandom)?;
        Applicant::with_key(federation, key)
    }

    fn with_key(
        federation: String,
        key: PrivateKeyDer<'static>,
    ) -> Result<Applicant, IdentityError> {
        let certificate = applicant_certificate(&key)?;
        Ok(Applicant { federation, key, certificate })
    }

    /// Creates an applicant with the key of `credentials`, for a renewal.
    pub(crate) fn of(credentials: &Credentials) -> Result<Applicant, IdentityError> {
        let key = credentials.certificate().key().clone_key();
        Applicant::with_key(credentials.federation().to_owned(), key)
    }

    /// Returns anonymous credentials, with which a process can connect only to request a
    /// certificate.
    pub(crate) fn credentials(&self) -> Result<Credentials, IdentityError> {
        let self_signed = self.certificate.clone();
        let certificate =
            Certificate::new(self_signed.clone(), self.key.clone_key(), self_signed.clone(), None);
        // This value is an unused placeholder, because the certificate identifies no peer.
        let peer =
            Peer { role: Role::User, site: "applicant".to_owned(), name: "applicant".to_owned() };
        Ok(Credentials::new(
            peer,
            self.federation.clone(),
            certificate.map_err(IdentityError::Unusable)?,
            TrustedKeys::of(self_signed).map_err(IdentityError::Unusable)?,
        ))
    }

    /// Builds a request signed with an invitation's one-time key.
    pub(crate) fn request_with_token(
        &self,
        token: &Token,
        role: Option<Role>,
        name: &str,
    ) -> Result<CertificateRequest, IdentityError> {
        let (key, certificate) = token.key()?;
        self.build_request(role, None, name, &key, &certificate)
    }

    /// Builds a request for the identity `wanted`. The request is signed with the host's
    /// credentials, or with the credentials being renewed.
    pub(crate) fn request_with_credentials(
        &self,
        signer: &Credentials,
        wanted: &Peer,
    ) -> Result<CertificateRequest, IdentityError> {
        let signer = signer.certificate();
        self.build_request(
            Some(wanted.role),
            Some(&wanted.site),
            &wanted.name,
            signer.key(),
            signer.leaf(),
        )
    }

    fn build_request(
        &self,
        role: Option<Role>,
        site: Option<&str>,
        name: &str,
        key: &PrivateKeyDer<'_>,
        signer: &CertificateDer<'_>,
    ) -> Result<CertificateRequest, IdentityError> {
        let wanted = WantedCertificate {
            applicant: self.certificate.to_vec(),
            role,
            site: site.map(str::to_owned),
            name: name.to_owned(),
        };
        let wanted = wanted.encode();
        Ok(CertificateRequest {
            signature: sign(key, Purpose::Request, &wanted)?,
            wanted,
            signer: signer.to_vec(),
            hops: 0,
        })
    }

    /// Builds credentials from the certificate `leaf`. Fails unless an authority in `trusted`
    /// issued it.
    pub(crate) fn accept(
        self,
        leaf: Vec<u8>,
        trusted: Arc<TrustedKeys>,
    ) -> Result<Credentials, IdentityError> {
        let leaf = CertificateDer::from(leaf);
        let authority = trusted.issuer_of(&leaf).ok_or(IdentityError::OtherAuthority)?;
        let peer = peer_of(&leaf, &self.federation)
            .map_err(|error| IdentityError::Unusable(PemError::Peer(error)))?;
        let certificate = Certificate::new(leaf, self.key, authority, None);
        let certificate = certificate.map_err(IdentityError::Unusable)?;
        Ok(Credentials::new(peer, self.federation, certificate, trusted))
    }
}

/// Returns when a certificate was issued, in milliseconds since 1970.
pub(crate) fn issued_ms(leaf: &CertificateDer<'_>) -> Result<u64, IdentityError> {
    let begins_ms = validity_ms(leaf).map_err(IdentityError::Unusable)?.begins_ms;
    Ok(begins_ms + CLOCK_SLACK.as_millis() as u64)
}

/// Builds the trusted keys from `trust`, the signed list of authorities and revoked keys. The list
/// must be signed by the token's authority, or by a successor that replaced it in a key rotation.
pub(crate) fn trusted_by_token(
    token: &Token,
    trust: &Trust,
) -> Result<Arc<TrustedKeys>, IdentityError> {
    let list = TrustList::decode(&trust.list).ok_or(IdentityError::OtherAuthority)?;
    let successors = trust.successors.iter().map(|next| next.certificate.clone());
    let authority = { successors.chain(list.authorities) }
        .map(CertificateDer::from)
        .find(|authority| token.is_issued_by(authority));
    let trusted = TrustedKeys::of(authority.ok_or(IdentityError::OtherAuthority)?);
    let trusted = trusted.map_err(IdentityError::Unusable)?;
    if trusted.learn(trust) { Ok(trusted) } else { Err(IdentityError::OtherAuthority) }
}

/// Answers a request using the authority in `dir`, and logs the result.
pub(crate) fn answer(dir: &Path, request: &CertificateRequest) -> CertificateReply {
    let result = Authority::open_or_create(dir).and_then(|authority| authority.answer(request));
    match result {
        Ok(Ok((leaf, trust))) => CertificateReply::Issued(leaf.to_vec(), trust),
        Ok(Err(refusal)) => {
            tracing::warn!(%refusal, "refused a request for a certificate");
            CertificateReply::Refused(refusal)
        }
        Err(error) => {
            tracing::warn!(%error, "cannot answer a request for a certificate");
            CertificateReply::Refused(CertificateRefusal::Failed)
        }
    }
}

/// Checks that `signer` may sign certificate requests, and returns its identity and keys.
pub(crate) fn check_signer(
    trusted: &TrustedKeys,
    federation: &str,
    signer: &CertificateDer<'_>,
) -> Result<(Peer, Vec<Digest>), CertificateRefusal> {
    let ends_ms = validity_ms(signer).map_err(|_| CertificateRefusal::Malformed)?.ends_ms;
    let signer_peer =
        member_of(trusted, federation, signer).ok_or(CertificateRefusal::OtherFederation)?;
    let keys = keys_of(signer);
    match trusted.revocation(&keys) {
        Some(reason) => Err(CertificateRefusal::Revoked(reason)),
        None if ends_ms + RENEWABLE_MS < wall_ms() => Err(CertificateRefusal::Expired),
        None => Ok((signer_peer, keys)),
    }
}

/// Returns the identity in a certificate from a trusted authority, ignoring the validity period.
pub(crate) fn member_of(
    trusted: &TrustedKeys,
    federation: &str,
    certificate: &CertificateDer<'_>,
) -> Option<Peer> {
    trusted.issuer_of(certificate).and_then(|_| peer_of(certificate, federation).ok())
}

/// Answers a worker's request with the site's shared worker credentials. A foreman does this when
/// the authority is unreachable. Returns `None` unless the request is valid and is for a worker at
/// the foreman's site.
///
/// `presented` is the certificate from the TLS handshake. It must be the applicant's, because the
/// reply contains a private key.
pub(crate) fn shared_credentials_reply(
    credentials: &Credentials,
    request: &CertificateRequest,
    presented: &CertificateDer<'_>,
) -> Option<CertificateReply> {
    let shared = credentials.shared()?;
    let signer = CertificateDer::from(request.signer.clone());
    let has_valid_signature =
        is_signed(&signer, Purpose::Request, &request.wanted, &request.signature);
    let wanted = WantedCertificate::decode(&request.wanted).filter(|_| has_valid_signature)?;
    let (signer_peer, keys) =
        check_signer(credentials.trusted(), credentials.federation(), &signer).ok()?;
    let site = &shared.peer().site;
    let is_from_site =
        signer_peer.site == *site && matches!(signer_peer.role, Role::Foreman | Role::Worker);
    let is_worker = wanted.role == Some(Role::Worker) && wanted.site.as_ref() == Some(site);
    // The signer must belong to the site, or have the same host key as the shared credentials.
    let is_allowed = is_worker && (is_from_site || keys.last() == shared.keys().last());
    (is_allowed && wanted.applicant == presented.to_vec())
        .then(|| CertificateReply::Reserve(shared.to_pem(), credentials.trusted().signed()))
}

type Answer = Result<(CertificateDer<'static>, Trust), CertificateRefusal>;

/// The contents of a certificate that is about to be issued.
struct ApprovedCertificate {
    subject: Peer,
    membership: Membership,
    lifetime_ms: u64,
    /// Whether the certificate goes into the member list. False for a member's processes.
    is_member: bool,
}

impl Authority {
    fn answer(&self, request: &CertificateRequest) -> Result<Answer, IdentityError> {
        let signer = CertificateDer::from(request.signer.clone());
        let has_valid_signature =
            is_signed(&signer, Purpose::Request, &request.wanted, &request.signature);
        let wanted = WantedCertificate::decode(&request.wanted).filter(|_| has_valid_signature);
        let Some(wanted) = wanted else {
            return Ok(Err(CertificateRefusal::Malformed));
        };
        let applicant = CertificateDer::from(wanted.applicant.clone());
        let key = spki_of(&applicant).and_then(|key| Ok(SubjectPublicKeyInfo::from_der(&key)?));
        let (Ok(key), Some(applicant_key)) = (key, key_digest(&applicant)) else {
            return Ok(Err(CertificateRefusal::Malformed));
        };
        if let Some(reason) = self.trusted().revocation(&[applicant_key]) {
            return Ok(Err(CertificateRefusal::Revoked(reason)));
        }
        // A self-signed signer is an invitation's one-time key. Lock the authority's directory in
        // that case, to rule out two races: the same request may arrive over several routes at
        // once, and two people may choose the same name.
        let is_invited = super::is_applicant(&signer);
        let _lock = is_invited.then(|| self.begin_change()).transpose()?;
        let approved = if is_invited {
            self.approve_invited_request(&signer, &applicant_key, &wanted)?
        } else {
            self.approve_member_request(&self.current_certificate(signer)?, &applicant_key, &wanted)
        };
        let approved = match approved {
            Ok(approved) => approved,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let lifetime = Duration::from_millis(approved.lifetime_ms);
        let leaf = self.certify(&key, &approved.subject, &approved.membership, lifetime)?;
        if approved.is_member {
            self.record_member(&leaf)?;
        }
        tracing::debug!(who = %approved.subject, key = ?applicant_key, "issued a certificate");
        Ok(Ok((leaf, self.trust()?)))
    }

    fn approve_invited_request(
        &self,
        signer: &CertificateDer<'_>,
        applicant: &Digest,
        wanted: &WantedCertificate,
    ) -> Result<Result<ApprovedCertificate, CertificateRefusal>, IdentityError> {
        let check = |invitation: &Invitation| {
            if wanted.role.is_some_and(|wanted| wanted != invitation.role) {
                return Ok(Some(CertificateRefusal::NotAllowed {
                    holder: format!("an invitation for role {}", invitation.role),
                    wanted: "another role".to_owned(),
                }));
            }
            let is_taken = invitation.name.is_none()
                && self.is_name_taken(invitation.role, &wanted.name, applicant)?;
            Ok(is_taken.then(|| CertificateRefusal::NameTaken(wanted.name.clone())))
        };
        let invitation = match self.redeem(signer, applicant, check)? {
            Ok(invitation) => invitation,
            Err(refusal) => return Ok(Err(refusal)),
        };
        // Reuse the name from an earlier request with this key, so that a retry cannot change it.
        let existing_name = self.member(applicant)?.map(|member| member.peer.name);
        let name = invitation.name.or(existing_name).unwrap_or_else(|| wanted.name.clone());
        tracing::info!(name, role = %invitation.role, site = invitation.site, "an invitation was used");
        Ok(Ok(ApprovedCertificate {
            subject: Peer { role: invitation.role, site: invitation.site, name },
            membership: Membership { projects: invitation.projects, ..Membership::default() },
            lifetime_ms: CERTIFICATE_LIFE_MS,
            is_member: true,
        }))
    }

    /// Approves the renewal of the host certificate for `key`, requested by a process on that host.
    /// This is allowed even if the host's certificate expired long ago, because the process's
    /// certificate proves that the host is still a member.
    fn approve_host_renewal(
        &self,
        key: &Digest,
        projects: Vec<String>,
    ) -> Result<ApprovedCertificate, CertificateRefusal> {
        let member = self.member(key).map_err(|_| CertificateRefusal::Failed)?;
        Ok(ApprovedCertificate {
            subject: member.ok_or(CertificateRefusal::Expired)?.peer,
            membership: Membership { projects, ..Membership::default() },
            lifetime_ms: CERTIFICATE_LIFE_MS,
            is_member: true,
        })
    }

    fn approve_member_request(
        &self,
        signer: &CertificateDer<'_>,
        applicant: &Digest,
        wanted: &WantedCertificate,
    ) -> Result<ApprovedCertificate, CertificateRefusal> {
        let (signer_peer, keys) = check_signer(self.trusted(), self.federation(), signer)?;
        let subject = Peer {
            role: wanted.role.unwrap_or(signer_peer.role),
            site: wanted.site.clone().unwrap_or_else(|| signer_peer.site.clone()),
            name: wanted.name.clone(),
        };
        let mut membership = Membership::of(signer);
        let signer_host_key = membership.host_key;
        let is_renewal = keys.first() == Some(applicant);
        // Choose the new certificate's lifetime, or `None` to refuse. A signer with a host key is a
        // process, and a signer without one is a member. Both may renew their own certificate, but
        // may not change its identity.
        let lifetime_ms = match (is_renewal, signer_host_key) {
            (true, Some(_)) if signer_peer == subject && signer_peer.role == Role::Worker => {
                Some(WORKER_LIFE_MS)
            }
            (true, _) => (signer_peer == subject).then_some(CERTIFICATE_LIFE_MS),
            // A member requests a certificate for one of its processes. This is allowed even if
            // the member's own certificate has expired, because the member could renew it first.
            (false, None) => derived_lifetime_ms(&signer_peer, &subject),
            // A process may renew its host's certificate, but may not have any other key certified.
            (false, Some(host)) if host == *applicant => {
                return self.approve_host_renewal(applicant, membership.projects);
            }
            (false, Some(_)) => None,
        };
        let Some(lifetime_ms) = lifetime_ms else {
            return Err(CertificateRefusal::NotAllowed {
                holder: signer_peer.to_string(),
                wanted: subject.to_string(),
            });
        };
        if !is_renewal {
            membership.host_key = keys.first().copied();
            membership.host_name = Some(signer_peer.name);
        } else if let (Some(host_key), None) = (signer_host_key, &membership.host_name) {
            let host = self.member(&host_key).map_err(|_| CertificateRefusal::Failed)?;
            membership.host_name =
                Some(host.map_or(UNKNOWN_OPERATOR.to_owned(), |host| host.peer.name));
        }
        Ok(ApprovedCertificate {
            subject,
            membership,
            lifetime_ms,
            is_member: is_renewal && signer_host_key.is_none(),
        })
    }
}
