//! Certificate requests and trust lists. An *invitation* is a credential with which a newcomer
//! requests its first certificate.
//!
//! A process generates its own key and requests a certificate. The request is forwarded to a
//! process that can read the authority's key. Each request is signed, so the processes that forward
//! it need not be trusted.

pub mod life_cycle;

use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::peer::{Peer, Role, is_name};
use crate::wire::bounded_decoder;

/// The maximum size of a request or reply. Allows for several certificates and the trust list.
pub const CERTIFICATE_MESSAGE_BYTES_MAX: usize = 1 << 20;
/// The maximum number of times that a request is forwarded.
pub const HOPS_MAX: u8 = 4;
/// The maximum number of revoked keys that a federation remembers. After `muster key rotate`,
/// earlier revocations are no longer needed.
pub const REVOCATIONS_MAX: usize = 4_096;
/// The maximum length of the reason for a revocation.
pub const REASON_BYTES_MAX: usize = 200;
/// The value of `Peer::site` for invited users. For a user, that field names a group of accounts
/// instead of a cluster.
pub const PEOPLE: &str = "people";
/// The `Peer::site` that a master uses for deputies.
pub const DEPUTIES: &str = "deputies";

/// The name in the certificate that a site's workers share while the authority is unreachable. Each
/// worker also states its own name.
pub const SHARED_WORKER: &str = "shared";

/// A day in milliseconds.
pub const DAY_MS: u64 = 86_400_000;
/// The lifetime of a certificate. Certificates are renewed daily.
pub const CERTIFICATE_LIFE_MS: u64 = 30 * DAY_MS;
/// The lifetime of a worker certificate that the worker's site requests. With daily renewal, the
/// certificate always has at least three weeks left.
pub const WORKER_LIFE_MS: u64 = 22 * DAY_MS;
/// How long after its expiry a certificate may still be renewed.
pub const RENEWABLE_MS: u64 = 365 * DAY_MS;

/// A request for a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateRequest {
    /// A postcard-encoded [`WantedCertificate`].
    pub wanted: Vec<u8>,
    /// The certificate of the key that signed the request: either a federation member's or an
    /// invitation's.
    pub signer: Vec<u8>,
    pub signature: Vec<u8>,
    /// The number of times that the request has been forwarded.
    pub hops: u8,
}

/// The certificate that a process asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedCertificate {
    /// A self-signed certificate that contains the key to be certified.
    pub applicant: Vec<u8>,
    /// `None` requests the invitation's role.
    pub role: Option<Role>,
    /// `None` requests the invitation's site.
    pub site: Option<String>,
    /// The name, if the invitation has none.
    pub name: String,
}

/// The reply to a request for a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificateReply {
    /// The new certificate and the federation's trust list.
    Issued(Vec<u8>, Trust),
    /// A certificate that a foreman keeps in reserve, and hands out while the authority is
    /// unreachable. Holds the certificate and its key in PEM, and the trust list if available.
    Reserve(String, Option<Trust>),
    Refused(CertificateRefusal),
}

/// The reason why a request for a certificate is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CertificateRefusal {
    /// No process with the authority's key can be reached.
    #[error("no master, foreman or catalog with the authority's key is reachable at the moment")]
    NoAuthority,
    /// The invitation is unknown here.
    #[error("this invitation is not known: it was used already, or withdrawn; ask for a new one")]
    UnknownInvitation,
    /// The invitation has expired.
    #[error("this invitation has expired: ask for a new one")]
    ExpiredInvitation,
    /// The invitation or certificate does not permit the requested identity.
    #[error("{holder} may not get a certificate for {wanted}")]
    NotAllowed {
        /// The identity that the invitation or certificate is for.
        holder: String,
        /// The requested identity.
        wanted: String,
    },
    /// The key is revoked.
    #[error("this key is revoked: {0}")]
    Revoked(String),
    /// The certificate expired more than a year ago.
    #[error("the certificate expired more than a year ago: join again with a new invitation")]
    Expired,
    /// The certificate belongs to another federation.
    #[error("the certificate belongs to another federation")]
    OtherFederation,
    /// The request is not well-formed, or its signature is wrong.
    #[error("the request is malformed")]
    Malformed,
    /// The authority cannot sign, for example because its disk is full.
    #[error("the authority cannot sign at the moment")]
    Failed,
    /// The name that a joining person has chosen is taken or reserved.
    #[error(
        "a person who joins may not get a certificate for the name {0}, which is taken or reserved: choose another with --name"
    )]
    NameTaken(String),
}

/// Asks a peer whether its list of trusted and revoked keys differs from the sender's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustQuery {
    /// The sender's certificate. The handshake has proved that the sender holds the private key.
    pub certificate: Vec<u8>,
    /// The version number of the sender's trust list.
    pub number: u64,
    /// The port on which the sender listens, if it can read the authority's key. The peer may then
    /// forward certificate requests to that port.
    pub authority_port: Option<u16>,
}

/// The reply to a [`TrustQuery`]. If the responder's list is older, the querying process sends its
/// [`Trust`] on a second stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustReply {
    /// The version number of the responder's trust list.
    pub number: u64,
    /// The responder's trust list, if it is newer and the query came from a member.
    pub trust: Option<Trust>,
}

impl TrustQuery {
    /// Encodes the query. The first byte is zero, which distinguishes a query from a request.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(&(0_u8, self)).unwrap_or_default()
    }

    /// Decodes a query; `None` for malformed input or trailing bytes.
    pub fn decode(bytes: &[u8]) -> Option<TrustQuery> {
        decode(bytes.strip_prefix(&[0])?)
    }
}

impl CertificateRequest {
    /// Encodes the request.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).unwrap_or_default()
    }
}

impl WantedCertificate {
    /// Encodes the wanted certificate. The request's signature covers these bytes.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).unwrap_or_default()
    }

    /// Decodes the wanted certificate. Returns `None` for malformed input, trailing bytes or
    /// invalid names.
    pub fn decode(bytes: &[u8]) -> Option<WantedCertificate> {
        let wanted: WantedCertificate = decode(bytes)?;
        let is_site_valid = wanted.site.as_deref().is_none_or(is_name);
        (is_site_valid && is_name(&wanted.name)).then_some(wanted)
    }
}

impl CertificateReply {
    /// Encodes the reply.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).unwrap_or_default()
    }
}

/// A federation's trust list, signed by its newest authority. Any process may forward it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trust {
    /// The chain of authorities that replaced the original authority.
    pub successors: Vec<Successor>,
    /// A postcard-encoded [`TrustList`].
    pub list: Vec<u8>,
    /// The signature of the newest authority.
    pub signature: Vec<u8>,
}

/// An authority that has replaced another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successor {
    pub certificate: Vec<u8>,
    /// The signature of the previous authority.
    pub signature: Vec<u8>,
}

/// The authorities and the revoked keys of a federation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustList {
    /// The list's version number, which increases with each change.
    pub number: u64,
    /// The certificates of the authorities that are trusted, newest first.
    pub authorities: Vec<Vec<u8>>,
    pub revoked: Vec<RevokedKey>,
    /// The members' keys that the owner has allowed to run a standby, each with the project. Such a
    /// master counts as the owner's own. Encoded after the other fields, and only if there are any.
    #[serde(skip)]
    pub standbys: Vec<(Digest, String)>,
}

/// A revoked key. The revocation also covers every certificate that was requested with this key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedKey {
    /// The digest of the public key.
    pub key: Digest,
    /// The key's holder.
    pub who: Peer,
    /// A human-readable reason.
    pub reason: String,
    /// When the key was revoked, in milliseconds since 1970.
    pub revoked_ms: u64,
}

impl TrustList {
    /// Encodes the list. The authority's signature covers these bytes.
    pub fn encode(&self) -> Vec<u8> {
        let encoded = match &self.standbys[..] {
            [] => postcard::to_vec(self),
            standbys => postcard::to_vec(&(self, standbys)),
        };
        encoded.unwrap_or_default()
    }

    /// Decodes a list; `None` for malformed input, trailing bytes or an exceeded limit.
    pub fn decode(bytes: &[u8]) -> Option<TrustList> {
        let with_standbys = || {
            let (list, standbys): (TrustList, _) = decode(bytes)?;
            Some(TrustList { standbys, ..list })
        };
        let list = decode(bytes).or_else(with_standbys)?;
        let is_valid_reason =
            |text: &str| text.len() <= REASON_BYTES_MAX && !text.contains(char::is_control);
        let are_reasons_valid = list.revoked.iter().all(|key| is_valid_reason(&key.reason));
        (are_reasons_valid && list.revoked.len() <= REVOCATIONS_MAX).then_some(list)
    }
}

/// Decodes a message of the certificate protocol; `None` for malformed input or trailing bytes.
pub fn decode<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Option<T> {
    let (value, trailing_bytes) = bounded_decoder::take(bytes).ok()?;
    (trailing_bytes == 0).then_some(value)
}

/// A member (`holder`) may request a certificate for another identity (`wanted`). For example, a
/// foreman requests certificates for its site's workers. Returns the maximum lifetime of that
/// certificate, or `None` if the request is not allowed.
///
/// The match has no wildcard arm, so that adding a role forces a decision here.
pub fn derived_lifetime_ms(holder: &Peer, wanted: &Peer) -> Option<u64> {
    let is_same_site = holder.site == wanted.site;
    match (holder.role, wanted.role) {
        // `User` is the role with full rights, and may request a certificate for any role.
        (Role::User, Role::Worker) => Some(WORKER_LIFE_MS),
        (
            Role::User,
            Role::Master
            | Role::Foreman
            | Role::Catalog
            | Role::User
            | Role::Submitter
            | Role::Observer,
        ) => Some(CERTIFICATE_LIFE_MS),
        (Role::Foreman | Role::Worker, Role::Worker) => is_same_site.then_some(WORKER_LIFE_MS),
        (Role::Master, Role::Master)
        | (Role::Foreman, Role::Foreman)
        | (Role::Catalog, Role::Catalog) => is_same_site.then_some(CERTIFICATE_LIFE_MS),
        // A daemon may request submitter or observer certificates, so that its operator can run
        // commands on the daemon's host.
        (Role::Master, Role::Submitter) => {
            (is_same_site && holder.name == wanted.name).then_some(CERTIFICATE_LIFE_MS)
        }
        (Role::Foreman | Role::Catalog, Role::Observer) => {
            is_same_site.then_some(CERTIFICATE_LIFE_MS)
        }
        (
            Role::Master,
            Role::Foreman | Role::Worker | Role::Catalog | Role::User | Role::Observer,
        )
        | (Role::Foreman, Role::Master | Role::Catalog | Role::User | Role::Submitter)
        | (
            Role::Worker,
            Role::Master
            | Role::Foreman
            | Role::Catalog
            | Role::User
            | Role::Submitter
            | Role::Observer,
        )
        | (
            Role::Catalog,
            Role::Master | Role::Foreman | Role::Worker | Role::User | Role::Submitter,
        )
        | (
            Role::Submitter | Role::Observer,
            Role::Master
            | Role::Foreman
            | Role::Worker
            | Role::Catalog
            | Role::User
            | Role::Submitter
            | Role::Observer,
        ) => None,
    }
}

/// Returns the user name for commands on a host that joined as `member`, or `None` if that role may
/// not submit tasks.
pub fn person_of(member: &Peer) -> Option<&str> {
    matches!(member.role, Role::User | Role::Submitter | Role::Master).then_some(&member.name)
}

/// Gives a project's owner full rights within that project. If `peer` is the submitter named
/// `owner`, returns the same person with the `User` role. Returns `None` for all other peers.
pub fn as_project_owner(peer: &Peer, owner: Option<&str>) -> Option<Peer> {
    // Exclude the reserved name `OWNER`, because a stored certificate of an invited person may have
    // it.
    let is_owner = peer.role == Role::Submitter
        && peer.name != crate::served_people::OWNER
        && owner == Some(&peer.name);
    is_owner.then(|| Peer { role: Role::User, site: PEOPLE.to_owned(), name: peer.name.clone() })
}
