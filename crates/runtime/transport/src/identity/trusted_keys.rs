//! Holds the trust list: the federation's trusted certificate authorities and revoked keys.
//!
//! A key rotation adds a new authority, so there can be several. The newest authority signs and
//! numbers each version of the list, which makes it safe to accept a newer version from any peer.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use muster_proto::Digest;
use muster_proto::certificates::{Trust, TrustList};
use muster_proto::sync::Locked as _;
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use tokio::sync::watch;

use super::credentials::{federation_of, validity_ms};
use super::key_files::{self, WriteMode};
use super::signatures::{Purpose, is_signed};
use super::{IdentityError, PemError, SERVER_NAME};
use crate::endpoint::tls;
use muster_host::runtime;

/// The name of the file that holds the newest trust list.
pub(super) const FILE: &str = "trust";

/// This process's current trust list.
pub struct TrustedKeys {
    known: RwLock<Arc<TrustSnapshot>>,
    /// Publishes the number of each newly adopted list.
    changes: watch::Sender<u64>,
    /// Directories in which a copy of the list is kept up to date.
    dirs: Mutex<Vec<PathBuf>>,
}

/// The newest trust list, and the certificate verifiers built from it.
pub(crate) struct TrustSnapshot {
    number: u64,
    /// The list as it was signed, if there is one.
    signed: Option<Trust>,
    /// The trusted authorities, newest first.
    authorities: Vec<CertificateDer<'static>>,
    /// The reason for each revoked key.
    revoked: BTreeMap<Digest, String>,
    /// See [`TrustList::standbys`].
    standbys: Vec<(Digest, String)>,
    pub(crate) client_verifier: Arc<dyn ClientCertVerifier>,
    pub(crate) server_verifier: Arc<dyn ServerCertVerifier>,
}

impl TrustedKeys {
    /// Creates a list that trusts only `authority`.
    pub(crate) fn of(authority: CertificateDer<'static>) -> Result<Arc<TrustedKeys>, PemError> {
        let current = TrustSnapshot::new(vec![authority])?;
        Ok(Arc::new(TrustedKeys {
            known: RwLock::new(Arc::new(current)),
            changes: watch::Sender::new(0),
            dirs: Mutex::default(),
        }))
    }

    pub(crate) fn known(&self) -> Arc<TrustSnapshot> {
        Arc::clone(&self.known.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the current list's number, or 0 if there is no signed list.
    pub fn number(&self) -> u64 {
        self.known().number
    }

    /// Returns the newest list in its signed form, for sending to peers.
    pub fn signed(&self) -> Option<Trust> {
        self.known().signed.clone()
    }

    /// The contents of the newest list.
    pub fn list(&self) -> TrustList {
        let current = self.known();
        let list = current.signed.as_ref();
        let list = list.and_then(|signed| TrustList::decode(&signed.list));
        list.unwrap_or_else(|| TrustList {
            number: 0,
            authorities: current.authorities.iter().map(|authority| authority.to_vec()).collect(),
            revoked: Vec::new(),
            standbys: Vec::new(),
        })
    }

    /// Returns a receiver that is notified of each newer list.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// The newest authority.
    pub(crate) fn authority(&self) -> CertificateDer<'static> {
        self.known().authorities[0].clone()
    }

    /// Returns whether `authority` is trusted.
    pub(crate) fn has_authority(&self, authority: &CertificateDer<'_>) -> bool {
        self.known().authorities.iter().any(|trusted| trusted == authority)
    }

    /// Returns the trusted authority that issued a certificate, ignoring the validity period.
    pub(crate) fn issuer_of(&self, leaf: &CertificateDer<'_>) -> Option<CertificateDer<'static>> {
        let ends_ms = validity_ms(leaf).ok()?.ends_ms;
        // Verify as of one second before the expiry, so that an expired certificate also passes.
        let current = self.known();
        let at_ms = ends_ms.saturating_sub(1_000);
        let has_issued = |authority: &&CertificateDer<'static>| match current.authorities.len() {
            1 => current.has_issued(leaf, at_ms),
            _ => TrustSnapshot::new(vec![(*authority).clone()])
                .is_ok_and(|single| single.has_issued(leaf, at_ms)),
        };
        current.authorities.iter().find(has_issued).cloned()
    }

    /// Returns whether the federation's owner has allowed a host to run the standby of `project`.
    pub(crate) fn is_standby(&self, host_key: Digest, project: &str) -> bool {
        self.known().standbys.iter().any(|(key, name)| *key == host_key && name == project)
    }

    /// Returns the reason why one of `keys` is no longer trusted, or `None` if none is revoked.
    pub fn revocation(&self, keys: &[Digest]) -> Option<String> {
        let current = self.known();
        keys.iter().find_map(|key| current.revoked.get(key).cloned())
    }

    /// Adopts a list if it is newer and signed by the newest authority. Returns whether the list
    /// was adopted.
    pub fn learn(&self, signed: &Trust) -> bool {
        // Verify the signatures before taking the write lock, which would block handshakes.
        let Some(newer) = self.known().verify_update(signed) else {
            return false;
        };
        let number = newer.number;
        let mut current = self.known.write().unwrap_or_else(PoisonError::into_inner);
        if current.number >= number {
            return false;
        }
        *current = Arc::new(newer);
        drop(current);
        tracing::debug!(number, "received a newer list of trusted and revoked keys");
        for dir in self.dirs() {
            let signed = signed.clone();
            if let Err(error) = runtime::key_files::save(move || save_if_newer(&dir, &signed)) {
                tracing::warn!(%error,
                    "cannot save the list of revoked keys; after a restart, this process must \
                     fetch the list again"
                );
            }
        }
        self.changes.send_replace(number);
        true
    }

    /// Writes the newest list into `dir`. Does nothing if there is no signed list yet.
    pub(super) fn save_in(&self, dir: &Path) -> Result<(), IdentityError> {
        self.signed().map_or(Ok(()), |signed| save(dir, &signed))
    }

    /// Loads the list in `dir`, and saves future updates there.
    pub(crate) fn follow(&self, dir: &Path) {
        let is_new = {
            let mut dirs = self.dirs.locked();
            let is_new = !dirs.iter().any(|followed| followed == dir);
            if is_new {
                dirs.push(dir.to_owned());
            }
            is_new
        };
        if is_new {
            self.reread();
            // Update the copy in `dir`, which may come from a backup or be older than this
            // process's list.
            self.signed().map(|signed| save_if_newer(dir, &signed));
        }
    }

    /// Reloads the list if it has been replaced on disk, for example by `muster key revoke`.
    pub fn reread(&self) {
        self.dirs().iter().for_each(|dir| self.reread_in(dir));
    }

    pub(crate) fn reread_in(&self, dir: &Path) {
        if let Some(signed) = load(dir) {
            self.learn(&signed);
        }
    }

    /// Returns the directories whose lists are kept up to date.
    pub(crate) fn dirs(&self) -> Vec<PathBuf> {
        self.dirs.locked().clone()
    }
}

/// Reads the list in a directory.
pub(super) fn load(dir: &Path) -> Option<Trust> {
    parse(&key_files::read(&dir.join(FILE)).ok()??)
}

/// Parses the contents of a trust list file.
pub(super) fn parse(text: &str) -> Option<Trust> {
    let hex = text.trim().as_bytes();
    data_encoding::HEXLOWER.decode(hex).ok().and_then(|bytes| postcard::from_bytes(&bytes).ok())
}

/// Writes the list into `dir`, unless `dir` already has the same or a newer list.
fn save_if_newer(dir: &Path, signed: &Trust) -> Result<(), IdentityError> {
    let number = |signed: &Trust| TrustList::decode(&signed.list).map(|list| list.number);
    if load(dir).and_then(|stored| number(&stored)) < number(signed) {
        save(dir, signed)
    } else {
        Ok(())
    }
}

/// Writes the list into a directory.
pub(super) fn save(dir: &Path, signed: &Trust) -> Result<(), IdentityError> {
    let bytes = postcard::to_vec(signed).unwrap_or_default();
    let text = data_encoding::HEXLOWER.encode(&bytes) + "\n";
    key_files::write_atomically(&dir.join(FILE), &text, WriteMode::Replace)
}

impl TrustSnapshot {
    /// Returns whether `leaf` was issued by a trusted authority and valid at the Unix time `at_ms`.
    pub(super) fn has_issued(&self, leaf: &CertificateDer<'_>, at_ms: u64) -> bool {
        let name = ServerName::try_from(SERVER_NAME);
        let at = UnixTime::since_unix_epoch(Duration::from_millis(at_ms));
        name.is_ok_and(|name| {
            let verified = self.server_verifier.verify_server_cert(leaf, &[], &name, &[], at);
            verified.is_ok()
        })
    }

    fn new(authorities: Vec<CertificateDer<'static>>) -> Result<TrustSnapshot, PemError> {
        let mut roots = RootCertStore::empty();
        for authority in &authorities {
            roots.add(authority.clone()).map_err(|_| PemError::NotACertificate)?;
        }
        let roots = Arc::new(roots);
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), tls::provider());
        let servers = WebPkiServerVerifier::builder_with_provider(roots, tls::provider());
        Ok(TrustSnapshot {
            number: 0,
            signed: None,
            authorities,
            revoked: BTreeMap::new(),
            standbys: Vec::new(),
            client_verifier: clients.build().map_err(|_| PemError::NotACertificate)?,
            server_verifier: servers.build().map_err(|_| PemError::NotACertificate)?,
        })
    }

    /// Returns the state after applying `signed`, or `None` if the list is not newer, or is signed
    /// neither by the newest known authority nor by one of its successors. Older authorities remain
    /// trusted for certificates during a rotation, but copies of their keys may be in other hands.
    fn verify_update(&self, signed: &Trust) -> Option<TrustSnapshot> {
        let list = TrustList::decode(&signed.list)?;
        if list.number <= self.number {
            return None;
        }
        // Follow the key rotations: each authority signs the certificate of its successor.
        let mut signer = self.authorities[0].clone();
        for next in &signed.successors {
            let certificate = CertificateDer::from(next.certificate.clone());
            if is_signed(&signer, Purpose::Successor, &certificate, &next.signature) {
                signer = certificate;
            }
        }
        if !is_signed(&signer, Purpose::TrustList, &signed.list, &signed.signature) {
            return None;
        }
        let authorities = list.authorities.into_iter().map(CertificateDer::from);
        let authorities: Vec<CertificateDer<'static>> = authorities.collect();
        let federation = federation_of(&self.authorities[0]).ok();
        let is_same_federation = |authority| federation_of(authority).ok() == federation;
        if authorities.is_empty() || !authorities.iter().all(is_same_federation) {
            return None;
        }
        let revoked = list.revoked.into_iter().map(|revoked| (revoked.key, revoked.reason));
        Some(TrustSnapshot {
            number: list.number,
            signed: Some(signed.clone()),
            revoked: revoked.collect(),
            standbys: list.standbys,
            ..TrustSnapshot::new(authorities).ok()?
        })
    }
}

impl fmt::Debug for TrustedKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let current = self.known();
        f.debug_struct("TrustedKeys")
            .field("number", &current.number)
            .field("authorities", &current.authorities.len())
            .field("revoked", &current.revoked.len())
            .finish_non_exhaustive()
    }
}
