//! Identities: who a process is, and the authority that certifies it.
//!
//! A federation consists of all processes certified by one authority, whose private key is kept in
//! its owner's key directory. A process's identity is a certificate signed with that key. The
//! certificate carries exactly one URI, `muster://<federation>/<site>/<role>/<name>`. The TLS
//! library verifies signatures and dates, and [`peer_of`] checks the URI after the handshake.
//!
//! Other hosts join with an invitation ([`Token`]). They generate their own keys, which the
//! authority certifies. The authority can revoke keys ([`TrustedKeys`]), and can itself be replaced
//! by a new authority (key rotation).

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_proto::Peer;
use muster_proto::certificates::life_cycle::CLOCK_SLACK_MS;
use muster_proto::certificates::{CERTIFICATE_LIFE_MS, CertificateRefusal};
use muster_proto::diagnostic::Diagnostic;
use muster_proto::peer::is_name;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SubjectPublicKeyInfo,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

mod backup;
pub(crate) mod contacts;
mod credentials;
mod invitations;
mod key_files;
pub(crate) mod members;
mod membership;
mod peer;
pub(crate) mod requests;
mod revocations;
mod signatures;
mod sources;
mod trusted_keys;
pub(crate) mod worker_tokens;

pub use backup::{BackupSummary, restore_backup};
pub use contacts::Contact;
pub use credentials::{Credentials, PemError};
pub use invitations::{InvalidToken, Invitation, Token};
pub use members::JoinedMember;
pub(crate) use membership::{Membership, UNKNOWN_OPERATOR};
pub use peer::{CertificateError, peer_of};
pub(crate) use peer::{is_applicant, keys_of, peer_of_chain};
pub use sources::RenewalReport;
pub use trusted_keys::TrustedKeys;
pub use worker_tokens::issue_worker_token;

use credentials::{Certificate, federation_of, parse_pem, spki_of};
use key_files::WriteMode;

/// The fixed DNS name in every certificate. It exists only for the TLS library to verify; the real
/// identity is in the URI.
pub const SERVER_NAME: &str = "muster.internal";

/// The private key and certificate of a federation. Whoever holds the key decides which processes
/// belong to the federation.
pub struct Authority {
    federation: String,
    certificate: CertificateDer<'static>,
    certificate_pem: String,
    issuer: Issuer<'static, KeyPair>,
    key: PrivateKeyDer<'static>,
    /// The key directory, or `None` for an ephemeral authority.
    dir: Option<PathBuf>,
    trusted: Arc<TrustedKeys>,
}

impl Authority {
    /// Opens the authority in `dir`, or creates one. Concurrent callers get the same authority.
    ///
    /// `authority.key` holds the private key and the certificate; the authority exists as soon as
    /// this file does. `authority.pem` is a copy of the certificate for users, and is recreated if
    /// it is missing.
    ///
    /// # Errors
    /// Fails if the directory cannot be made private, if the key is accessible to others or is
    /// damaged, or if this host has joined another user's federation. Also fails on an IO error.
    pub fn open_or_create(dir: &Path) -> Result<Authority, IdentityError> {
        key_files::ensure_private_dir(dir)?;
        let key_path = dir.join(KEY_FILE);
        if dir.join(revocations::NEXT_KEY_FILE).exists() {
            // A key rotation is in progress or was interrupted, so complete it first.
            let _lock = key_files::lock(dir)?;
            Authority::finish_replacement(dir)?;
        }
        // The key file is always written first, so a certificate without a key means that the key
        // was lost. Look for the certificate before the key. In the other order, we could miss the
        // key and then find the certificate, if another process creates both in between.
        let has_certificate = key_files::read(&dir.join(CERTIFICATE_FILE))?.is_some();
        if let Some(text) = key_files::read(&key_path)? {
            return Authority::open_existing(dir, &text);
        }
        if has_certificate {
            return Err(IdentityError::Damaged { path: key_path, error: PemError::KeyGone });
        }
        if let Some(joined) = Credentials::load(dir)? {
            return Err(IdentityError::Joined { as_whom: joined.peer().clone() });
        }
        Authority::create(dir, Authority::generate()?)
    }

    /// Opens the authority in `dir`, if there is one.
    ///
    /// # Errors
    /// Returns the same errors as [`Authority::open_or_create`].
    pub fn open(dir: &Path) -> Result<Option<Authority>, IdentityError> {
        let text = key_files::read(&dir.join(KEY_FILE))?;
        text.map(|text| Authority::open_existing(dir, &text)).transpose()
    }

    /// Opens the authority in `dir`, or creates one derived from `secret`. This is for launchers
    /// that pass a password to every host. Anyone who knows the secret controls the authority, so
    /// the secret must be as hard to guess as a key.
    ///
    /// # Errors
    /// Returns the same errors as [`Authority::open_or_create`].
    pub fn from_secret(
        dir: &Path,
        secret: &[u8; SECRET_BYTES],
    ) -> Result<Authority, IdentityError> {
        key_files::ensure_private_dir(dir)?;
        match key_files::read(&dir.join(KEY_FILE))? {
            Some(text) => Authority::open_existing(dir, &text),
            None => Authority::create(dir, Authority::derive(secret)?),
        }
    }

    /// Writes a generated authority into `dir` and reads the file back, because another process may
    /// have written it first.
    fn create(dir: &Path, key_pem: String) -> Result<Authority, IdentityError> {
        let key_path = dir.join(KEY_FILE);
        key_files::write_atomically(&key_path, &key_pem, WriteMode::KeepExisting)?;
        let key_pem = key_files::read(&key_path)?.ok_or_else(|| IdentityError::Disk {
            path: key_path,
            source: io::ErrorKind::NotFound.into(),
        })?;
        Authority::open_existing(dir, &key_pem)
    }

    /// Creates an authority that is never written to disk, and therefore ends with the process.
    ///
    /// # Errors
    /// Fails if the system provides no random numbers.
    pub fn ephemeral() -> Result<Authority, IdentityError> {
        let text = Authority::generate()?;
        Authority::parse(&text)
            .map_err(|error| IdentityError::Damaged { path: PathBuf::from(KEY_FILE), error })
    }

    /// The federation's name: 16 random hexadecimal digits.
    pub fn federation(&self) -> &str {
        &self.federation
    }

    /// Issues a key and a certificate for `identity`, valid for both ends of a connection.
    ///
    /// # Errors
    /// Fails if a name is not valid, or the system provides no random numbers.
    pub fn issue(&self, identity: &Peer) -> Result<Credentials, IdentityError> {
        let lifetime = match self.dir {
            Some(_) => Duration::from_millis(CERTIFICATE_LIFE_MS),
            None => EPHEMERAL_CERTIFICATE_LIFETIME,
        };
        self.issue_for(identity, lifetime)
    }

    /// Issues a key and a certificate for `identity` that is valid for `lifetime`.
    ///
    /// # Errors
    /// Returns the same errors as [`Authority::issue`].
    pub fn issue_for(
        &self,
        identity: &Peer,
        lifetime: Duration,
    ) -> Result<Credentials, IdentityError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let leaf = self.certify(&key, identity, &Membership::default(), lifetime)?;
        let key =
            PrivateKeyDer::try_from(key.serialize_der()).map_err(|_| IdentityError::NoRandom)?;
        let certificate = Certificate::new(leaf, key, self.certificate.clone(), None);
        let certificate = certificate.map_err(IdentityError::Unusable)?;
        let trusted = Arc::clone(&self.trusted);
        let credentials =
            Credentials::new(identity.clone(), self.federation.clone(), certificate, trusted);
        Ok(match &self.dir {
            Some(dir) => credentials.renewed_by(dir),
            None => credentials,
        })
    }

    /// Issues a new certificate for the key in `leaf`.
    fn renew(
        &self,
        leaf: &CertificateDer<'_>,
        identity: &Peer,
    ) -> Result<CertificateDer<'static>, IdentityError> {
        let key = SubjectPublicKeyInfo::from_der(&spki_of(leaf)?)?;
        self.certify(
            &key,
            identity,
            &Membership::default(),
            Duration::from_millis(CERTIFICATE_LIFE_MS),
        )
    }

    /// Issues a certificate for `key`.
    fn certify(
        &self,
        key: &impl PublicKeyData,
        identity: &Peer,
        membership: &Membership,
        lifetime: Duration,
    ) -> Result<CertificateDer<'static>, IdentityError> {
        for name in [&identity.site, &identity.name] {
            if !is_name(name) {
                return Err(IdentityError::BadName { name: name.clone() });
            }
        }
        let uri = format!(
            "muster://{}/{}/{}/{}",
            self.federation, identity.site, identity.role, identity.name
        );
        let mut params = certificate_params(&identity.to_string(), lifetime);
        membership.add_to(&mut params.distinguished_name);
        params.subject_alt_names =
            vec![SanType::DnsName(SERVER_NAME.try_into()?), SanType::URI(uri.as_str().try_into()?)];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &self.issuer)?.der().clone())
    }

    /// Returns the key directory. Fails for an ephemeral authority.
    pub(crate) fn dir(&self) -> Result<&Path, IdentityError> {
        self.dir.as_deref().ok_or(IdentityError::NoDirectory)
    }

    /// The authorities and revoked keys of the federation.
    pub fn trusted(&self) -> &Arc<TrustedKeys> {
        &self.trusted
    }

    fn open_existing(dir: &Path, text: &str) -> Result<Authority, IdentityError> {
        let damaged = |file: &str, error| IdentityError::Damaged { path: dir.join(file), error };
        let mut authority = Authority::parse(text).map_err(|error| damaged(KEY_FILE, error))?;
        authority.trusted.follow(dir);
        authority.dir = Some(dir.to_owned());
        let certificate_path = dir.join(CERTIFICATE_FILE);
        match key_files::read(&certificate_path)? {
            Some(text) if text == authority.certificate_pem => {}
            // `authority.pem` does not match the key. If the key has been rotated, which
            // `successors` records, this is not damage: another process may have written the old
            // certificate during the rotation.
            Some(_)
                if authority.trusted.signed().is_some_and(|trust| !trust.successors.is_empty()) =>
            {
                key_files::write_atomically(
                    &certificate_path,
                    &authority.certificate_pem,
                    WriteMode::Replace,
                )?;
            }
            Some(_) => return Err(damaged(CERTIFICATE_FILE, PemError::OtherKey)),
            None => key_files::write_atomically(
                &certificate_path,
                &authority.certificate_pem,
                WriteMode::KeepExisting,
            )?,
        }
        Ok(authority)
    }

    fn parse(key_pem: &str) -> Result<Authority, PemError> {
        let (certificates, private_key) = parse_pem(key_pem)?;
        let [certificate] = <[_; 1]>::try_from(certificates).map_err(|_| PemError::MissingPart)?;
        let start = key_pem.find(PEM_CERTIFICATE_HEADER).ok_or(PemError::MissingPart)?;
        let federation = federation_of(&certificate)?;
        let key = KeyPair::try_from(&private_key).map_err(|_| PemError::Key)?;
        if credentials::public_key_of(&certificate)? != key.public_key_raw() {
            return Err(PemError::OtherKey);
        }
        let issuer =
            Issuer::from_ca_cert_der(&certificate, key).map_err(|_| PemError::NotACertificate)?;
        Ok(Authority {
            federation,
            certificate_pem: key_pem[start..].to_owned(),
            trusted: TrustedKeys::of(certificate.clone())?,
            certificate,
            issuer,
            key: private_key,
            dir: None,
        })
    }

    /// Generates a key and a federation name. Returns the contents of `authority.key`.
    fn generate() -> Result<String, IdentityError> {
        let mut bytes = [0; 8];
        key_files::fill_random(&mut bytes)?;
        Authority::generate_for(u64::from_be_bytes(bytes))
    }

    /// Generates a key for a federation. Returns the contents of `authority.key`.
    fn generate_for(federation: u64) -> Result<String, IdentityError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        Authority::encode(federation, &key)
    }

    /// Derives an authority from a secret. The same secret always gives the same key, federation
    /// and subject, which are the fields that peers compare.
    fn derive(secret: &[u8; SECRET_BYTES]) -> Result<String, IdentityError> {
        let [federation, key] = ["federation", "key"].map(|purpose| {
            blake3::derive_key(&format!("muster 2026 authority of a secret: {purpose}"), secret)
        });
        let key = rustls::pki_types::PrivatePkcs8KeyDer::from([ED25519_PREFIX, &key].concat());
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&key, &rcgen::PKCS_ED25519)?;
        let [a, b, c, d, e, f, g, h, ..] = federation;
        Authority::encode(u64::from_be_bytes([a, b, c, d, e, f, g, h]), &key)
    }

    /// Returns the contents of `authority.key`: `key` and a new self-signed certificate, as PEM.
    fn encode(federation: u64, key: &KeyPair) -> Result<String, IdentityError> {
        let subject = format!("{SUBJECT_PREFIX}{federation:016x}");
        let mut params = certificate_params(&subject, AUTHORITY_LIFETIME);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(key)?;
        Ok(key.serialize_pem() + &certificate.pem())
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority")
            .field("federation", &self.federation)
            .field("certificate_bytes", &self.certificate.len())
            .finish_non_exhaustive()
    }
}

/// The reason why an identity cannot be used or created.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The disk or the file system failed.
    #[error("cannot use {}", path.display())]
    Disk {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// Others can access a file that holds a key.
    #[error(
        "{} is accessible to other users (mode {mode:04o}), so its key is not a secret; if no \
         other user has copied it, run: chmod go-rwx {}",
        path.display(), path.display()
    )]
    Exposed {
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// A file that holds a key belongs to another user.
    #[error("{} belongs to another user; choose a directory of your own", path.display())]
    NotYours { path: PathBuf },
    /// A file is damaged.
    #[error("{} is damaged: {error}; restore it from a copy or move it away", path.display())]
    Damaged { path: PathBuf, error: PemError },
    /// A site or process name is not valid.
    #[error(
        "{name:?} is not a valid name: use 1 to 64 characters of A-Z a-z 0-9 . _ -, and do not \
         start with - or ."
    )]
    BadName { name: String },
    /// A newly issued certificate failed this process's validation.
    #[error("the authority issued an invalid identity: {0}")]
    Unusable(PemError),
    /// A certificate could not be created.
    #[error("cannot create a certificate")]
    Certificate(#[from] rcgen::Error),
    /// The system provides no random numbers.
    #[error("cannot get random numbers from the operating system")]
    NoRandom,
    /// This host joined the federation with a role that does not allow the operation.
    #[error(
        "this host has joined as {as_whom}, and that role does not allow this command; ask the \
         owner of the federation for another invitation, or choose other keys with --keys"
    )]
    Joined {
        /// The identity in this host's certificate.
        as_whom: Peer,
    },
    /// The authority is held in memory only.
    #[error("this authority has no directory")]
    NoDirectory,
    /// A certificate request was refused.
    #[error("the request for a certificate was refused: {0}")]
    Refused(CertificateRefusal),
    /// No process that could answer or forward a certificate request is reachable.
    #[error("cannot ask for a certificate: {0}")]
    Unreachable(String),
    /// The reply came from an unexpected authority, for example not from the one that issued the
    /// invitation.
    #[error(
        "the host at that address belongs to another federation than the token; check the \
         address, or ask for a new invitation"
    )]
    OtherAuthority,
    /// The authority's key is from a backup, and a rotation has replaced it since.
    #[error(
        "this key was replaced by `muster key rotate`: restore a backup that was made after the rotation"
    )]
    Outdated,
    /// A backup cannot be made or restored.
    #[error("{0}")]
    Backup(String),
    /// There is no such key to revoke.
    #[error("{0}")]
    NothingToRevoke(String),
}

impl Diagnostic for IdentityError {
    fn code(&self) -> &'static str {
        "MU0104"
    }
}

/// Creates the self-signed certificate that a process presents when it requests a real certificate.
fn applicant_certificate(
    key: &PrivateKeyDer<'_>,
) -> Result<CertificateDer<'static>, IdentityError> {
    self_signed(key, peer::APPLICANT_URI)
}

/// Creates a self-signed certificate that only carries `uri`. No peer trusts it.
fn self_signed(
    key: &PrivateKeyDer<'_>,
    uri: &str,
) -> Result<CertificateDer<'static>, IdentityError> {
    let key = KeyPair::try_from(key)?;
    let mut params = certificate_params("applicant", CLOCK_SLACK);
    params.subject_alt_names =
        vec![SanType::DnsName(SERVER_NAME.try_into()?), SanType::URI(uri.try_into()?)];
    Ok(params.self_signed(&key)?.der().clone())
}

/// Returns the common parameters of a certificate for `subject`, valid from `CLOCK_SLACK` ago until
/// `lifetime` from now.
fn certificate_params(subject: &str, lifetime: Duration) -> CertificateParams {
    let now =
        rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(muster_host::clock::wall_ms());
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject);
    params.not_before = now - CLOCK_SLACK;
    params.not_after = now + lifetime;
    params
}

const KEY_FILE: &str = "authority.key";
const CERTIFICATE_FILE: &str = "authority.pem";
const PEM_CERTIFICATE_HEADER: &str = "-----BEGIN CERTIFICATE-----";
/// Length of a secret for [`Authority::from_secret`].
pub const SECRET_BYTES: usize = 32;
/// The PKCS #8 prefix of a 32-byte Ed25519 key (RFC 8410, section 7).
const ED25519_PREFIX: &[u8] = &[
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];
/// The prefix before the federation's name in the authority certificate's subject.
const SUBJECT_PREFIX: &str = "muster ";
const DAY: Duration = Duration::from_secs(24 * 3600);
/// The tolerated clock skew. One day is enough for any host whose clock has been set at all.
const CLOCK_SLACK: Duration = Duration::from_millis(CLOCK_SLACK_MS);
/// Lifetime of the authority's certificate, long enough that a federation never has to replace it.
const AUTHORITY_LIFETIME: Duration = Duration::from_secs(DAY.as_secs() * 365 * 40);
/// The lifetime of certificates that are never renewed, because their authority only lives as long
/// as the process.
const EPHEMERAL_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(DAY.as_secs() * 365 * 5);

#[cfg(test)]
mod tests;
