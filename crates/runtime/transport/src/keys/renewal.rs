//! Renews or replaces the certificates of a process and its host, so that certificates in use never
//! expire (guarantee P7). A `Need` says what a certificate requires, such as nothing, renewal or a
//! new key. More urgent needs compare as greater.
//!
//! Each process has its own credentials. A joined host stores three further sets that need renewal:
//!
//! - the host's own credentials, with which it requests credentials for its processes;
//! - credentials for the user's commands;
//! - credentials that workers share while the certificate authority is unreachable.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_proto::Role;
use muster_proto::certificates::CertificateRefusal;
use muster_proto::certificates::life_cycle::Need;
use tokio::time::sleep;

use super::block_on;
use super::joined_host::{JoinedHost, StoredCredentials, preload_addresses};
use crate::certificates::renew;
use crate::identity::{Credentials, IdentityError};
use muster_host::runtime::stalls::Disk;
use muster_host::runtime::{Runtime, housekeeping, next_tick, spawn_long};
use muster_host::tasks::{BoxFuture, Tasks};

/// Renews and replaces a process's credentials for as long as it runs. On a joined host, a daemon
/// also renews the credentials of the host, its commands and its site's workers.
pub fn keep_renewed(credentials: Credentials) -> BoxFuture<'static, ()> {
    // Read the files now, during start-up, so that the returned future does no file IO.
    let mut host = HostCredentials::load(&credentials);
    preload_addresses(&credentials);
    let dirs =
        Vec::from_iter(credentials.trusted().dirs().into_iter().map(|dir| (Disk::of(&dir), dir)));
    Box::pin(async move {
        let mut polls = Tasks::new();
        let mut changes = credentials.trusted().changes();
        for (disk, dir) in dirs {
            let trusted = Arc::clone(credentials.trusted());
            polls.spawn(
                "revoked keys",
                housekeeping::repeat(disk, move || {
                    trusted.reread_in(&dir);
                    housekeeping::INTERVAL
                }),
            );
        }
        // Make the workers' shared credentials available before the first renewal. That renewal is
        // slow if the authority is down, and workers should not have to wait for it.
        host.iter().for_each(|host| host.share_with(&credentials));
        loop {
            let need = most_urgent_need(&credentials, host.as_ref());
            if credentials.is_due_for(need) {
                let credentials = credentials.clone();
                host = spawn_long("renewal", move || renew_now(&credentials))
                    .await
                    .ok()
                    .flatten()
                    .or(host);
            }
            host.iter().for_each(|host| host.share_with(&credentials));
            tokio::select! {
                () = next_tick() => {}
                () = sleep(CHECK_INTERVAL), if need != Need::Nothing => {}
                _ = changes.changed() => sleep(TRUST_CHANGE_DELAY).await,
            }
        }
    })
}

/// Renews all certificates that are due. On a joined host, returns the host's reloaded credentials.
/// This call blocks.
fn renew_now(credentials: &Credentials) -> Option<HostCredentials> {
    // In a process that can read the authority's key, `certificate()` renews the certificate as a
    // side effect.
    if credentials.has_authority() {
        credentials.certificate();
        return None;
    }
    // Reload, because another process may have renewed the host's credentials, or the host may have
    // joined again.
    let mut host = HostCredentials::load(credentials);
    let renewed = Runtime::new().ok()?.block_on(renew_all(credentials, host.as_mut()));
    credentials
        .record_attempt(most_urgent_need(credentials, host.as_ref()), renewed.err().as_ref());
    host
}

/// Restores a starting process's credentials if they are unusable or need a new key. This call
/// blocks.
///
/// # Errors
/// Fails if the credentials are still unusable, because the authority is unreachable or refuses.
pub fn recover(credentials: &Credentials) -> Result<(), IdentityError> {
    credentials.certificate();
    // `Need` is ordered by urgency. Less urgent needs are left to `keep_renewed`.
    if credentials.renewal_need() < Need::NewKey || credentials.has_authority() {
        return Ok(());
    }
    let host = credentials.host_dir().map(|dir| JoinedHost::open_role(&dir)).transpose()?.flatten();
    let recovered = block_on(renew_or_replace(credentials, host.as_ref(), &credentials.parents()))?;
    recovered.or_else(|error| credentials.renewal_need().is_usable().then_some(()).ok_or(error))
}

/// Renews `credentials` if necessary, or has `host` request a replacement.
pub(super) async fn renew_or_replace(
    credentials: &Credentials,
    host: Option<&JoinedHost>,
    parents: &[SocketAddr],
) -> Result<(), IdentityError> {
    let need = credentials.renewal_need();
    if need == Need::Nothing {
        return Ok(());
    }
    let Some(host) = host else {
        return renew(credentials, parents).await;
    };
    // A worker that uses the shared key requests its own key instead of renewing.
    let wants_own_key =
        credentials.is_shared() && credentials.certified_peer() != *credentials.peer();
    let is_locked_out_worker = credentials.peer().role == Role::Worker && !need.is_usable();
    // Try to keep the key. If the authority refuses, the host requests new credentials below.
    if !(wants_own_key || is_locked_out_worker || matches!(need, Need::NewKey | Need::Replacement))
    {
        match renew(credentials, parents).await {
            Err(IdentityError::Refused(refusal)) if refusal != CertificateRefusal::NoAuthority => {}
            renewed => return renewed,
        }
    }
    credentials.adopt(&host.issue_to_process(credentials.peer(), parents).await?)
}

/// The credentials of a joined host, which a process on that host renews along with its own.
struct HostCredentials {
    host: JoinedHost,
    /// Whether this process renews the host's credentials. Most workers do not, because thousands
    /// of them may share one home directory.
    renews_host: bool,
    commands: Option<StoredCredentials>,
    shared_workers: Option<StoredCredentials>,
}

impl HostCredentials {
    fn load(process: &Credentials) -> Option<HostCredentials> {
        let host = JoinedHost::open_role(&process.host_dir()?).ok()??;
        if host.credentials.federation() != process.federation() {
            return None;
        }
        host.configure_renewal(process);
        let role = process.peer().role;
        let site = &process.peer().site;
        let renews_host = role != Role::Worker || host.credentials.peer().role == Role::Worker;
        let is_daemon = renews_host && !role.is_person();
        let commands = host.stored_for_commands().filter(|_| is_daemon);
        let shared = host.stored_for_workers(site).filter(|_| is_daemon && role != Role::Catalog);
        Some(HostCredentials { host, renews_host, commands, shared_workers: shared })
    }

    fn all(&self) -> impl Iterator<Item = &Credentials> {
        let stored = self
            .commands
            .iter()
            .chain(&self.shared_workers)
            .filter_map(|stored| stored.credentials.as_ref());
        stored.chain(self.renews_host.then_some(&self.host.credentials))
    }

    /// Passes the host's earliest expiry and the shared worker credentials on to `process`.
    fn share_with(&self, process: &Credentials) {
        process.set_host_expiry(self.all().map(Credentials::expires_ms).min());
        if process.peer().role != Role::Worker {
            process.set_shared(
                self.shared_workers.as_ref().and_then(|stored| stored.credentials.clone()),
            );
        }
    }
}

/// Returns the most urgent need among the certificates of the process and its host. First copies
/// the process's list of trusted and revoked keys to any credentials that have an older list.
fn most_urgent_need(process: &Credentials, host: Option<&HostCredentials>) -> Need {
    let Some(host) = host else {
        return process.renewal_need();
    };
    let trust = process.trusted().signed();
    for credentials in
        host.all().filter(|credentials| credentials.trusted().number() < process.trusted().number())
    {
        trust.as_ref().map(|trust| credentials.trusted().learn(trust));
    }
    let stored = host.commands.iter().chain(&host.shared_workers).map(StoredCredentials::need);
    stored.chain(host.all().map(Credentials::renewal_need)).fold(process.renewal_need(), Need::max)
}

async fn renew_all(
    process: &Credentials,
    host_credentials: Option<&mut HostCredentials>,
) -> Result<(), IdentityError> {
    let parents = process.parents();
    let own_result = renew_or_replace(
        process,
        host_credentials.as_ref().map(|host_credentials| &host_credentials.host),
        &parents,
    )
    .await;
    let is_unreachable = matches!(
        own_result,
        Err(IdentityError::Unreachable(_) | IdentityError::Refused(CertificateRefusal::NoAuthority))
    );
    let Some(HostCredentials { host, commands, shared_workers: shared, .. }) =
        host_credentials.filter(|host_credentials| host_credentials.renews_host && !is_unreachable)
    else {
        return own_result;
    };
    host.renew_own(Some(process), &parents).await?;
    for stored in shared.iter_mut().chain(commands) {
        host.renew_stored(stored, &parents).await?;
    }
    own_result
}

/// How often to check a certificate that needs renewal.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Delay before acting on a new list of trusted keys, so that the list can reach the authority's
/// own processes first.
const TRUST_CHANGE_DELAY: Duration = Duration::from_millis(100);
