//! Fetches the data for the dashboard's federation page from the catalog. The page shows the
//! projects, the sites and the catalog's own replicas.

use std::cell::{Ref, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_proto::catalog::{Filter, Freshness, KeyKind, Member, NamedItem, Pattern, Value};
use muster_proto::wire::SiteActivity;
use muster_report::live::federation::CatalogView;
use muster_transport::catalog::{CatalogClient, CatalogError};
use muster_transport::identity::Credentials;

use crate::poll::Poll;

/// A catalog client that caches the latest replies.
#[derive(Debug)]
pub struct CatalogFollower {
    client: CatalogClient,
    credentials: Arc<Credentials>,
    view: RefCell<CatalogView>,
    /// Polls the lists of projects and foremen.
    lists_poll: Poll,
    replicas_poll: Poll,
}

impl CatalogFollower {
    /// Follows the catalog with replicas at these addresses.
    pub fn new(addresses: Vec<String>, credentials: Arc<Credentials>) -> CatalogFollower {
        CatalogFollower {
            client: CatalogClient::new(addresses, Arc::clone(&credentials)),
            credentials,
            view: RefCell::default(),
            lists_poll: Poll::new(),
            replicas_poll: Poll::new(),
        }
    }

    /// Polls the catalog whenever `refresh` asks for fresh data.
    pub(crate) async fn run(&self) -> Infallible {
        let lists = self.lists_poll.serve(async || {
            let error_message = self.fetch_lists().await.err().map(|error| error.to_string());
            self.view.borrow_mut().last_error = error_message;
        });
        tokio::select! {
            never = lists => never,
            never = self.replicas_poll.serve(async || self.fetch_replicas().await) => never,
        }
    }

    /// Returns the cached replies.
    pub(crate) fn view(&self) -> Ref<'_, CatalogView> {
        self.view.borrow()
    }

    /// Refreshes the cached replies. Waits for them, because a view must not pass for healthy just
    /// because a dead replica is slow to time out. If the view is recent and already shows such a
    /// fault, a slow reply appears in the next refresh instead.
    pub(crate) async fn refresh(&self) {
        let is_recent = self.replicas_poll.age().is_some_and(|age| age < 5 * REPLICAS_AGE_MAX);
        let shows_fault = {
            let view = self.view();
            view.last_error.is_some() || view.replicas.iter().any(|(_, role)| role.is_none())
        };
        // The members are listed first, and then each is asked for its role.
        let wait_max = if is_recent && shows_fault { KNOWN_FAULT_WAIT } else { 3 * ANSWER_TIMEOUT };
        tokio::join!(
            self.lists_poll.refresh(LISTS_AGE_MAX, wait_max),
            self.replicas_poll.refresh(REPLICAS_AGE_MAX, wait_max),
        );
    }

    async fn fetch_lists(&self) -> Result<(), CatalogError> {
        let (projects, foremen) =
            tokio::try_join!(self.list(KeyKind::Project), self.list(KeyKind::Foreman))?;
        let mut sites: BTreeMap<String, SiteActivity> = BTreeMap::new();
        // Add up the foremen of each site. The part of a foreman's key before `/` is its site.
        for entry in foremen {
            if let (Value::Foreman(foreman), Some((name, _))) =
                (entry.item.value, entry.key.name.split_once('/'))
            {
                let site = sites.entry(name.to_owned()).or_default();
                name.clone_into(&mut site.site);
                site.workers = site.workers.saturating_add(foreman.workers.into());
                site.cores_milli = site.cores_milli.saturating_add(foreman.cores);
            }
        }
        let view = &mut *self.view.borrow_mut();
        view.projects = projects.into_iter().map(|entry| entry.key.name).collect();
        // Remember the sites that were listed before but are missing now.
        let previous_sites = std::mem::replace(&mut view.sites, sites).into_keys();
        view.gone_sites
            .extend(previous_sites.take(GONE_SITES_MAX.saturating_sub(view.gone_sites.len())));
        view.gone_sites.retain(|site| !view.sites.contains_key(site));
        Ok(())
    }

    async fn fetch_replicas(&self) {
        // On an error, keep the last known replicas but mark their roles as unknown. `fetch_lists`
        // reports the error.
        let Ok(members) = self.list(KeyKind::Member).await else {
            self.view.borrow_mut().replicas.iter_mut().for_each(|(_, role)| *role = None);
            return;
        };
        let roles = members.iter().filter_map(|entry| {
            let Value::Member(member) = &entry.item.value else {
                return None;
            };
            Some(async { (member.peer.name.clone(), self.fetch_raft_role(member).await) })
        });
        let mut replicas = join_all(roles).await;
        replicas.sort();
        self.view.borrow_mut().replicas = replicas;
    }

    async fn fetch_raft_role(&self, member: &Member) -> Option<&'static str> {
        let replica_client =
            CatalogClient::of_replica(member.addresses.clone(), Arc::clone(&self.credentials));
        let status = replica_client.status(ANSWER_TIMEOUT).await;
        replica_client.close().await;
        // Check the node ID, because another replica may have taken over the address.
        Some(status.ok().filter(|status| status.node == member.node)?.raft_role())
    }

    /// Lists items. Any replica may answer, so that the page also shows a catalog without a quorum.
    async fn list(&self, kind: KeyKind) -> Result<Vec<NamedItem>, CatalogError> {
        let filter = Filter { kind, names: Pattern::All };
        Ok(self.client.list(&filter, Freshness::Stale, ANSWER_TIMEOUT).await?.0)
    }
}

const LISTS_AGE_MAX: Duration = Duration::from_secs(2);
const REPLICAS_AGE_MAX: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const KNOWN_FAULT_WAIT: Duration = Duration::from_millis(200);
/// The maximum number of sites to remember after they are gone from the catalog.
const GONE_SITES_MAX: usize = 1_000;
