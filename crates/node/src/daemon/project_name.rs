//! Checks at startup whether a master may register its project name in the catalog.

use std::time::Duration;

use muster_proto::Role;
use muster_proto::catalog::{Freshness, Key, KeyKind, Project, Refusal, Value};
use muster_proto::wire::CloseCode;
use muster_transport::endpoint::{LinkKind, dial};
use muster_transport::identity::Credentials;
use tokio::time::timeout;

use super::DaemonError;
use crate::catalog::addresses::resolve;
use crate::catalog::register::Claim;
use crate::catalog::{CatalogClient, CatalogError};

/// What the catalog has under a project's name.
#[derive(Debug, Default)]
pub(super) struct Registered {
    /// The entry, if the catalog answers and has one.
    pub project: Option<Project>,
    /// Whether another master answers at its addresses.
    pub is_running: bool,
    /// Whether the catalog has answered.
    pub has_answered: bool,
}

/// Looks up the project's name and, unless `takes_over` is set, checks whether the registered
/// master is running.
///
/// # Errors
/// Fails if a copy of this master is running at the registered address.
pub(super) async fn look_up(
    client: &CatalogClient,
    credentials: &Credentials,
    own_addresses: &[String],
    takes_over: bool,
) -> Result<Registered, DaemonError> {
    let found = client
        .get(
            key_of(&credentials.peer().name),
            Freshness::Linearizable,
            ANSWER_TIMEOUT,
        )
        .await;
    let has_answered = found.is_ok();
    let Some(Value::Project(project)) =
        found.ok().and_then(|(item, _)| item).map(|item| item.value)
    else {
        return Ok(Registered {
            has_answered,
            ..Registered::default()
        });
    };
    let mut is_running = false;
    if !takes_over
        && !project
            .addresses
            .iter()
            .any(|address| own_addresses.contains(address))
    {
        for address in resolve(&project.addresses).await {
            let dialled = dial(address, credentials, LinkKind::Control, &[Role::Master]);
            let Ok(Ok(link)) = timeout(ANSWER_TIMEOUT, dialled).await else {
                continue;
            };
            link.close(CloseCode::Done);
            if link.has_key_of(credentials) {
                return Err(DaemonError::OtherCopy(address.to_string()));
            }
            is_running |= link.peer().name == credentials.peer().name;
        }
    }
    Ok(Registered {
        project: Some(project),
        is_running,
        has_answered,
    })
}

impl Registered {
    /// Takes a name that has an entry.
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
        let Some(other) = &self.project else {
            return Ok(());
        };
        let is_refused = self.is_running
            || client
                .command(claim.command(key_of(name), value), ANSWER_TIMEOUT)
                .await
                == Err(CatalogError::Refused(Refusal::OwnedByOther));
        if is_refused {
            Err(DaemonError::NameInUse {
                project: name.to_owned(),
                address: other.addresses.join(", "),
            })
        } else {
            Ok(())
        }
    }
}

pub(super) fn key_of(project: &str) -> Key {
    Key {
        kind: KeyKind::Project,
        name: project.to_owned(),
    }
}

/// How long a master waits for the catalog at its start, and then for another process.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
