//! Keeps a name registered as long as its owner runs.

use std::time::Duration;

use muster_proto::catalog::{CatalogCommand, Freshness, Key, ProjectClaim, Refusal, Value};
use muster_proto::{Epoch, Span};
use muster_transport::runtime::next_tick;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::own_addresses::OwnAddresses;
use super::{CatalogClient, CatalogError};

/// A project's claim to its name in the catalog.
#[derive(Clone, Debug)]
pub struct Claim {
    pub project: ProjectClaim,
    /// Whether the claim takes the name from an earlier project of the same owner.
    pub replaces: bool,
    /// Whether another master was running under the name, which may not have claimed it.
    pub waits_for_name: bool,
    /// Gets the refusal when a later process or another project has taken the name from this one.
    pub lost: mpsc::Sender<Refusal>,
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
/// Retries after every error: until the catalog is reachable again, or the name is free. Logs each new error once.
/// With a claim, it binds the name to a project as soon as the catalog can do that.
pub async fn keep_claimed(
    client: CatalogClient,
    key: Key,
    claim: Option<Claim>,
    values: watch::Receiver<Value>,
) {
    keep_registered(client, key, claim, values, None).await;
}

/// Keeps a name registered like [`keep_claimed`]. With `own`, the value includes the daemon's
/// current addresses, and address changes are registered within seconds.
pub async fn keep_registered(
    client: CatalogClient,
    key: Key,
    claim: Option<Claim>,
    mut values: watch::Receiver<Value>,
    own: Option<OwnAddresses>,
) {
    let mut registration = Registration {
        client,
        key,
        claim,
        is_registered: false,
        published: None,
        epoch: None,
        unclaimed: 0,
    };
    let mut logged_error = None;
    loop {
        let (mut value, was_registered) = (
            values.borrow_and_update().clone(),
            registration.is_registered,
        );
        let addresses = own.as_ref().map(OwnAddresses::current);
        addresses
            .iter()
            .for_each(|addresses| set_addresses(&mut value, addresses));
        let name = registration.key.name.clone();
        let updated = registration.update(value).await;
        let is_lost = matches!(
            updated,
            Err(CatalogError::NoQuorum | CatalogError::Unreachable(_))
        );
        if is_lost || updated.is_ok() {
            crate::host_notes::set_quorum_lost(&name, is_lost);
        }
        let pause = match updated {
            Ok(()) => {
                if !was_registered {
                    tracing::info!(%name, "registered with the catalog");
                }
                logged_error = None;
                // A new catalog enables claims one second after its first project registers.
                if (1..=CLAIM_TRIES).contains(&registration.unclaimed) {
                    CLAIM_PAUSE
                } else {
                    RENEW_INTERVAL
                }
            }
            // The lease has expired meanwhile.
            Err(CatalogError::Refused(Refusal::NotFound)) if was_registered => continue,
            Err(why) => {
                if logged_error.as_ref() != Some(&why) {
                    tracing::warn!(%name, %why, "cannot register with the catalog; trying again");
                    logged_error = Some(why);
                }
                RETRY_PAUSE
            }
        };
        let is_over = tokio::select! {
            is_over = wait_for_change(&mut values, pause) => is_over,
            () = wait_for_move(own.as_ref(), addresses) => false,
        };
        if is_over {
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

/// Completes when the daemon has other addresses than the `registered` ones.
async fn wait_for_move(own: Option<&OwnAddresses>, registered: Option<Vec<String>>) {
    loop {
        next_tick().await;
        if own.map(OwnAddresses::current) != registered {
            return;
        }
    }
}

struct Registration {
    client: CatalogClient,
    key: Key,
    claim: Option<Claim>,
    is_registered: bool,
    /// The value that the catalog has.
    published: Option<Value>,
    /// The epoch with which a project was last registered.
    epoch: Option<Epoch>,
    /// Consecutive claims rejected because the catalog does not support claims yet.
    unclaimed: u32,
}

impl Registration {
    async fn update(&mut self, value: Value) -> Result<(), CatalogError> {
        let sent = self.send(&value).await;
        self.is_registered =
            sent.is_ok() || self.is_registered && !matches!(sent, Err(CatalogError::Refused(_)));
        if let (Value::Project(project), Ok(())) = (&value, &sent) {
            self.epoch = Some(project.epoch);
        }
        // Before the first success, the entry may be that of an earlier project of this name.
        if let (Some(claim), Some(_)) = (&self.claim, self.epoch)
            && let Err(CatalogError::Refused(refusal @ (Refusal::Outdated | Refusal::OwnedByOther))) =
                sent
        {
            claim.lost.try_send(refusal).ok();
        }
        self.published = sent.is_ok().then_some(value);
        if let Some(claim) = self.claim.as_mut().filter(|_| sent.is_ok()) {
            (claim.replaces, claim.waits_for_name) = (false, false);
        }
        sent
    }

    async fn send(&mut self, value: &Value) -> Result<(), CatalogError> {
        let key = self.key.clone();
        if let Some(claim) = &self.claim {
            if claim.waits_for_name
                && self
                    .client
                    .get(key.clone(), Freshness::Linearizable, REGISTER_TIMEOUT)
                    .await?
                    .0
                    .is_some()
            {
                return Err(CatalogError::Refused(Refusal::OwnedByOther));
            }
            match self
                .client
                .command(claim.command(key.clone(), value.clone()), REGISTER_TIMEOUT)
                .await
            {
                Err(CatalogError::Refused(Refusal::NeedsUpgrade)) => {
                    self.unclaimed = self.unclaimed.saturating_add(1)
                }
                claimed => {
                    self.unclaimed = 0;
                    return claimed.map(drop);
                }
            }
        }
        let command = if self.is_registered {
            CatalogCommand::Renew {
                key,
                value: (self.published.as_ref() != Some(value)).then(|| value.clone()),
            }
        } else {
            CatalogCommand::Register {
                key,
                value: value.clone(),
                lease: LEASE,
            }
        };
        self.client
            .command(command, REGISTER_TIMEOUT)
            .await
            .map(drop)
    }

    /// Unregisters the name. If the catalog does not answer, the name expires with its lease.
    async fn remove(self) {
        if !self.is_registered {
            return;
        }
        if let Some(claim) = self.claim {
            let release = CatalogCommand::Release {
                key: self.key.clone(),
                master: claim.project.master,
                epoch: self.epoch.unwrap_or_default(),
            };
            if self.client.command(release, REMOVE_TIMEOUT).await
                != Err(CatalogError::Refused(Refusal::NeedsUpgrade))
            {
                return;
            }
        }
        self.client
            .command(CatalogCommand::Remove { key: self.key }, REMOVE_TIMEOUT)
            .await
            .ok();
    }
}

/// Waits up to `pause` for a change of the value. Changes in quick succession are combined. Returns whether the
/// sender was dropped.
async fn wait_for_change(values: &mut watch::Receiver<Value>, pause: Duration) -> bool {
    // A renewal shares its wake-up and its packet with the other periodic work.
    let due = if pause == RENEW_INTERVAL {
        muster_transport::runtime::next_slow_tick()
    } else {
        tokio::time::Instant::now() + pause
    };
    match tokio::time::timeout_at(due, values.changed()).await {
        Ok(Err(_)) => true,
        Ok(Ok(())) => {
            let end = async { while values.changed().await.is_ok() {} };
            let is_over = timeout(CHANGE_INTERVAL, end).await.is_ok();
            values.mark_changed();
            is_over
        }
        Err(_) => false,
    }
}

/// The time that a name stays registered without a renewal.
const LEASE: Span = Span::secs(30);
/// The interval between renewals.
const RENEW_INTERVAL: Duration = Duration::from_secs(8);
/// The shortest interval between two updates.
const CHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// The number of fast retries of a claim, `CLAIM_PAUSE` apart.
const CLAIM_TRIES: u32 = 20;
const CLAIM_PAUSE: Duration = Duration::from_millis(300);
/// The pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The time limit of one registration.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that a stopping process waits for its name to be removed.
const REMOVE_TIMEOUT: Duration = Duration::from_millis(700);
