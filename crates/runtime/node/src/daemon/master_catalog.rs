//! A master's catalog operations at startup.
//!
//! The master checks that the project's name is free. It also reads the primary record to check
//! that no other master has replaced it. Finally, the master registers the project.

use std::net::SocketAddr;
use std::sync::Arc;

use muster_master::Master;
use muster_proto::catalog::{Project, ProjectClaim, Value};
use muster_proto::{Epoch, MasterId};
use muster_standby::PrimaryConfig;
use muster_transport::catalog::CatalogClient;
use muster_transport::catalog::find_project::{find_primary, has_standby};
use muster_transport::identity::Credentials;

use super::discovery::{self, CatalogSession};
use super::master::{MasterOptions, PrimaryStart};
use super::master_roles::MasterKind;
use super::project_name::{self, ANSWER_TIMEOUT, NameLookup};
use super::standby_driver::primary::PrimaryTasks;
use super::{DaemonError, REGISTRATION_UPDATE_INTERVAL};
use crate::catalog::own_addresses::OwnAddresses;
use crate::catalog::register::Claim;
use crate::driver::{AddressBook, Observer, SuccessorNotice};

/// A master's catalog client, and the result of looking up the project's name at startup.
pub(super) struct MasterCatalog {
    pub client: CatalogClient,
    /// The addresses to register.
    addresses: OwnAddresses,
    /// The catalog's addresses, which the master passes on to its foremen and workers.
    pub address_book: AddressBook,
    /// The catalog's entry under the project's name at startup.
    name_lookup: NameLookup,
    /// Whether this master was the standby until now.
    is_promoted: bool,
}

impl MasterCatalog {
    /// Connects to the catalog and looks up the project's name. Returns `None` if no catalog is
    /// configured.
    pub async fn open(
        options: &MasterOptions,
        credentials: &Arc<Credentials>,
        address: Option<SocketAddr>,
        start: PrimaryStart,
    ) -> Result<Option<MasterCatalog>, DaemonError> {
        let Some(discovery) = &options.discovery else {
            return Ok(None);
        };
        let (client, addresses) = discovery::open(discovery, credentials, address).await;
        let is_promoted = matches!(start, PrimaryStart::Promoted(_));
        let name_lookup = if is_promoted {
            NameLookup::default()
        } else {
            project_name::look_up(
                &client,
                credentials,
                &addresses.current(),
                start == PrimaryStart::TakeOver,
            )
            .await?
        };
        Ok(Some(MasterCatalog {
            client,
            addresses,
            address_book: AddressBook::of_catalog(discovery.catalog.clone()),
            name_lookup,
            is_promoted,
        }))
    }

    /// Returns the highest epoch that the catalog has recorded for `master`. The epoch is 1 at a
    /// master's first start, and grows with each restart or take-over.
    pub async fn greatest_epoch(&self, master: MasterId) -> Epoch {
        let registered = self.name_lookup.project.as_ref().map(|project| project.epoch);
        let recorded = find_primary(&self.client, master, ANSWER_TIMEOUT).await.ok().flatten();
        registered.max(recorded.map(|entry| entry.record.epoch)).unwrap_or_default()
    }

    /// Fails if the catalog shows that another master has replaced this master, or that a standby
    /// holds the state that this master lacks. Called before the journal is written. If the catalog
    /// does not answer, the master starts anyway and checks again while it runs.
    pub async fn check_record(
        &self,
        master: MasterId,
        primary: &PrimaryConfig,
    ) -> Result<(), DaemonError> {
        if !self.name_lookup.has_answered {
            return Ok(());
        }
        // A master with empty state must not start while a standby holds the project's real state.
        let is_new = primary.own.epoch == Epoch(1);
        if is_new && has_standby(&self.client, &primary.own.project, ANSWER_TIMEOUT).await {
            return Err(DaemonError::HasStandby(primary.own.project.clone()));
        }
        match find_primary(&self.client, master, ANSWER_TIMEOUT).await {
            Ok(Some(entry)) if !primary.may_replace(&entry.record) => Err(DaemonError::Replaced(
                SuccessorNotice::Catalog(Some(entry.record.epoch)).to_string(),
            )),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Registers the project, and updates the entry as its tasks change.
    pub async fn register(
        self,
        session: &mut CatalogSession,
        name: &str,
        owner: String,
        master: &Master,
        tasks: &PrimaryTasks,
        kind: MasterKind,
    ) -> Result<Observer<Master>, DaemonError> {
        let MasterCatalog {
            client,
            addresses: own_addresses,
            address_book,
            name_lookup,
            is_promoted,
        } = self;
        let addresses = own_addresses.current();
        session.follow_members(&client, address_book.clone());
        if kind == MasterKind::Daemon {
            session.track_expected_sites(&client, own_addresses.clone(), address_book);
        }
        let claim = Claim {
            project: ProjectClaim { master: master.id(), owner },
            replaces: !name_lookup.is_other_master_running && !is_promoted,
            on_name_lost: tasks.name_lost(),
        };
        let report_epoch = tasks.epoch_observer();
        let build_entry = move |master: &Master| {
            report_epoch(master.epoch());
            project_entry(master, &addresses)
        };
        if kind == MasterKind::Daemon {
            name_lookup.claim(&client, name, &claim, build_entry(master)).await?;
        }
        let entry_updates = session.register(
            &client,
            project_name::project_key(name),
            Some(claim),
            build_entry(master),
            own_addresses,
        );
        Ok(Observer::publishing(REGISTRATION_UPDATE_INTERVAL, entry_updates, build_entry))
    }
}

fn project_entry(master: &Master, addresses: &[String]) -> Value {
    let counts = master.counts();
    let to_u32 = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
    let unfinished = counts.waiting + counts.leased;
    let slots = master.slots();
    let running = master.running_count();
    Value::Project(Project {
        addresses: addresses.to_vec(),
        epoch: master.epoch(),
        waiting: unfinished - running,
        running,
        done: counts.accounted,
        slots: to_u32(slots),
        wanted: to_u32(unfinished.saturating_sub(slots)),
        capacity: to_u32(unfinished),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    })
}
