//! A process's credentials: its certificate, its key, and the certificate authorities that it
//! trusts.
//!
//! A federation has its own certificate authority. A process gets its certificate in one of three
//! ways:
//!
//! - On the host that holds the authority's key, the process issues the certificate itself.
//! - Any other host joins with an invitation, and gets credentials whose key is called the *host
//!   key*. Each process on that host uses the host key to request a certificate.
//! - A site's workers can share one certificate. Each worker then adds a self-signed certificate
//!   that carries its name.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use muster_proto::certificates::SHARED_WORKER;
use muster_proto::certificates::life_cycle::{HeldCertificate, Need, Standing};
use muster_proto::peer::is_name;
use muster_proto::sync::Locked as _;
use muster_proto::{Digest, Peer};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::key_files::{self, WriteMode};
use super::peer::{WORKER_NAME_PREFIX, is_shared, keys_of, peer_of_chain};
use super::sources::Sources;
use super::trusted_keys::TrustedKeys;
use super::{Authority, CertificateError, IdentityError, SUBJECT_PREFIX, peer_of, self_signed};
use crate::endpoint::tls;
use crate::refusals::Refusals;
use muster_host::clock::wall_ms;
use muster_host::runtime;

/// The identity of a process, persisted in its state directory. Clones share the same state.
///
/// The certificate defines the identity, and is checked on construction. Renewal replaces the
/// certificate before it expires, but never changes the peer or the federation.
#[derive(Clone)]
pub struct Credentials {
    peer: Peer,
    federation: String,
    inner: Arc<Inner>,
}

struct Inner {
    certificate: RwLock<Arc<Certificate>>,
    trusted: Arc<TrustedKeys>,
    /// Where the certificate is saved, and how it is renewed.
    sources: Mutex<Sources>,
    refusals: Refusals,
}

/// A certificate and its key.
pub(crate) struct Certificate {
    leaf: CertificateDer<'static>,
    authority: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
    /// The chain and key presented in handshakes.
    pub(crate) certified: Arc<CertifiedKey>,
    /// Like `certified`, but including the authority's certificate, for peers that do not know the
    /// authority yet.
    pub(crate) certified_with_authority: Arc<CertifiedKey>,
    valid_from_ms: u64,
    valid_until_ms: u64,
    /// The digest of `key`, then the digest of the host key that requested the certificate, if any.
    keys: Vec<Digest>,
    /// Whether the workers of a site share this certificate.
    is_shared: bool,
    /// A self-signed certificate with the name of the worker that uses a shared certificate.
    name_certificate: Option<CertificateDer<'static>>,
    pem: String,
}

impl Credentials {
    /// Loads the credentials that [`Credentials::save`] wrote into `dir`, or returns `None` if
    /// there are none.
    ///
    /// # Errors
    /// Fails if the file or the directory is accessible to others, belongs to another user or is
    /// damaged. Also fails on an IO error.
    pub fn load(dir: &Path) -> Result<Option<Credentials>, IdentityError> {
        key_files::ensure_private_dir(dir)?;
        let path = identity_path(dir);
        let Some(text) = key_files::read(&path)? else {
            return Ok(None);
        };
        let credentials =
            Credentials::from_pem(&text).map_err(|error| IdentityError::Damaged { path, error })?;
        credentials.inner.trusted.follow(dir);
        credentials.with_sources(|sources| sources.saved_in = Some(dir.to_owned()));
        Ok(Some(credentials))
    }

    /// Writes or replaces `identity.pem` in `dir`, readable only by its owner. Renewed certificates
    /// are saved there too.
    ///
    /// # Errors
    /// Fails if the directory is accessible to others or belongs to another user. Also fails on an
    /// IO error.
    pub fn save(&self, dir: &Path) -> Result<(), IdentityError> {
        key_files::ensure_private_dir(dir)?;
        key_files::write_atomically(&identity_path(dir), &self.to_pem(), WriteMode::Replace)?;
        self.inner.trusted.follow(dir);
        self.inner.trusted.save_in(dir)?;
        self.with_sources(|sources| sources.saved_in = Some(dir.to_owned()));
        Ok(())
    }

    /// Parses PEM text with the certificate, the private key and the authority's certificate, in
    /// that order.
    ///
    /// # Errors
    /// Fails if a part is missing or invalid. The authority's signature is not checked here; peers
    /// check it.
    pub fn from_pem(text: &str) -> Result<Credentials, PemError> {
        let certificate = Certificate::parse(text)?;
        let federation = federation_of(&certificate.authority)?;
        let peer =
            peer_of_chain(&certificate.leaf, certificate.name_certificate.as_slice(), &federation)
                .map_err(PemError::Peer)?;
        let trusted = TrustedKeys::of(certificate.authority.clone())?;
        Ok(Credentials::new(peer, federation, certificate, trusted))
    }

    pub(super) fn new(
        peer: Peer,
        federation: String,
        certificate: Certificate,
        trusted: Arc<TrustedKeys>,
    ) -> Credentials {
        let inner = Inner {
            certificate: RwLock::new(Arc::new(certificate)),
            trusted,
            sources: Mutex::default(),
            refusals: Refusals::default(),
        };
        Credentials { peer, federation, inner: Arc::new(inner) }
    }

    /// Returns the credentials as PEM, including the private key. [`Credentials::from_pem`] parses
    /// it.
    pub fn to_pem(&self) -> String {
        self.certificate().pem.clone()
    }

    /// The peer that these credentials identify.
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    /// Returns the name of the federation.
    pub fn federation(&self) -> &str {
        &self.federation
    }

    /// The authorities and revoked keys that this process knows.
    pub fn trusted(&self) -> &Arc<TrustedKeys> {
        &self.inner.trusted
    }

    /// Returns the digest of the certificate's key, followed by the digest of the host key that
    /// requested the certificate, if any.
    pub fn keys(&self) -> Vec<Digest> {
        self.certificate().keys.clone()
    }

    /// When the certificate expires, in milliseconds since 1970.
    pub fn expires_ms(&self) -> u64 {
        self.certificate().valid_until_ms
    }

    /// Makes these credentials renew themselves with the authority in `dir`.
    pub fn renewed_by(self, dir: &Path) -> Credentials {
        self.inner.trusted.follow(dir);
        self.with_sources(|sources| sources.authority = Some(dir.to_owned()));
        self
    }

    /// Returns whether the certificate currently needs renewal or replacement.
    pub fn renewal_need(&self) -> Need {
        let current = self.current_certificate();
        let trusted = &self.inner.trusted;
        let expected_host_key = self.with_sources(|sources| sources.host_key());
        let requesting_host_key = current.keys.get(1).copied();
        // Workers trust an invited host's master only if its certificate names that host.
        let lacks_operator = || {
            self.peer.role == muster_proto::Role::Master
                && requesting_host_key.is_some()
                && super::Membership::of(&current.leaf).host_name.is_none()
        };
        let standing = if trusted.revocation(&current.keys).is_some()
            || !trusted.has_authority(&current.authority)
        {
            Standing::Refused
        } else if expected_host_key.is_some_and(|expected| requesting_host_key != expected)
            && !current.is_shared
        {
            // This includes a host that has joined again, because it then has a new host key.
            Standing::OfOtherHost
        } else if current.authority != trusted.authority() || lacks_operator() {
            Standing::Superseded
        } else {
            Standing::Current
        };
        let begins_ms = current.valid_from_ms;
        let ends_ms = current.valid_until_ms;
        HeldCertificate { begins_ms, ends_ms, standing }.need(wall_ms())
    }

    /// Returns whether these credentials use a site's shared worker certificate.
    pub fn is_shared(&self) -> bool {
        self.current_certificate().is_shared
    }

    /// Returns the peers of another release that this process has refused.
    pub fn refusals(&self) -> &Refusals {
        &self.inner.refusals
    }

    /// Returns a copy of a site's shared worker credentials that identifies the worker `name`.
    pub(crate) fn with_worker_name(&self, name: &str) -> Result<Credentials, IdentityError> {
        let current = self.current_certificate();
        let peer = Peer { name: name.to_owned(), ..self.peer.clone() };
        let certificate =
            current.with_leaf(current.leaf.clone(), current.authority.clone(), &peer)?;
        Ok(Credentials::new(
            peer,
            self.federation.clone(),
            certificate,
            Arc::clone(&self.inner.trusted),
        ))
    }

    /// Returns the identity in the authority-signed certificate. For a shared certificate, this is
    /// not the worker's own name.
    pub(crate) fn certified_peer(&self) -> Peer {
        if self.is_shared() {
            Peer { name: SHARED_WORKER.to_owned(), ..self.peer.clone() }
        } else {
            self.peer.clone()
        }
    }

    /// Installs and saves a renewed certificate for the same key and peer.
    pub(crate) fn replace(&self, leaf: CertificateDer<'static>) -> Result<(), IdentityError> {
        let old = self.current_certificate();
        let authority = self.inner.trusted.issuer_of(&leaf).ok_or(IdentityError::OtherAuthority)?;
        if peer_of(&leaf, &self.federation) != Ok(self.certified_peer()) {
            return Err(IdentityError::Unusable(PemError::OtherKey));
        }
        self.install(Arc::new(old.with_leaf(leaf, authority, &self.peer)?))
    }

    /// Installs and saves the key and certificate of `other`, which must identify the same peer.
    pub(crate) fn adopt(&self, other: &Credentials) -> Result<(), IdentityError> {
        if other.peer != self.peer || other.federation != self.federation {
            return Err(IdentityError::Unusable(PemError::OtherKey));
        }
        other.trusted().signed().map(|trust| self.inner.trusted.learn(&trust));
        self.install(other.current_certificate())
    }

    fn install(&self, certificate: Arc<Certificate>) -> Result<(), IdentityError> {
        *self.inner.certificate.write().unwrap_or_else(PoisonError::into_inner) =
            Arc::clone(&certificate);
        let Some(dir) = self.with_sources(|sources| sources.saved_in.clone()) else {
            return Ok(());
        };
        let has_authority = self.has_authority();
        runtime::key_files::save(move || {
            // A joined host's own certificate names no requesting key, so `keys` has one entry.
            let is_host_certificate = certificate.keys.len() == 1 && !has_authority;
            let saved = key_files::read(&identity_path(&dir))?
                .and_then(|text| Certificate::parse(&text).ok());
            // If the host has joined again in the meantime, keep the newer host key in the file.
            if is_host_certificate && saved.is_some_and(|saved| saved.keys != certificate.keys) {
                return Ok(());
            }
            key_files::write_atomically(&identity_path(&dir), &certificate.pem, WriteMode::Replace)
        })
    }

    /// Returns the certificate. A process with access to the authority first renews or replaces the
    /// certificate if that is due.
    ///
    /// Renewal blocks, so a daemon's event loop only renews a certificate that has become unusable.
    pub(crate) fn certificate(&self) -> Arc<Certificate> {
        if let Some(dir) = self.authority_dir()
            && !(runtime::is_daemon_loop() && self.renewal_need().is_usable())
            && self.is_attempt_due()
        {
            let renewed = self.renew_by_authority(&dir);
            self.record_attempt(self.renewal_need(), renewed.err().as_ref());
        }
        self.current_certificate()
    }

    fn renew_by_authority(&self, dir: &Path) -> Result<(), IdentityError> {
        let authority = Authority::open_or_create(dir)?;
        self.inner.trusted.reread();
        match self.renewal_need() {
            Need::NewKey | Need::Replacement => self.adopt(&authority.issue(&self.peer)?),
            Need::Nothing | Need::Renewal | Need::UrgentRenewal | Need::Recovery => self.replace(
                authority.renew(&self.current_certificate().leaf, &self.certified_peer())?,
            ),
        }
    }

    fn current_certificate(&self) -> Arc<Certificate> {
        let current = self.inner.certificate.read().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(&current)
    }

    pub(super) fn with_sources<T>(&self, access: impl FnOnce(&mut Sources) -> T) -> T {
        access(&mut self.inner.sources.locked())
    }
}

impl Certificate {
    fn parse(text: &str) -> Result<Certificate, PemError> {
        let (mut certificates, key) = parse_pem(text)?;
        // An optional third certificate carries the worker's name.
        let name = (certificates.len() == 3).then(|| certificates.remove(2));
        let [leaf, authority] =
            <[_; 2]>::try_from(certificates).map_err(|_| PemError::MissingPart)?;
        Certificate::new(leaf, key, authority, name)
    }

    pub(super) fn new(
        leaf: CertificateDer<'static>,
        key: PrivateKeyDer<'static>,
        authority: CertificateDer<'static>,
        name: Option<CertificateDer<'static>>,
    ) -> Result<Certificate, PemError> {
        let certified = |mut chain: Vec<CertificateDer<'static>>| {
            chain.extend(name.clone());
            CertifiedKey::from_der(chain, key.clone_key(), &tls::provider())
                .map_err(|_| PemError::OtherKey)
        };
        let ValidityPeriod { begins_ms, ends_ms } = validity_ms(&leaf)?;
        let peer =
            federation_of(&authority).ok().and_then(|federation| peer_of(&leaf, &federation).ok());
        Ok(Certificate {
            certified: Arc::new(certified(vec![leaf.clone()])?),
            certified_with_authority: Arc::new(certified(vec![leaf.clone(), authority.clone()])?),
            pem: encode_pem(&leaf, &key, &authority, name.as_ref()),
            keys: keys_of(&leaf),
            is_shared: peer.is_some_and(|peer| is_shared(&peer)),
            valid_from_ms: begins_ms,
            valid_until_ms: ends_ms,
            leaf,
            authority,
            key,
            name_certificate: name,
        })
    }

    /// Combines this private key with the certificate `leaf`, for use by `peer`.
    fn with_leaf(
        &self,
        leaf: CertificateDer<'static>,
        authority: CertificateDer<'static>,
        peer: &Peer,
    ) -> Result<Certificate, IdentityError> {
        let needs_name_certificate = self.is_shared && !is_shared(peer);
        let name = needs_name_certificate
            .then(|| self_signed(&self.key, &format!("{WORKER_NAME_PREFIX}{}", peer.name)));
        Certificate::new(leaf, self.key.clone_key(), authority, name.transpose()?)
            .map_err(IdentityError::Unusable)
    }

    pub(crate) fn leaf(&self) -> &CertificateDer<'static> {
        &self.leaf
    }

    pub(crate) fn key(&self) -> &PrivateKeyDer<'static> {
        &self.key
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("peer", &self.peer)
            .field("federation", &self.federation)
            .finish_non_exhaustive()
    }
}

/// The reason why PEM text with keys and certificates is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    #[error("the file is not in PEM format")]
    NotPem,
    /// A certificate or the key is missing.
    #[error("a certificate or the private key is missing from the file")]
    MissingPart,
    /// A certificate cannot be parsed.
    #[error("a certificate in the file cannot be read")]
    NotACertificate,
    #[error("the private key in the file cannot be used")]
    Key,
    /// The certificate does not match the key.
    #[error("certificate and key do not belong together")]
    OtherKey,
    /// The certificate exists but its key does not. No new key is generated, because that would
    /// invalidate everything signed by the old key.
    #[error("the private key is gone, but its certificate is still there")]
    KeyGone,
    /// The authority's certificate names no federation.
    #[error("the certificate was not issued by a Muster authority")]
    NoFederation,
    /// The certificate does not identify a peer.
    #[error("{0}")]
    Peer(CertificateError),
}

/// Parses the certificates and the key of a PEM text.
pub(super) fn parse_pem(
    text: &str,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), PemError> {
    let certificates = CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| PemError::NotPem)?;
    let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| PemError::MissingPart)?;
    Ok((certificates, key))
}

/// Returns the federation that an authority's certificate names in its subject.
pub(super) fn federation_of(authority: &CertificateDer<'_>) -> Result<String, PemError> {
    let (_, certificate) =
        X509Certificate::from_der(authority).map_err(|_| PemError::NotACertificate)?;
    let mut names = certificate.subject().iter_common_name();
    let subject = names.next().and_then(|name| name.as_str().ok()).ok_or(PemError::NoFederation)?;
    let federation = subject
        .strip_prefix(SUBJECT_PREFIX)
        .filter(|name| is_name(name))
        .ok_or(PemError::NoFederation)?;
    Ok(federation.to_owned())
}

/// Returns the public key of a certificate as raw bytes.
pub(super) fn public_key_of(certificate: &CertificateDer<'_>) -> Result<Vec<u8>, PemError> {
    let (_, certificate) =
        X509Certificate::from_der(certificate).map_err(|_| PemError::NotACertificate)?;
    Ok(certificate.public_key().subject_public_key.data.to_vec())
}

/// The start and end of a certificate's validity, in milliseconds since 1970.
#[derive(Debug)]
pub(super) struct ValidityPeriod {
    pub begins_ms: u64,
    pub ends_ms: u64,
}

pub(super) fn validity_ms(leaf: &CertificateDer<'_>) -> Result<ValidityPeriod, PemError> {
    let (_, parsed) = X509Certificate::from_der(leaf).map_err(|_| PemError::NotACertificate)?;
    let validity = parsed.validity();
    let to_ms =
        |time: x509_parser::time::ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0) * 1_000;
    Ok(ValidityPeriod { begins_ms: to_ms(validity.not_before), ends_ms: to_ms(validity.not_after) })
}

/// Returns a certificate's DER-encoded `SubjectPublicKeyInfo`.
pub(super) fn spki_of(certificate: &CertificateDer<'_>) -> Result<Vec<u8>, IdentityError> {
    let (_, certificate) = X509Certificate::from_der(certificate)
        .map_err(|_| IdentityError::Unusable(PemError::NotACertificate))?;
    Ok(certificate.public_key().raw.to_vec())
}

/// Encodes a certificate, its key, the authority's certificate and a worker's optional name
/// certificate as PEM.
fn encode_pem(
    leaf: &CertificateDer<'_>,
    key: &PrivateKeyDer<'_>,
    authority: &CertificateDer<'_>,
    name: Option<&CertificateDer<'_>>,
) -> String {
    let lines = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    let part = |label: &str, bytes: &[u8]| pem::encode_config(&pem::Pem::new(label, bytes), lines);
    [
        part("CERTIFICATE", leaf),
        part("PRIVATE KEY", key.secret_der()),
        part("CERTIFICATE", authority),
        name.map_or_else(String::new, |name| part("CERTIFICATE", name)),
    ]
    .concat()
}

fn identity_path(dir: &Path) -> PathBuf {
    dir.join("identity.pem")
}
