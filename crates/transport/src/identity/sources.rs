//! Where a process renews its certificate, and the results of its renewal attempts.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use muster_proto::certificates::CertificateRefusal;
use muster_proto::certificates::life_cycle::{Need, RenewalAttempts, WARNING_MS};
use muster_proto::reason::NoteKind;
use muster_proto::{Digest, Peer, Span};

use super::{Credentials, IdentityError};
use crate::clock::wall_ms;

/// The changing part of [`Credentials`] beside the certificate.
#[derive(Default)]
pub(super) struct Sources {
    /// The directory of the authority, if this process can read its key.
    pub authority: Option<PathBuf>,
    /// The directory with `identity.pem`.
    pub saved_in: Option<PathBuf>,
    /// The directory and the key of its host, if that has joined.
    host: Option<(PathBuf, Digest)>,
    /// The processes that pass on requests for certificates, latest first.
    parents: Vec<SocketAddr>,
    /// The directory of the pools whose tokens it redeems.
    pools: Option<PathBuf>,
    /// The port at which it listens.
    port: Option<u16>,
    attempts: RenewalAttempts,
    /// The reason why the last attempt has failed.
    failure: Option<String>,
    /// The first end of the certificates of its host.
    host_expires_ms: Option<u64>,
    /// The credentials for workers that ask while the authority is not reached.
    shared: Option<Credentials>,
    /// The members whose requests were refused here lately, with the time.
    refusals: VecDeque<(Peer, CertificateRefusal, u64)>,
}

/// The state of the certificates that a process looks after.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenewalReport {
    /// The first of their ends, in milliseconds since 1970.
    pub expires_ms: u64,
    /// Warnings for the status.
    pub notes: Vec<NoteKind>,
}

impl Sources {
    /// Returns the key that has to be the holder in the certificate, if that is known. On the
    /// authority's host there is none.
    pub fn host_key(&self) -> Option<Option<Digest>> {
        let joined = self.host.as_ref().map(|(_, key)| Some(*key));
        joined.or(self.authority.as_ref().map(|_| None))
    }
}

impl Credentials {
    /// The directory of the authority, if this process can use it.
    pub(crate) fn authority_dir(&self) -> Option<PathBuf> {
        self.with_sources(|sources| sources.authority.clone())
    }

    /// Whether this process can use the authority, and so renews its certificate by itself.
    pub fn has_authority(&self) -> bool {
        self.with_sources(|sources| sources.authority.is_some())
    }

    /// Makes a listener with these credentials redeem the tokens of the pools in a directory.
    pub fn redeem_tokens_of(&self, pools: PathBuf) {
        self.with_sources(|sources| sources.pools = Some(pools));
    }

    /// Returns the directory of the pools whose tokens this process redeems.
    pub(crate) fn pools_dir(&self) -> Option<PathBuf> {
        self.with_sources(|sources| sources.pools.clone())
    }

    /// Notes the host that has joined with the credentials `host` in `dir`.
    pub(crate) fn set_host(&self, dir: &Path, host: &Credentials) {
        self.trusted().follow(dir);
        let key = host.keys().first().copied();
        self.with_sources(|sources| sources.host = key.map(|key| (dir.to_owned(), key)));
    }

    /// The directory in which they are stored.
    pub(crate) fn saved_in(&self) -> Option<PathBuf> {
        self.with_sources(|sources| sources.saved_in.clone())
    }

    /// The directory of that host's keys.
    pub(crate) fn host_dir(&self) -> Option<PathBuf> {
        self.with_sources(|sources| sources.host.as_ref().map(|(dir, _)| dir.clone()))
    }

    /// The processes that pass on requests for certificates.
    pub fn parents(&self) -> Vec<SocketAddr> {
        self.with_sources(|sources| sources.parents.clone())
    }

    /// Remembers a process that passes on requests for certificates.
    pub fn add_parent(&self, address: SocketAddr) {
        self.with_sources(|sources| {
            sources.parents.retain(|known| *known != address);
            sources.parents.insert(0, address);
            sources.parents.truncate(PARENTS_MAX);
        });
    }

    /// Notes the port at which this process listens.
    pub(crate) fn set_port(&self, port: u16) {
        self.with_sources(|sources| sources.port = Some(port));
    }

    /// That port, if this process can read the authority's key.
    pub(crate) fn authority_port(&self) -> Option<u16> {
        self.with_sources(|sources| sources.port.filter(|_| sources.authority.is_some()))
    }

    /// Keeps credentials for the workers that ask while the authority is not reached.
    pub fn set_shared(&self, shared: Option<Credentials>) {
        self.with_sources(|sources| sources.shared = shared);
    }

    /// Returns them, while peers accept them.
    pub(crate) fn shared(&self) -> Option<Credentials> {
        self.with_sources(|sources| sources.shared.clone())
            .filter(|it| it.need().is_usable())
    }

    /// Notes the first end of the certificates of this process's host.
    pub(crate) fn set_host_expiry(&self, expires_ms: Option<u64>) {
        self.with_sources(|sources| sources.host_expires_ms = expires_ms);
    }

    /// Whether this certificate has a need, and the back-off is over.
    pub(crate) fn is_attempt_due(&self) -> bool {
        self.is_due_for(self.need())
    }

    /// Whether the back-off for this need is over.
    pub(crate) fn is_due_for(&self, need: Need) -> bool {
        let trust = self.trusted().number();
        self.with_sources(|sources| sources.attempts.is_due(wall_ms(), need, trust))
    }

    /// Notes an attempt, the need that it has left, and its error. Logs each new error once.
    pub(crate) fn note_attempt(&self, left: Need, error: Option<&IdentityError>) {
        let (trust, failure) = (self.trusted().number(), error.map(ToString::to_string));
        self.with_sources(|sources| {
            sources.attempts.note(wall_ms(), left, trust);
            if let Some(error) = failure.as_ref().filter(|_| failure != sources.failure) {
                tracing::warn!(%error, "cannot renew a certificate; trying again");
            }
            sources.failure = failure;
        });
    }

    /// Notes that a request of a member was refused.
    pub(crate) fn note_refusal(&self, who: Peer, refusal: &CertificateRefusal) {
        self.with_sources(|sources| {
            sources.refusals.retain(|(known, ..)| *known != who);
            sources
                .refusals
                .push_front((who, refusal.clone(), wall_ms()));
            sources.refusals.truncate(REFUSALS_MAX);
        });
    }

    /// Returns the state of the certificates that this process looks after.
    pub fn report(&self) -> RenewalReport {
        let (own_ms, now_ms) = (self.expires_ms(), wall_ms());
        self.with_sources(|sources| {
            let expires_ms = own_ms.min(sources.host_expires_ms.unwrap_or(u64::MAX));
            let failure = sources.failure.as_ref();
            let mut notes = Vec::from_iter(note_of_end(expires_ms, now_ms, failure));
            let recent = sources
                .refusals
                .iter()
                .filter(|(.., at_ms)| now_ms.abs_diff(*at_ms) < REFUSAL_SHOWN_MS);
            notes.extend(
                recent.map(|(who, refusal, _)| NoteKind::CertificateRefused {
                    peer: who.clone(),
                    reason: refusal.to_string(),
                }),
            );
            RenewalReport { expires_ms, notes }
        })
    }
}

/// Says when a certificate ends, if that is soon or it cannot be renewed.
fn note_of_end(expires_ms: u64, now_ms: u64, failure: Option<&String>) -> Option<NoteKind> {
    let left_ms = expires_ms.saturating_sub(now_ms);
    let (left, failure) = (Span(left_ms.saturating_mul(1_000)), failure.cloned());
    if left_ms <= WARNING_MS {
        Some(NoteKind::CertificateExpires { left, failure })
    } else {
        failure.map(|failure| NoteKind::RenewalWaits { left, failure })
    }
}

/// Processes to remember that pass on requests.
const PARENTS_MAX: usize = 16;
/// Refusals that the status shows.
const REFUSALS_MAX: usize = 4;
/// The time for which it shows one. A daemon asks again sooner.
const REFUSAL_SHOWN_MS: u64 = 600_000;
