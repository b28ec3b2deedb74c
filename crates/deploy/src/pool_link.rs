//! Connects a factory's pool to its master through the client library.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use muster_frontend::{Client, ClientOptions, ShareDir, user_credentials};
use muster_node::pools::{ParentLink, PoolParent, SiteAnswer};
use muster_proto::Role;
use muster_proto::diagnostic::CommandError;
use muster_proto::wire::Pools;

/// A client that connects on demand, and again after an error.
#[derive(Debug, Default)]
pub struct ClientLink(Option<Client>);

impl ParentLink for ClientLink {
    async fn ask(
        &mut self,
        parent: &PoolParent,
        room: u32,
        pools: Pools,
    ) -> Result<SiteAnswer, CommandError> {
        let client = match self.0.take() {
            Some(client) => client,
            None => connect(parent.near_address(), parent.role, &parent.keys).await?,
        };
        client.report_pools(pools).await?;
        // Query the workers before the demand, so that a task that a worker has taken no longer
        // counts as waiting.
        let mut children = client.status().await?.links;
        children.retain(|link| link.is_below);
        // A master of an earlier release does not report its demand.
        let demand = client.demand(room).await?.unwrap_or_default();
        self.0 = Some(client);
        Ok(SiteAnswer {
            demand,
            children,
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
        relocation: muster_frontend::Relocation::None,
        credentials: Arc::new(user_credentials(Some(keys.to_owned()))?),
        reconnect_timeout: CONNECT_TIMEOUT,
        share_dir: ShareDir::PerUser,
    };
    Ok(Client::connect(options).await?)
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
