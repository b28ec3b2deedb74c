//! Starts a catalog replica, which either creates a new catalog or joins an existing one.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_catalog::{CatalogRecord, CatalogReplica, Config, HaltReason, InitialRole, NewStorage};
use muster_host::clock::Clock;
use muster_host::random_number;
use muster_host::tasks::Tasks;
use muster_migrate::journal::OpenedJournal;
use muster_proto::catalog::{
    Filter, Freshness, KeyKind, Member, MembershipChange, NodeId, Pattern, Value,
};
use muster_proto::{Lsn, Role};
use muster_transport::catalog::addresses::{
    advertised_addresses, is_own_address, resolve, wildcard_address,
};
use muster_transport::catalog::{CatalogClient, CatalogError};
use muster_transport::endpoint::trust_exchange::keep_exchanging;
use muster_transport::identity::Credentials;
use muster_transport::keys::keep_renewed;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{DaemonError, DaemonOptions, open_listener, report_ready, runtime, state};
use crate::catalog::gateway;
use crate::catalog::moved_replica::{ReplicaAddresses, keep_addresses_current};
use crate::catalog::replica::{self, ReplicaResources};
use crate::driver::listen_for_prompt_shutdown;

#[derive(Clone, Debug)]
pub struct CatalogOptions {
    /// The options common to all daemons.
    pub common: DaemonOptions,
    pub site: String,
    /// The replica's name. Defaults to its name at the previous start, or else to a name derived
    /// from the host name.
    pub name: Option<String>,
    /// Replicas of the catalog to join. If empty, a replica without data creates a new catalog.
    pub join: Vec<String>,
    /// Whether the replica waits for an operator to add it instead of joining by itself.
    pub waits_to_be_added: bool,
    /// The replica addresses that clients are configured with. A replica without data first checks
    /// whether a catalog exists there. If so, the replica joins, because it may be a former member
    /// that has lost its disk.
    pub configured_replicas: Vec<String>,
    /// The addresses to advertise. If empty, they are detected automatically.
    pub advertise: Vec<String>,
    /// The address of the HTTP gateway, if there is one.
    pub http: Option<SocketAddr>,
}

/// Every role may connect to the catalog.
const ROLES: [Role; 7] = Role::ALL;

/// Runs a replica until it is told to stop, or until it halts by itself (see `HaltReason`).
///
/// # Errors
/// See [`DaemonError`]. Returns normally if the replica was removed from the catalog.
pub fn run_catalog(options: &CatalogOptions) -> Result<(), DaemonError> {
    let common = &options.common;
    state::create_dir(&common.state_dir)?;
    let clock = Clock::start();
    let OpenedJournal { migration, next: next_lsn, events, .. } =
        state::open_journal::<CatalogRecord>(&common.state_dir)?;
    let identity = state::WantedIdentity {
        role: Role::Catalog,
        site: &options.site,
        name: options.name.as_deref(),
    };
    let credentials = Arc::new(state::load_or_issue_identity(common, &identity, &[])?);
    runtime()?.block_on(async {
        let address = common.listen.unwrap_or_else(|| wildcard_address(CATALOG_PORT));
        let listener = open_listener(common, address, &credentials, &ROLES)?;
        let address = listener.local_address();
        let addresses = match &options.advertise[..] {
            [] => advertised_addresses(address, &resolve(&options.join).await),
            configured => configured.to_vec(),
        };
        let is_new = events.is_empty();
        let join = find_catalog_to_join(options, is_new, address.port(), &credentials).await?;
        let role = if join.is_empty() && !options.waits_to_be_added {
            let addresses = addresses.clone();
            InitialRole::Founder { addresses }
        } else {
            InitialRole::Joiner
        };
        let config = replica_config(&credentials, next_lsn, role);
        let catalog = CatalogReplica::new(clock.now(), config, events);
        let catalog = catalog.map_err(|_| DaemonError::Misfit(common.state_dir.clone()))?;
        let stop = listen_for_prompt_shutdown().map_err(DaemonError::System)?;
        let mut tasks = start_maintenance_tasks(options, &credentials, address).await;
        let replica_addresses = ReplicaAddresses {
            node: catalog.id(),
            listen_address: address,
            advertised: options.advertise.clone(),
        };
        let address_updater = keep_addresses_current(replica_addresses, Arc::clone(&credentials));
        tasks.spawn("addresses", address_updater);
        if !join.is_empty() {
            let client = CatalogClient::new(join, Arc::clone(&credentials));
            let this_member =
                Member { node: catalog.id(), peer: credentials.peer().clone(), addresses };
            tasks.spawn("joiner", join_catalog(client, this_member));
        }
        let (requests, local_requests) = mpsc::channel(LOCAL_REQUESTS_MAX);
        if let Some(http) = options.http {
            tasks.spawn("gateway", open_gateway(http).await?.serve(requests.clone()));
        }
        let journal = migration.finish()?;
        let port_file = report_ready(common, &credentials, Some(&listener))?;
        let setup = ReplicaResources {
            clock,
            credentials,
            journal: (Box::new(journal), next_lsn),
            listener,
            local_requests,
            stop,
        };
        let halt = replica::run_replica(catalog, setup).await?;
        drop((tasks, requests, port_file));
        halt.map_or(Ok(()), report_halt)
    })
}

async fn open_gateway(address: SocketAddr) -> Result<gateway::Gateway, DaemonError> {
    let gateway = gateway::open_gateway(address).await.map_err(DaemonError::System)?;
    tracing::info!(address = %gateway.address(), "the list of projects is served over HTTP");
    Ok(gateway)
}

/// Starts the background tasks that renew the replica's certificate and exchange trusted keys.
async fn start_maintenance_tasks(
    options: &CatalogOptions,
    credentials: &Arc<Credentials>,
    address: SocketAddr,
) -> Tasks {
    let mut tasks = Tasks::new();
    tasks.spawn("certificate", keep_renewed((**credentials).clone()));
    for other in resolve(&[&options.join[..], &options.configured_replicas].concat()).await {
        if !is_own_address(other, address.port()) {
            credentials.add_parent(other);
        }
    }
    tasks.spawn("trusted keys", keep_exchanging((**credentials).clone()));
    tasks
}

fn report_halt(halt: HaltReason) -> Result<(), DaemonError> {
    match halt {
        HaltReason::Removed => {
            tracing::info!("this replica was removed from the catalog");
            Ok(())
        }
        HaltReason::NewerRelease { .. } | HaltReason::Diverged { .. } => {
            Err(DaemonError::Halted(halt))
        }
    }
}

/// Returns the addresses of the catalog that this replica should join, or an empty list if it
/// should not ask to join any. `is_new` means that the journal is empty, and `port` is this
/// replica's listening port.
async fn find_catalog_to_join(
    options: &CatalogOptions,
    is_new: bool,
    port: u16,
    credentials: &Arc<Credentials>,
) -> Result<Vec<String>, DaemonError> {
    if !options.join.is_empty() || options.waits_to_be_added || !is_new {
        return Ok(options.join.clone());
    }
    let mut others = Vec::new();
    for text in &options.configured_replicas {
        let resolved = resolve(std::slice::from_ref(text)).await;
        if !resolved.iter().any(|address| is_own_address(*address, port)) {
            others.push(text.clone());
        }
    }
    // If other replicas are configured but none answers, they may hold a catalog that is merely
    // down. Creating a second catalog is then refused.
    let mut may_create_catalog = others.is_empty();
    for other in &others {
        let client = CatalogClient::of_replica(vec![other.clone()], Arc::clone(credentials));
        let status = client.status(FIND_TIMEOUT).await;
        client.close().await;
        may_create_catalog |= status.is_ok();
        // Only join a replica that knows some voters. Any other replica is itself waiting to be
        // added to a catalog.
        if status.is_ok_and(|status| !status.voters.is_empty()) {
            tracing::warn!(
                at = other,
                "this replica has no data, and there is a catalog: joining it"
            );
            return Ok(others);
        }
    }
    if may_create_catalog {
        Ok(Vec::new())
    } else {
        Err(DaemonError::CatalogUnreachable(others.join(", ")))
    }
}

fn replica_config(credentials: &Credentials, next_lsn: Lsn, role: InitialRole) -> Config {
    Config {
        new_storage: NewStorage {
            // Node id 0 is reserved.
            node: NodeId(random_number().max(1)),
            role,
        },
        peer: credentials.peer().clone(),
        seed: random_number(),
        process_run: random_number(),
        last_lsn: Lsn(next_lsn.0 - 1),
        compact_entries: COMPACT_ENTRIES,
    }
}

/// Joins the catalog, first as a Raft learner and then as a voter.
///
/// If this replica has lost its disk, the catalog still lists its old node id as a voter. The new
/// node id then replaces the old id.
async fn join_catalog(client: CatalogClient, this_member: Member) {
    let mut logged_error = None;
    loop {
        match join_step(&client, &this_member).await {
            Ok(JoinStep::Voter) => {
                tracing::info!("this replica is a member of the catalog");
                return;
            }
            Ok(JoinStep::Progressed) | Err(CatalogError::OtherRelease(_)) => logged_error = None,
            Err(error) => {
                if logged_error.as_ref() != Some(&error) {
                    tracing::info!(why = %error, "not yet a member of the catalog; trying again");
                    logged_error = Some(error);
                }
            }
        }
        sleep(JOIN_PAUSE).await;
    }
}

/// The result of one `join_step`: either more steps are needed, or this replica is a voter.
enum JoinStep {
    Progressed,
    Voter,
}

async fn join_step(client: &CatalogClient, this_member: &Member) -> Result<JoinStep, CatalogError> {
    let status = client.status(JOIN_STEP_TIMEOUT).await?;
    if status.voters.contains(&this_member.node) {
        return Ok(JoinStep::Voter);
    }
    if !status.learners.contains(&this_member.node) {
        client
            .change_membership(MembershipChange::AddLearner(this_member.clone()), JOIN_STEP_TIMEOUT)
            .await?;
        return Ok(JoinStep::Progressed);
    }
    let filter = Filter { kind: KeyKind::Member, names: Pattern::All };
    let (members, _) = client.list(&filter, Freshness::Linearizable, JOIN_STEP_TIMEOUT).await?;
    let old_node_id = members.iter().find_map(|entry| {
        let Value::Member(member) = &entry.item.value else {
            return None;
        };
        let is_old_self = member.peer == this_member.peer && status.voters.contains(&member.node);
        is_old_self.then_some(member.node)
    });
    let new = this_member.node;
    let change = old_node_id
        .map_or(MembershipChange::Promote(new), |old| MembershipChange::Replace { old, new });
    client.change_membership(change, JOIN_STEP_TIMEOUT).await?;
    Ok(JoinStep::Progressed)
}

/// The catalog's default port, the same as Work Queue's.
pub const CATALOG_PORT: u16 = 9097;
/// Number of log entries after which a snapshot is taken: a few seconds' worth at full load.
const COMPACT_ENTRIES: u64 = 10_000;
/// Maximum number of queued requests from within this process.
const LOCAL_REQUESTS_MAX: usize = 64;
/// Delay between calls to `join_step`.
const JOIN_PAUSE: Duration = Duration::from_millis(200);
/// Time limit for another replica to report whether it belongs to a catalog.
const FIND_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for each request in `join_step`.
const JOIN_STEP_TIMEOUT: Duration = Duration::from_secs(5);
