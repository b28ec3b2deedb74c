//! Checks at startup whether a master may register its project name in the catalog.

use std::time::Duration;

use muster_proto::Role;
use muster_proto::catalog::{Freshness, Key, KeyKind, Project, Refusal, Value};
use muster_proto::wire::CloseCode;
use muster_transport::catalog::addresses::resolve;
use muster_transport::catalog::{CatalogClient, CatalogError};
use muster_transport::endpoint::{LinkKind, dial};
use muster_transport::identity::Credentials;
use tokio::time::timeout;

use super::DaemonError;
use crate::catalog::register::Claim;

/// The result of looking up a project's name in the catalog.
#[derive(Debug, Default)]
pub(super) struct NameLookup {
    /// The entry, if the catalog answers and has one.
    pub project: Option<Project>,
    /// Whether another master answers at the entry's addresses.
    pub is_other_master_running: bool,
    /// Whether the catalog has answered.
    pub has_answered: bool,
}

/// Looks up the project's name and, unless `takes_over` is set, checks whether the registered
/// master is running.
///
/// # Errors
/// Fails if the registered master is running and has the same key as this master, which means that
/// one is a copy of the other.
pub(super) async fn look_up(
    client: &CatalogClient,
    credentials: &Credentials,
    own_addresses: &[String],
    takes_over: bool,
) -> Result<NameLookup, DaemonError> {
    let response = client
        .get(project_key(&credentials.peer().name), Freshness::Linearizable, ANSWER_TIMEOUT)
        .await;
    let has_answered = response.is_ok();
    let Some(Value::Project(project)) =
        response.ok().and_then(|(item, _)| item).map(|item| item.value)
    else {
        return Ok(NameLookup { has_answered, ..NameLookup::default() });
    };
    let mut is_other_master_running = false;
    // Try to connect to the registered master, unless the entry has one of our own addresses.
    if !takes_over && !project.addresses.iter().any(|address| own_addresses.contains(address)) {
        for address in resolve(&project.addresses).await {
            let connecting = dial(address, credentials, LinkKind::Control, &[Role::Master]);
            let Ok(Ok(link)) = timeout(ANSWER_TIMEOUT, connecting).await else {
                continue;
            };
            link.close(CloseCode::Done);
            if link.has_key_of(credentials) {
                return Err(DaemonError::OtherCopy(address.to_string()));
            }
            is_other_master_running |= link.peer().name == credentials.peer().name;
        }
    }
    Ok(NameLookup { project: Some(project), is_other_master_running, has_answered })
}

impl NameLookup {
    /// Claims the catalog's existing entry for this master. Does nothing if the lookup found no
    /// entry, because the master's registration creates one afterwards.
    ///
    /// # Errors
    /// Fails if another project uses the name.
    pub(super) async fn claim(
        &self,
        client: &CatalogClient,
        name: &str,
        claim: &Claim,
        value: Value,
    ) -> Result<(), DaemonError> {
        let Some(existing) = &self.project else {
            return Ok(());
        };
        let is_refused = self.is_other_master_running
            || client.command(claim.command(project_key(name), value), ANSWER_TIMEOUT).await
                == Err(CatalogError::Refused(Refusal::OwnedByOther));
        if is_refused {
            Err(DaemonError::NameInUse {
                project: name.to_owned(),
                address: existing.addresses.join(", "),
            })
        } else {
            Ok(())
        }
    }
}

pub(super) fn project_key(project: &str) -> Key {
    Key { kind: KeyKind::Project, name: project.to_owned() }
}

/// How long a starting master waits for the catalog, and then for the registered master, to answer.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
