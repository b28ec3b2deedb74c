//! Maintains the links to this process's parents.
//!
//! Each parent in the list `Parents::wanted` has an async task that redials it with exponential
//! back-off. The task watches a `target` channel, which holds the parent's current addresses, or
//! `None` once the parent is removed from the list.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_host::clock::Clock;
use muster_host::tasks::Tasks;
use muster_proto::machine::Relation;
use muster_proto::wire::CloseCode;
use muster_proto::wire::copies::CopyRequest;
use muster_proto::{Peer, Role};
use muster_transport::backoff::{BACKOFF_MAX, Backoff};
use muster_transport::catalog::addresses::resolve;
use muster_transport::catalog::find_project::find_project;
use muster_transport::endpoint::{Carrier, Link, LinkKind, answers_by_udp};
use muster_transport::frames::{HelloError, LinkSide};
use muster_transport::identity::Credentials;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::link_task::LinkContext;
use super::{Parent, Parents, ProjectRules, link_log};
use crate::copy_request::{AcceptedRequest, send_request};

/// Maintains links to all listed parents until the process shuts down.
pub(super) async fn maintain_parents(mut context: LinkContext, parents: Parents) {
    let Parents { mut wanted, closes_unwanted, linked, project_rules, addresses } = parents;
    let rules = LinkRules {
        closes_unwanted,
        connected_parents: linked,
        project_rules,
        catalog: addresses.catalog.subscribe(),
    };
    let mut tasks = Tasks::new();
    let mut maintained: Vec<(Parent, watch::Sender<Option<Parent>>)> = Vec::new();
    while !*context.shutting_down.borrow() {
        let list = wanted.borrow_and_update().clone();
        // Keep an entry until its task exits, because an unlisted parent may still be connected and
        // may be listed again.
        maintained.retain(|(_, target)| !target.is_closed());
        for (parent, target) in &maintained {
            if !list.iter().any(|wanted| wanted.is_same(parent)) {
                target.send_if_modified(|watched_target| watched_target.take().is_some());
            }
        }
        for parent in list {
            match maintained.iter_mut().find(|(known, _)| known.is_same(&parent)) {
                Some((_, target)) if *target.borrow() == Some(parent.clone()) => {}
                Some((known, target)) => {
                    known.clone_from(&parent);
                    target.send_replace(Some(parent));
                }
                None => {
                    let (target, watched_target) = watch::channel(Some(parent.clone()));
                    let task = maintain_link(context.clone(), watched_target, rules.clone());
                    tasks.spawn("parent", task);
                    maintained.push((parent, target));
                }
            }
        }
        tokio::select! {
            Ok(()) = wanted.changed() => {}
            _ = context.shutting_down.wait_for(|is_set| *is_set) => {}
        }
    }
    tasks.join().await;
}

/// Maintains the link to one parent until it is no longer listed or the process shuts down.
async fn maintain_link(
    mut context: LinkContext,
    mut target: watch::Receiver<Option<Parent>>,
    rules: LinkRules,
) {
    let clock = Clock::start();
    let mut backoff = Backoff::default();
    let mut last_error = String::new();
    let mut address_index = 0;
    // The addresses that the parent's name currently resolves to.
    let mut resolved_addresses = Vec::new();
    // The project of the most recently connected master.
    let mut project: Option<String> = None;
    while !*context.shutting_down.borrow() {
        let Some(parent) = target.borrow_and_update().clone() else {
            return;
        };
        let started = clock.now();
        // Each failure advances `address_index`, so the name is only resolved again after a
        // failure.
        if address_index > 0 {
            refresh_addresses(&mut resolved_addresses, &parent).await;
        }
        let mut candidates = if resolved_addresses.is_empty() {
            parent.addresses.clone()
        } else {
            resolved_addresses.clone()
        };
        // If a master that was configured by address is unreachable, also ask the catalog.
        if let Some(project) =
            project.as_ref().filter(|_| !last_error.is_empty() && parent.peer.is_none())
        {
            rules.add_catalog_addresses(&mut candidates, project, &context.credentials).await;
        }
        let Some(&address) = candidates.get(address_index % candidates.len().max(1)) else {
            return;
        };
        context.credentials.add_parent(address);
        let dialled = tokio::select! {
            dialled = backoff.dial(address, &context.credentials, LinkKind::Control, &parent.roles) => dialled,
            Ok(()) = target.changed() => continue,
            _ = context.shutting_down.wait_for(|is_set| *is_set) => return,
        };
        let link_state = link_log::failure_state(dialled.as_ref().err());
        let error = match dialled {
            Ok(link) => {
                project = (link.peer().role == Role::Master).then(|| link.peer().name.clone());
                rules.use_link(&mut context, link, &parent, address, &mut target).await
            }
            Err(error) => Some(ParentError::Other(error.to_string())),
        };
        match error {
            // Log only when the error changes, because a parent may be unreachable for days.
            Some(ParentError::Other(error)) if error != last_error => {
                tracing::warn!(address = %muster_transport::route::describe(address), link_state = %link_state, why = %error, "cannot reach a parent; trying again");
                last_error = error;
                address_index += 1;
            }
            Some(_) => address_index += 1,
            None => last_error.clear(),
        }
        // A link that is closed as soon as it is open does not reset the back-off.
        if Duration::from_micros(clock.now().since(started).0) > BACKOFF_MAX {
            backoff = Backoff::default();
        }
        let change_or_shutdown = async {
            tokio::select! {
                Ok(()) = target.changed() => {}
                _ = context.shutting_down.wait_for(|is_set| *is_set) => {}
            }
        };
        timeout(backoff.next_wait(), change_or_shutdown).await.ok();
    }
}

/// The reason why a link to a parent failed before its first message.
enum ParentError {
    /// The parent speaks another wire version, which the exchange of `Hello` has logged.
    OtherRelease,
    Other(String),
}

/// Resolves an unreachable parent's host name again. Leaves `addresses` unchanged if the lookup
/// fails.
async fn refresh_addresses(addresses: &mut Vec<SocketAddr>, parent: &Parent) {
    if let Some(name) = &parent.name {
        let mut found = resolve(std::slice::from_ref(name)).await;
        // Try IPv4 first, because a daemon with `--listen 0.0.0.0` does not listen on IPv6.
        found.sort_by_key(SocketAddr::is_ipv6);
        if !found.is_empty() {
            *addresses = found;
        }
    }
}

/// Shared state that decides whether a link to a parent is kept.
#[derive(Clone)]
struct LinkRules {
    /// Whether to close the link to a parent that is removed from `Parents::wanted`.
    closes_unwanted: bool,
    connected_parents: watch::Sender<BTreeSet<Peer>>,
    project_rules: watch::Receiver<ProjectRules>,
    /// The addresses of the catalog.
    catalog: watch::Receiver<Vec<String>>,
}

impl LinkRules {
    /// Adds the project's addresses from the catalog, in case its master has moved.
    async fn add_catalog_addresses(
        &self,
        addresses: &mut Vec<SocketAddr>,
        project: &str,
        credentials: &Arc<Credentials>,
    ) {
        let replicas = self.catalog.borrow().clone();
        if !replicas.is_empty() {
            let client =
                muster_transport::catalog::CatalogClient::new(replicas, Arc::clone(credentials));
            let mut found =
                find_project(&client, project, CATALOG_TIMEOUT).await.unwrap_or_default();
            client.close().await;
            found.retain(|address| !addresses.contains(address));
            addresses.extend(found);
        }
    }

    /// Serves a new link until it closes. The link is closed at once if the peer is not the
    /// expected parent, is excluded by the site's rules, or is already connected.
    ///
    /// Returns an error if the link failed before its first message.
    async fn use_link(
        &self,
        context: &mut LinkContext,
        link: Link,
        parent: &Parent,
        address: SocketAddr,
        target: &mut watch::Receiver<Option<Parent>>,
    ) -> Option<ParentError> {
        let peer = link.peer().clone();
        let is_unexpected = parent.peer.as_ref().is_some_and(|wanted| *wanted != peer);
        if is_unexpected {
            link.close(CloseCode::Done);
            return Some(ParentError::Other(format!(
                "an unexpected peer, {peer}, answers at this address"
            )));
        }
        if !self.project_rules.borrow().allow(&peer) {
            link.close(CloseCode::Done);
            tracing::info!("the rules of this site exclude {peer}");
            let mut rules = self.project_rules.clone();
            tokio::select! {
                () = report_exclusion(address, &peer, &context.credentials) => {}
                _ = rules.wait_for(|rules| rules.allow(&peer)) => return None,
                Ok(()) = target.changed() => {}
                _ = context.shutting_down.wait_for(|is_set| *is_set) => {}
            }
            return Some(ParentError::Other(format!("the rules of this site exclude {peer}")));
        }
        if self.connected_parents.borrow().contains(&peer) {
            // The parent is already connected at another address, so wait until that link ends. If
            // the addresses belong to two copies of a master, `compare` disconnects the copy that
            // has been replaced.
            link.close(CloseCode::Done);
            context.masters.compare(&peer, address, &context.credentials).await;
            let mut links = self.connected_parents.subscribe();
            tokio::select! {
                _ = links.wait_for(|linked| !linked.contains(&peer)) => {}
                Ok(()) = target.changed() => {}
                _ = context.shutting_down.wait_for(|is_set| *is_set) => {}
            }
            return None;
        }
        self.connected_parents.send_modify(|linked| {
            linked.insert(peer.clone());
        });
        let error = self.serve(context, link, parent, address, target.clone()).await;
        context.masters.disconnect(&peer);
        self.connected_parents.send_modify(|linked| {
            linked.remove(&peer);
        });
        error
    }

    /// Serves a link until it closes. Also closes the link if the parent moves, is no longer listed
    /// or allowed, or becomes reachable over UDP instead of TCP.
    async fn serve(
        &self,
        context: &LinkContext,
        link: Link,
        parent: &Parent,
        address: SocketAddr,
        target: watch::Receiver<Option<Parent>>,
    ) -> Option<ParentError> {
        let tcp_link = (link.carrier() == Carrier::Tcp).then(|| link.clone());
        let moved = close_when_moved(context, link.clone(), address, target.clone());
        let unwanted = close_when_unwanted(link.clone(), target, self.closes_unwanted);
        let excluded = close_when_excluded(link.clone(), self.project_rules.clone());
        let udp_probe = prefer_udp(tcp_link, address, &context.credentials);
        let parent = Some((parent, address));
        let control = context.run_control_link(link, LinkSide::Dialer, Relation::Parent, parent);
        let (result, (), (), (), ()) = tokio::join!(control, unwanted, moved, excluded, udp_probe);
        result.err().map(|error| {
            if let HelloError::Version(_) = error {
                ParentError::OtherRelease
            } else {
                ParentError::Other(error.to_string())
            }
        })
    }
}

/// Keeps telling a master that this site excludes its project. Returns when the master is gone.
async fn report_exclusion(address: SocketAddr, master: &Peer, credentials: &Credentials) {
    while let Ok(AcceptedRequest { link, .. }) =
        send_request(address, credentials, &CopyRequest::ExcludedBySite).await
        && link.peer() == master
    {
        link.finish(CloseCode::Done).await;
        sleep(EXCLUSION_INTERVAL).await;
    }
}

/// How often a master is told that this site excludes its project. The master shows each report for
/// 15 seconds, so the interval must be shorter.
const EXCLUSION_INTERVAL: Duration = Duration::from_secs(10);

/// Closes the link to a master when the catalog lists different addresses for it, which means that
/// another process has taken over. Returns once the link is closed.
async fn close_when_moved(
    context: &LinkContext,
    link: Link,
    address: SocketAddr,
    mut target: watch::Receiver<Option<Parent>>,
) {
    let is_moved = |parent: &Parent| {
        parent.peer.is_some()
            && parent.roles == [Role::Master]
            && !parent.addresses.contains(&address)
    };
    let moved = async {
        let new_address = target
            .wait_for(|parent| parent.as_ref().is_some_and(is_moved))
            .await
            .ok()
            .and_then(|parent| parent.as_ref()?.addresses.first().copied());
        let Some(new_address) = new_address else {
            return std::future::pending().await;
        };
        context.masters.compare(link.peer(), new_address, &context.credentials).await;
        link.close(CloseCode::Done);
    };
    tokio::select! {
        _ = link.closed() => {}
        () = moved => {}
    }
}

/// Time limit for looking up a master's new address in the catalog.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(4);

/// Closes a TCP link once its peer answers over UDP, so that the next link uses UDP.
async fn prefer_udp(tcp_link: Option<Link>, address: SocketAddr, credentials: &Credentials) {
    let Some(link) = tcp_link else { return };
    let udp_works = async {
        sleep(UDP_INTERVAL).await;
        while !answers_by_udp(address, credentials).await {
            sleep(UDP_INTERVAL).await;
        }
    };
    tokio::select! {
        _ = link.closed() => {}
        () = udp_works => {
            tracing::info!(peer = %link.peer(), "UDP works again: replacing the TCP link with a UDP link");
            link.finish(CloseCode::Superseded).await;
        }
    }
}

/// How often a process that is connected over TCP checks whether UDP works.
const UDP_INTERVAL: Duration = Duration::from_secs(60);

/// Closes a link when the rules of the site exclude its project. Returns when the link has ended.
async fn close_when_excluded(link: Link, mut rules: watch::Receiver<ProjectRules>) {
    let excluded = rules.wait_for(|rules| !rules.allow(link.peer()));
    let is_excluded = tokio::select! {
        _ = link.closed() => false,
        excluded = excluded => excluded.is_ok(),
    };
    if is_excluded { link.clone().finish(CloseCode::Done).await } else { drop(link.closed().await) }
}

/// Closes a link when its parent is no longer listed, if `closes_unwanted`. Returns when the link
/// has ended.
async fn close_when_unwanted(
    link: Link,
    mut target: watch::Receiver<Option<Parent>>,
    closes_unwanted: bool,
) {
    let unwanted = async {
        // If the sender is gone, the process is shutting down and closes its links itself.
        let is_sender_dropped = target.wait_for(Option::is_none).await.is_err();
        if is_sender_dropped || !closes_unwanted {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        _ = link.closed() => {}
        () = unwanted => {
            link.finish(CloseCode::Done).await;
        }
    }
}
