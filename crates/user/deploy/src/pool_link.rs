//! Connects `work_queue_factory`, which runs a pool of workers without a foreman, to its master.
//! The pool uses the connection to learn which workers are connected and which tasks are waiting
//! (the demand).

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use muster_node::pools::{ParentLink, PoolParent, SiteAnswer};
use muster_proto::Role;
use muster_proto::diagnostic::CommandError;
use muster_proto::wire::Pools;
use muster_session::{Client, ClientOptions, ShareDir, user_credentials};

/// A client that connects on first use, and reconnects after an error.
#[derive(Debug, Default)]
pub struct ClientLink(Option<Client>);

impl ParentLink for ClientLink {
    async fn ask(
        &mut self,
        parent: &PoolParent,
        spare_capacity: u32,
        pools: Pools,
    ) -> Result<SiteAnswer, CommandError> {
        let client = match self.0.take() {
            Some(client) => client,
            None => connect(parent.local_address(), parent.role, &parent.keys).await?,
        };
        client.report_pools(pools).await?;
        // Query the workers first and the demand second. Otherwise a task that starts between the
        // two queries would still be counted as waiting.
        let mut children = client.status().await?.links;
        // Keep only the links to workers and foremen.
        children.retain(|link| link.is_below);
        let demand = client.demand(spare_capacity).await?;
        self.0 = Some(client);
        Ok(SiteAnswer {
            demand,
            children,
            // Without a foreman, there is no site budget that could be used up.
            is_spent: false,
        })
    }
}

/// Connects to a foreman or master.
pub async fn connect(address: SocketAddr, role: Role, keys: &Path) -> Result<Client, CommandError> {
    let options = ClientOptions {
        durability: muster_store::Durability::Synced,
        address,
        role,
        project: None,
        relocation: muster_session::Relocation::None,
        credentials: Arc::new(user_credentials(Some(keys.to_owned()))?),
        reconnect_timeout: CONNECT_TIMEOUT,
        share_dir: ShareDir::PerUser,
    };
    Ok(Client::connect(options).await?)
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
