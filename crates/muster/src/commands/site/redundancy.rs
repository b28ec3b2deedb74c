//! The replica and the standby that `muster site add` sets up beside a foreman.

use std::sync::Arc;
use std::time::Duration;

use muster_frontend::user_credentials;
use muster_node::catalog::CatalogClient;
use muster_node::copy_request::ask;
use muster_proto::Role;
use muster_proto::diagnostic::CommandError;
use muster_proto::wire::copies::{CopyRequest, Reply};
use muster_proto::wire::{CloseCode, StandbyState};
use muster_transport::identity::Authority;

use crate::args::MasterAddressArgs;
use crate::defaults::standby_name;
use crate::runtime::runtime;

/// Allows the host of a site as the project's standby.
pub fn allow_standby(
    authority: &Authority,
    site: &str,
    master: &MasterAddressArgs,
) -> Result<(), CommandError> {
    let mut hosts = authority.members()?;
    hosts.retain(|it| {
        it.peer.role == Role::Master && it.peer.name == standby_name(site) && it.revoked.is_none()
    });
    master.with_address(async |address, credentials| {
        for host in hosts {
            let accepted = ask(address, credentials, &CopyRequest::AllowStandby(host.key)).await?;
            accepted.link.finish(CloseCode::Done).await;
        }
        Ok(())
    })
}

/// Warns if the project allows the host of another site as its standby.
pub fn warn_of_other_standbys(
    authority: &Authority,
    site: &str,
    master: &MasterAddressArgs,
) -> Result<(), CommandError> {
    let reply = master.with_address(async |address, credentials| {
        let accepted = ask(address, credentials, &CopyRequest::ListStandbyHosts).await?;
        accepted.link.finish(CloseCode::Done).await;
        Ok(accepted.reply)
    });
    // The master may be starting again for a new catalog. It has had no standby then.
    let Ok(Reply::StandbyHosts(allowed)) = reply else {
        return Ok(());
    };
    for host in authority.members()? {
        let name = &host.peer.name;
        if allowed.contains(&host.key) && host.revoked.is_none() && *name != standby_name(site) {
            eprintln!(
                "muster: warning: {name} is the project's standby already, and only one standby follows \
                 the master at a time. To move it to {site}, run `muster master deny-standby {name}`"
            );
        }
    }
    Ok(())
}

/// Whether the project has a standby that would take over.
pub fn has_standby(master: &MasterAddressArgs) -> Result<bool, CommandError> {
    let standby = master.with_client(async |client| Ok(client.status().await?.standby))?;
    Ok(standby.is_some_and(|it| it.state == StandbyState::InSync))
}

/// Whether a replica of a site has a vote.
pub fn has_voter(site: &str, master: &MasterAddressArgs) -> Result<bool, CommandError> {
    let Some(replicas) = master.catalog.replicas_or_joined(master.keys.as_deref()) else {
        return Ok(false);
    };
    let credentials = Arc::new(user_credentials(master.keys.clone())?);
    Ok(runtime()?.block_on(async {
        let client = CatalogClient::new(replicas, credentials);
        let members = client.members(ANSWER_TIMEOUT).await.unwrap_or_default();
        let voters = client
            .status(ANSWER_TIMEOUT)
            .await
            .map(|it| it.voters)
            .unwrap_or_default();
        client.close().await;
        members
            .iter()
            .any(|it| it.peer.site == site && voters.contains(&it.node))
    }))
}

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
