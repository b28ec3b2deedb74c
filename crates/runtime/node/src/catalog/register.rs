//! Keeps a daemon's name registered in the catalog for as long as the daemon runs.
//!
//! A registration expires unless it is renewed. A master also sends a claim, so that two projects
//! cannot use the same name.

use std::time::Duration;

use muster_host::runtime::next_tick;
use muster_proto::catalog::{CatalogCommand, Key, ProjectClaim, Refusal, Value};
use muster_proto::{Epoch, Span};
use muster_transport::catalog::{CatalogClient, CatalogError};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::own_addresses::OwnAddresses;

/// A project's claim to its name in the catalog.
#[derive(Clone, Debug)]
pub struct Claim {
    pub project: ProjectClaim,
    /// Whether the claim takes the name from an earlier project of the same owner.
    pub replaces: bool,
    /// The catalog's refusal is sent here when a newer process or another project takes over the
    /// name.
    pub on_name_lost: mpsc::Sender<Refusal>,
}

impl Claim {
    /// Returns the command that registers or renews the name.
    pub fn command(&self, key: Key, value: Value) -> CatalogCommand {
        CatalogCommand::Claim {
            key,
            value,
            lease: LEASE,
            claim: self.project.clone(),
            replaces: self.replaces,
        }
    }
}

/// Registers `key` with the current value of `values`, renews the registration, and publishes
/// changes. Unregisters and returns when the sender of `values` is dropped.
///
/// Retries after every error, for example until the catalog is reachable again or the name is free.
/// Logs each new error once. If `claim` is given, binds the name to the project.
///
/// With `own_addresses`, the value includes the daemon's current addresses, and address changes are
/// registered within seconds.
pub async fn keep_registered(
    client: CatalogClient,
    key: Key,
    claim: Option<Claim>,
    mut values: watch::Receiver<Value>,
    own_addresses: Option<OwnAddresses>,
) {
    let mut registration =
        Registration { client, key, claim, is_registered: false, published: None, epoch: None };
    let mut logged_error = None;
    loop {
        let mut value = values.borrow_and_update().clone();
        let was_registered = registration.is_registered;
        let addresses = own_addresses.as_ref().map(OwnAddresses::current);
        addresses.iter().for_each(|addresses| set_addresses(&mut value, addresses));
        let name = registration.key.name.clone();
        let result = registration.update(value).await;
        let is_quorum_lost =
            matches!(result, Err(CatalogError::NoQuorum | CatalogError::Unreachable(_)));
        if is_quorum_lost || result.is_ok() {
            crate::host_notes::set_quorum_lost(&name, is_quorum_lost);
        }
        let delay = match result {
            Ok(()) => {
                if !was_registered {
                    tracing::info!(%name, "registered with the catalog");
                }
                logged_error = None;
                RENEW_INTERVAL
            }
            // The lease has expired, so register again immediately.
            Err(CatalogError::Refused(Refusal::NotFound)) if was_registered => continue,
            Err(CatalogError::OtherRelease(_)) => RETRY_PAUSE,
            Err(error) => {
                if logged_error.as_ref() != Some(&error) {
                    tracing::warn!(%name, why = %error, "cannot register with the catalog; trying again");
                    logged_error = Some(error);
                }
                RETRY_PAUSE
            }
        };
        let is_closed = tokio::select! {
            is_closed = wait_for_change(&mut values, delay) => is_closed,
            () = wait_for_address_change(own_addresses.as_ref(), addresses) => false,
        };
        if is_closed {
            return registration.remove().await;
        }
    }
}

fn set_addresses(value: &mut Value, addresses: &[String]) {
    if let Value::Project(project) = value {
        addresses.clone_into(&mut project.addresses);
    } else if let Value::Foreman(site) = value {
        addresses.clone_into(&mut site.addresses);
    }
}

/// Waits until the daemon's addresses differ from `registered`.
async fn wait_for_address_change(
    own_addresses: Option<&OwnAddresses>,
    registered: Option<Vec<String>>,
) {
    loop {
        next_tick().await;
        if own_addresses.map(OwnAddresses::current) != registered {
            return;
        }
    }
}

struct Registration {
    client: CatalogClient,
    key: Key,
    claim: Option<Claim>,
    is_registered: bool,
    /// The value last stored in the catalog.
    published: Option<Value>,
    /// The master's epoch at the last successful registration; `None` until then.
    epoch: Option<Epoch>,
}

impl Registration {
    async fn update(&mut self, value: Value) -> Result<(), CatalogError> {
        let result = self.send(&value).await;
        // Only a refusal ends the registration. After any other error, the lease may still be
        // valid.
        self.is_registered = result.is_ok()
            || self.is_registered && !matches!(result, Err(CatalogError::Refused(_)));
        if let (Value::Project(project), Ok(())) = (&value, &result) {
            self.epoch = Some(project.epoch);
        }
        // Report the name as lost only if this process has registered it before (`epoch` is set).
        // Until then, the entry may belong to an earlier project with the same name.
        if let (Some(claim), Some(_)) = (&self.claim, self.epoch)
            && let Err(CatalogError::Refused(refusal @ (Refusal::Outdated | Refusal::OwnedByOther))) =
                result
        {
            claim.on_name_lost.try_send(refusal).ok();
        }
        self.published = result.is_ok().then_some(value);
        if let Some(claim) = self.claim.as_mut().filter(|_| result.is_ok()) {
            claim.replaces = false;
        }
        result
    }

    /// Sends the claim if there is one, and otherwise a plain registration or renewal.
    async fn send(&self, value: &Value) -> Result<(), CatalogError> {
        let key = self.key.clone();
        let command = if let Some(claim) = &self.claim {
            claim.command(key, value.clone())
        } else if self.is_registered {
            CatalogCommand::Renew {
                key,
                value: (self.published.as_ref() != Some(value)).then(|| value.clone()),
            }
        } else {
            CatalogCommand::Register { key, value: value.clone(), lease: LEASE }
        };
        self.client.command(command, REGISTER_TIMEOUT).await.map(drop)
    }

    /// Unregisters the name. If the catalog does not answer, the name expires with its lease.
    async fn remove(self) {
        if !self.is_registered {
            return;
        }
        let key = self.key;
        let command = match self.claim {
            Some(claim) => CatalogCommand::Release {
                key,
                master: claim.project.master,
                epoch: self.epoch.unwrap_or_default(),
            },
            None => CatalogCommand::Remove { key },
        };
        self.client.command(command, REMOVE_TIMEOUT).await.ok();
    }
}

/// Waits up to `delay` for the value to change. Changes in quick succession are combined. Returns
/// whether the sender was dropped.
async fn wait_for_change(values: &mut watch::Receiver<Value>, delay: Duration) -> bool {
    // Renew at the next tick of the process's shared periodic timer, so that renewals share a
    // wake-up and a packet with other periodic work.
    let deadline = if delay == RENEW_INTERVAL {
        muster_host::runtime::next_slow_tick()
    } else {
        tokio::time::Instant::now() + delay
    };
    match tokio::time::timeout_at(deadline, values.changed()).await {
        Ok(Err(_)) => true,
        Ok(Ok(())) => {
            // Let further changes accumulate for `CHANGE_INTERVAL`, unless the sender is dropped.
            let wait_for_close = async { while values.changed().await.is_ok() {} };
            let is_closed = timeout(CHANGE_INTERVAL, wait_for_close).await.is_ok();
            values.mark_changed();
            is_closed
        }
        Err(_) => false,
    }
}

/// How long a name stays registered without a renewal.
const LEASE: Span = Span::secs(30);
const RENEW_INTERVAL: Duration = Duration::from_secs(8);
/// The shortest interval between two updates.
const CHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a failed registration is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stopping process waits for its name to be removed.
const REMOVE_TIMEOUT: Duration = Duration::from_millis(700);
