//! Tracks where a process can renew its certificate, and the results of its renewal attempts.
//!
//! A process on the authority's host reads that key directly. Other hosts join by invitation, and a
//! process on such a joined host sends its certificate requests through its parents.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use muster_proto::certificates::CertificateRefusal;
use muster_proto::certificates::life_cycle::{Need, RenewalAttempts, WARNING_MS};
use muster_proto::reason::NoteKind;
use muster_proto::{Digest, Peer, Span};

use super::{Credentials, IdentityError};
use muster_host::clock::wall_ms;

/// The mutable state of [`Credentials`] other than the certificate.
#[derive(Default)]
pub(super) struct Sources {
    /// The directory of the authority, if this process can read its key.
    pub authority: Option<PathBuf>,
    /// The directory in which `identity.pem` is saved.
    pub saved_in: Option<PathBuf>,
    /// The key directory and key digest of this process's host, if it is a joined host.
    host: Option<(PathBuf, Digest)>,
    /// The processes that forward certificate requests, most recent first.
    parents: Vec<SocketAddr>,
    /// The directory of the worker pools whose one-time tokens this process accepts.
    pools: Option<PathBuf>,
    /// The port on which this process listens.
    port: Option<u16>,
    attempts: RenewalAttempts,
    /// The error of the last renewal attempt.
    last_error: Option<String>,
    /// The earliest expiry among the host's certificates.
    host_expires_ms: Option<u64>,
    /// Fallback credentials that workers share while the authority is unreachable and cannot issue
    /// a certificate for each worker.
    shared: Option<Credentials>,
    /// Recently refused certificate requests, newest first.
    refusals: VecDeque<RefusedRequest>,
}

/// A member's certificate request that was refused.
struct RefusedRequest {
    member: Peer,
    reason: CertificateRefusal,
    /// The time of the refusal, in milliseconds since 1970.
    at_ms: u64,
}

/// The state of the certificates that a process is responsible for renewing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenewalReport {
    /// The earliest expiry among the certificates, in milliseconds since 1970.
    pub expires_ms: u64,
    /// Warnings to show in the status output.
    pub notes: Vec<NoteKind>,
}

impl Sources {
    /// Returns the host key that this process's certificate must contain. A certificate records the
    /// key of the joined host that requested it.
    ///
    /// The result is:
    ///
    /// - `Some(Some(key))` on a joined host;
    /// - `Some(None)` on the authority's host, whose certificates contain no host key;
    /// - `None` anywhere else, where the process does not know which key to expect.
    pub fn host_key(&self) -> Option<Option<Digest>> {
        let joined = self.host.as_ref().map(|(_, key)| Some(*key));
        joined.or(self.authority.as_ref().map(|_| None))
    }
}

impl Credentials {
    /// Returns the authority's directory, if this process can read its key.
    pub(crate) fn authority_dir(&self) -> Option<PathBuf> {
        self.with_sources(|sources| sources.authority.clone())
    }

    /// Returns whether this process can read the authority's key, and so can renew its own
    /// certificate.
    pub fn has_authority(&self) -> bool {
        self.with_sources(|sources| sources.authority.is_some())
    }

    /// Lets a listener with these credentials redeem the one-time tokens with which new workers
    /// request their certificates. `pools` is the directory of the pools that start those workers.
    pub fn redeem_tokens_of(&self, pools: PathBuf) {
        self.with_sources(|sources| sources.pools = Some(pools));
    }

    /// Returns the directory of the pools whose tokens this process redeems.
    pub(crate) fn pools_dir(&self) -> Option<PathBuf> {
        self.with_sources(|sources| sources.pools.clone())
    }

    /// Records that this process runs on a joined host. `host` is that host's credentials, and
    /// `dir` is the host's key directory.
    pub(crate) fn set_host(&self, dir: &Path, host: &Credentials) {
        self.trusted().follow(dir);
        let key = host.keys().first().copied();
        self.with_sources(|sources| sources.host = key.map(|key| (dir.to_owned(), key)));
    }

    /// Returns the directory in which these credentials are saved.
    pub(crate) fn saved_in(&self) -> Option<PathBuf> {
        self.with_sources(|sources| sources.saved_in.clone())
    }

    /// Returns the key directory of this process's host, if it is a joined host.
    pub(crate) fn host_dir(&self) -> Option<PathBuf> {
        self.with_sources(|sources| sources.host.as_ref().map(|(dir, _)| dir.clone()))
    }

    /// Returns the processes that forward certificate requests, most recent first.
    pub fn parents(&self) -> Vec<SocketAddr> {
        self.with_sources(|sources| sources.parents.clone())
    }

    /// Remembers a process that forwards certificate requests.
    pub fn add_parent(&self, address: SocketAddr) {
        self.with_sources(|sources| {
            sources.parents.retain(|known| *known != address);
            sources.parents.insert(0, address);
            sources.parents.truncate(PARENTS_MAX);
        });
    }

    /// Records the port on which this process listens.
    pub(crate) fn set_port(&self, port: u16) {
        self.with_sources(|sources| sources.port = Some(port));
    }

    /// Returns this process's listening port, if the process can read the authority's key.
    pub(crate) fn authority_port(&self) -> Option<u16> {
        self.with_sources(|sources| sources.port.filter(|_| sources.authority.is_some()))
    }

    /// Sets the shared credentials given to workers while the authority is unreachable.
    pub fn set_shared(&self, shared: Option<Credentials>) {
        self.with_sources(|sources| sources.shared = shared);
    }

    /// Returns the shared worker credentials, if they are still usable.
    pub(crate) fn shared(&self) -> Option<Credentials> {
        self.with_sources(|sources| sources.shared.clone())
            .filter(|shared| shared.renewal_need().is_usable())
    }

    /// Records the earliest expiry among the host's certificates.
    pub(crate) fn set_host_expiry(&self, expires_ms: Option<u64>) {
        self.with_sources(|sources| sources.host_expires_ms = expires_ms);
    }

    /// Returns whether the certificate needs renewal or replacement, and the back-off has elapsed.
    pub(crate) fn is_attempt_due(&self) -> bool {
        self.is_due_for(self.renewal_need())
    }

    /// Returns whether the back-off allows another attempt at the renewal or replacement in `need`.
    pub(crate) fn is_due_for(&self, need: Need) -> bool {
        let trust_list_number = self.trusted().number();
        self.with_sources(|sources| sources.attempts.is_due(wall_ms(), need, trust_list_number))
    }

    /// Records a renewal attempt. `remaining_need` is what the certificate still needs afterwards.
    /// Logs each new error once.
    pub(crate) fn record_attempt(&self, remaining_need: Need, error: Option<&IdentityError>) {
        let trust_list_number = self.trusted().number();
        let failure = error.map(ToString::to_string);
        self.with_sources(|sources| {
            sources.attempts.note(wall_ms(), remaining_need, trust_list_number);
            if let Some(error) = failure.as_ref().filter(|_| failure != sources.last_error) {
                tracing::warn!(%error, "cannot renew a certificate; trying again");
            }
            sources.last_error = failure;
        });
    }

    /// Records that a member's certificate request was refused.
    pub(crate) fn record_refusal(&self, member: Peer, refusal: &CertificateRefusal) {
        self.with_sources(|sources| {
            sources.refusals.retain(|refused| refused.member != member);
            sources.refusals.push_front(RefusedRequest {
                member,
                reason: refusal.clone(),
                at_ms: wall_ms(),
            });
            sources.refusals.truncate(REFUSALS_MAX);
        });
    }

    /// Returns the state of the certificates that this process is responsible for renewing.
    pub fn report(&self) -> RenewalReport {
        let own_expiry_ms = self.expires_ms();
        let now_ms = wall_ms();
        self.with_sources(|sources| {
            let expires_ms = own_expiry_ms.min(sources.host_expires_ms.unwrap_or(u64::MAX));
            let failure = sources.last_error.as_ref();
            let mut notes = Vec::from_iter(expiry_warning(expires_ms, now_ms, failure));
            let recent = sources
                .refusals
                .iter()
                .filter(|refused| now_ms.abs_diff(refused.at_ms) < REFUSAL_SHOWN_MS);
            notes.extend(recent.map(|refused| NoteKind::CertificateRefused {
                peer: refused.member.clone(),
                reason: refused.reason.to_string(),
            }));
            RenewalReport { expires_ms, notes }
        })
    }
}

/// Returns a warning if a certificate expires soon or its renewal has failed.
fn expiry_warning(expires_ms: u64, now_ms: u64, failure: Option<&String>) -> Option<NoteKind> {
    let left_ms = expires_ms.saturating_sub(now_ms);
    let left = Span(left_ms.saturating_mul(1_000));
    let failure = failure.cloned();
    if left_ms <= WARNING_MS {
        Some(NoteKind::CertificateExpires { left, failure })
    } else {
        failure.map(|failure| NoteKind::RenewalWaits { left, failure })
    }
}

/// The maximum number of remembered parents.
const PARENTS_MAX: usize = 16;
/// The maximum number of refusals in the status output.
const REFUSALS_MAX: usize = 4;
/// How long a refusal stays in the status output. A refused daemon retries within this time.
const REFUSAL_SHOWN_MS: u64 = 600_000;
