//! Records the address of a catalog that this account has installed as a service, so that the
//! account's commands and daemons find it without `MUSTER_CATALOG`.

use std::net::SocketAddr;

use muster_proto::diagnostic::CommandError;
use muster_session::connect::joined;
use muster_study::dirs;
use muster_transport::catalog::addresses::{is_own_address, same_host_address};
use muster_transport::keys::KnownReplicas;

use super::definition::{self, ServiceLocation};
use super::{MASTER_PREFIX, Manager};
use crate::step::Step;

/// The service name of a catalog replica.
pub const CATALOG_SERVICE: &str = "muster-catalog";

/// Saves `address` as the account's default catalog, unless the account already has one. Running
/// masters without a catalog are restarted so that they register with the new catalog.
pub fn adopt(manager: Manager, address: &str) -> Result<Vec<Step>, CommandError> {
    let (Ok(address), None) = (address.parse(), joined::catalog(None)) else {
        return Ok(Vec::new());
    };
    KnownReplicas::write(&dirs::keys()?, &[same_host_address(address).to_string()])?;
    let mut steps = Vec::new();
    for master in definition::of_current_keys()? {
        let runs_here = matches!(master.location()?, ServiceLocation::Process(_));
        if master.name().starts_with(MASTER_PREFIX) && runs_here && !master.names_catalog() {
            let address_before_restart = master.last_address();
            // Replacing a service with itself restarts it.
            manager.replace(&master, &master)?.wait_until_ready()?;
            // If the master's port has changed, restart the foreman too. The foreman knows only the
            // old port, so it cannot learn about the catalog from the master.
            if master.last_address() != address_before_restart
                && let Some(foreman) =
                    super::find_here(&super::foreman_name(&master.name()[MASTER_PREFIX.len()..]))?
            {
                manager.replace(&foreman, &foreman)?.wait_until_ready()?;
            }
            steps.push(Step::CatalogAdopted { service: master.name().to_owned() });
        }
    }
    Ok(steps)
}

/// Forgets the account's catalog if its only replica was the one at `address`.
pub fn forget(address: &str) -> Result<(), CommandError> {
    let (dir, Ok(address)) = (dirs::keys()?, address.parse::<SocketAddr>()) else {
        return Ok(());
    };
    let is_this_replica = |text: &String| {
        text.parse().map_or_else(
            |_| text.starts_with(&definition::this_host()),
            |replica| is_own_address(replica, address.port()),
        )
    };
    let replicas = KnownReplicas::read(&dir);
    if !replicas.is_empty() && replicas.iter().all(is_this_replica) {
        KnownReplicas::write(&dir, &[])?;
    }
    Ok(())
}
