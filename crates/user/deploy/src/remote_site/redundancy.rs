//! Manages a remote site's catalog replica and standby master. This code runs on the host that
//! holds the federation's signing key.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_node::runtime::runtime;
use muster_proto::catalog::{Member, MembershipChange};
use muster_proto::diagnostic::CommandError;
use muster_proto::wire::copies::{CopyRequest, Reply};
use muster_proto::{Digest, Peer, Role, Span};
use muster_session::connect::find_master::MasterLocation;
use muster_session::user_credentials;
use muster_transport::catalog::CatalogClient;
use muster_transport::identity::Authority;

use crate::cluster::catalog_addresses::replicas_of;
use crate::cluster::primary;
use crate::defaults::standby_name;
use crate::notice::{Notice, notify};
use crate::remote_site::SiteError;
use crate::step::Step;
use crate::waiting::wait_for;

/// Returns the unrevoked keys that were issued for the standby at `site`.
pub fn standby_keys(authority: &Authority, site: &str) -> Result<Vec<Digest>, CommandError> {
    let mut hosts = authority.members()?;
    hosts.retain(|host| {
        host.peer.role == Role::Master
            && host.peer.name == standby_name(site)
            && host.revoked.is_none()
    });
    Ok(hosts.iter().map(|host| host.key).collect())
}

/// Tells the master to accept the host at `site` as its standby.
pub fn allow_standby(
    authority: &Authority,
    site: &str,
    master: &MasterLocation,
) -> Result<(), CommandError> {
    for key in standby_keys(authority, site)? {
        let (project, _) = primary::request(master, &CopyRequest::AllowStandby(key))?;
        authority.set_standby(key, &project, true)?;
    }
    Ok(())
}

/// Makes the account that runs the site's standby a deputy, which has the same rights as the
/// project's owner.
pub fn add_deputy(
    authority: &Authority,
    site: &str,
    master: &MasterLocation,
) -> Result<Step, CommandError> {
    for key in standby_keys(authority, site)? {
        primary::request(master, &CopyRequest::AddDeputy(key))?;
    }
    Ok(Step::DeputyAdded { site: site.to_owned() })
}

/// Warns if the project already accepts a standby at a different site.
pub fn warn_of_other_standbys(
    authority: &Authority,
    site: &str,
    master: &MasterLocation,
) -> Result<(), CommandError> {
    let (_, Reply::StandbyHosts(allowed)) =
        primary::request(master, &CopyRequest::ListStandbyHosts)?
    else {
        return Ok(());
    };
    for host in authority.members()? {
        let name = &host.peer.name;
        if allowed.contains(&host.key) && host.revoked.is_none() && *name != standby_name(site) {
            notify(&Notice::OtherStandby { name: name.clone(), site: site.to_owned() });
        }
    }
    Ok(())
}

/// The catalog's replicas. The list is empty if there is no catalog.
pub struct Replicas(Vec<Replica>);

struct Replica {
    member: Member,
    is_voter: bool,
    is_responding: bool,
}

impl Replicas {
    /// Lists the replicas, and checks which of them respond.
    pub fn read(master: &MasterLocation) -> Result<Replicas, CommandError> {
        let Some(addresses) = replicas_of(master) else {
            return Ok(Replicas(Vec::new()));
        };
        let credentials = Arc::new(user_credentials(master.keys.clone())?);
        runtime()?.block_on(async {
            let client = CatalogClient::new(addresses, Arc::clone(&credentials));
            let members = client.members(ANSWER_TIMEOUT).await?;
            let voters = client.status(ANSWER_TIMEOUT).await?.voters;
            client.close().await;
            let replicas = members.into_iter().map(async |member| {
                let client =
                    CatalogClient::of_replica(member.addresses.clone(), Arc::clone(&credentials));
                let is_responding = client
                    .status(ANSWER_TIMEOUT)
                    .await
                    .is_ok_and(|status| status.node == member.node);
                client.close().await;
                Replica { is_voter: voters.contains(&member.node), is_responding, member }
            });
            Ok(Replicas(join_all(replicas).await))
        })
    }

    /// Returns each voting replica, and whether it responds.
    pub fn voters(&self) -> impl Iterator<Item = (&Member, bool)> {
        self.0
            .iter()
            .filter(|replica| replica.is_voter)
            .map(|replica| (&replica.member, replica.is_responding))
    }

    /// Returns whether `site` has a voting replica.
    pub fn has_voter_at(&self, site: &str) -> bool {
        self.0.iter().any(|replica| replica.is_voter && replica.member.peer.site == site)
    }

    /// Checks that the catalog has a quorum of responding voters both before and after `site` is
    /// removed. Returns the number of voters that would remain.
    pub fn check_removal(&self, site: &str) -> Result<usize, SiteError> {
        let voters = Vec::from_iter(self.0.iter().filter(|replica| replica.is_voter));
        let others = Vec::from_iter(
            voters.iter().copied().filter(|replica| replica.member.peer.site != site),
        );
        let has_majority = |group: &[&Replica]| {
            2 * group.iter().filter(|replica| replica.is_responding).count() > group.len()
        };
        if !self.has_voter_at(site) || has_majority(&voters) && has_majority(&others) {
            return Ok(others.len());
        }
        let unresponsive = Vec::from_iter(
            voters
                .iter()
                .filter(|replica| !replica.is_responding)
                .map(|replica| replica.member.peer.to_string()),
        );
        let remedy = if unresponsive.is_empty() {
            "add another replica first".to_owned()
        } else {
            format!("start {} first", unresponsive.join(" and "))
        };
        Err(SiteError::Failed(format!(
            "{site} is not removed, because the catalog would have no quorum: {remedy}"
        )))
    }

    /// Removes a site's replicas from the catalog.
    pub fn remove(&self, site: &str, master: &MasterLocation) -> Result<(), CommandError> {
        self.check_removal(site)?;
        self.remove_where(|peer| peer.site == site, master)
    }

    /// Removes the replicas for which `is_leaving` returns true.
    pub fn remove_where(
        &self,
        is_leaving: impl Fn(&Peer) -> bool,
        master: &MasterLocation,
    ) -> Result<(), CommandError> {
        let credentials = Arc::new(user_credentials(master.keys.clone())?);
        let (leaving, others): (Vec<_>, Vec<_>) = self
            .0
            .iter()
            .map(|replica| &replica.member)
            .partition(|member| is_leaving(&member.peer));
        let runtime = runtime()?;
        let addresses = Vec::from_iter(others.iter().flat_map(|member| member.addresses.clone()));
        for member in leaving {
            let try_once = || {
                runtime.block_on(async {
                    let client = CatalogClient::new(addresses.clone(), Arc::clone(&credentials));
                    // A leader that removes itself may never reply, so ignore the result and check
                    // the member list instead.
                    client
                        .change_membership(MembershipChange::Remove(member.node), ANSWER_TIMEOUT)
                        .await
                        .ok();
                    let members = client.members(ANSWER_TIMEOUT).await;
                    client.close().await;
                    members
                        .ok()?
                        .iter()
                        .all(|remaining_member| remaining_member.node != member.node)
                        .then_some(())
                })
            };
            wait_for("the catalog to remove the replica", Span::secs(60), try_once).ok_or_else(
                || {
                    SiteError::Failed(format!(
                        "the catalog has not removed {}; repeat this command",
                        member.peer
                    ))
                },
            )?;
        }
        Ok(())
    }
}

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
