//! Starts a foreman: opens its journal and store, watches the site's rules for changes, and runs
//! the event loop.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use muster_foreman::{Foreman, ForemanConfig, ForemanInput, SiteRules, Spool};
use muster_host::clock::Clock;
use muster_host::random_number;
use muster_host::tasks::Tasks;
use muster_proto::Role;
use muster_proto::catalog::Value;
use muster_proto::machine::Relation;
use muster_store::content::SmallFiles;
use muster_transfer::StoreHandle;
use muster_transport::catalog::addresses::GivenAddress;
use muster_transport::identity::Credentials;
use tokio::sync::{mpsc, watch};

use super::compacting_journal::{JournalHistory, start_journal};
use super::foreman_discovery::{CatalogChannels, ForemanDiscovery};
use super::offered_data::{ForemanEffects, OfferedData};
use super::task_log::{TaskLog, read_task_log, task_log_files};
use super::{
    DRAIN_TIMEOUT, DaemonError, DaemonOptions, Discovery, open_acceptor, report_ready, runtime,
    state, store_dir,
};
use crate::catalog::NamePattern;
use crate::catalog::watch::KnownItems;
use crate::driver::{self, DriverConfig, Parents, ProjectRules, listen_for_prompt_shutdown};
use crate::pools::serve_for_pools;
use crate::pools::{OwnPools, PoolParent};
use crate::storage::{DataOffer, SiteStorage};

#[derive(Clone, Debug)]
pub struct ForemanOptions {
    pub common: DaemonOptions,
    /// Whether to log who ran which task at the site.
    pub keeps_task_log: bool,
    /// How long a disconnected child site keeps its tasks.
    pub site_grace: super::SiteGrace,
    pub site: String,
    /// The foreman's name. Defaults to the name used at the last start, or a name derived from the
    /// host name.
    pub name: Option<String>,
    /// Masters and foremen that this foreman always takes work from.
    pub parents: Vec<GivenAddress>,
    /// The catalog to register in and, optionally, the projects whose masters to look up there. If
    /// no catalog address is given, the foreman waits until a parent announces a catalog.
    pub discovery: Option<(Discovery, Option<NamePattern>)>,
    /// Maximum cache size, not counting files that running and waiting tasks need.
    pub cache_bytes_max: u64,
    /// Where to fetch large files that have a URL.
    pub urls: UrlPolicy,
    /// The site's rules, which may change at runtime.
    pub rules: crate::site_rules::RulesWatch,
    /// The data on the site's storage that the foreman offers to tasks, by name.
    pub data: BTreeMap<String, DataOffer>,
    /// The location of the worker pools that this foreman manages, if any.
    pub pools: Option<PoolParent>,
}

/// Capacity of the channel for local inputs, such as rule changes and file lookups.
const LOCAL_INPUTS_MAX: usize = 16;

/// A site's rules, which masters cannot override.
#[derive(Clone, Debug, Default)]
pub struct ForemanRules {
    /// Limits on the site's workers and tasks.
    pub site: SiteRules,
    /// Which projects the site serves.
    pub projects: ProjectRules,
}

/// Spawns an async task that sends each change of the site's rules to the foreman's state machine.
/// Returns a channel with the rules that say which projects the foreman may connect to.
fn follow_rules(
    rules: crate::site_rules::RulesWatch,
    weights: watch::Receiver<KnownItems>,
    tasks: &mut Tasks,
    inputs: mpsc::Sender<ForemanInput>,
) -> watch::Receiver<ProjectRules> {
    let rules = rules.follow(tasks);
    let (projects, project_rules) = watch::channel(rules.borrow().projects.clone());
    tasks.spawn("site rules", forward_rules(rules, weights, inputs, projects));
    project_rules
}

/// Forwards changes in the site's rules and in the catalog's project weights to the foreman.
async fn forward_rules(
    mut rules: watch::Receiver<ForemanRules>,
    mut weights: watch::Receiver<KnownItems>,
    inputs: mpsc::Sender<ForemanInput>,
    projects: watch::Sender<ProjectRules>,
) {
    let mut last_sent = SiteRules::default();
    let mut has_catalog = true;
    loop {
        let ForemanRules { site: mut site_rules, projects: project_rules } =
            rules.borrow_and_update().clone();
        site_rules.projects = project_rules.for_tasks();
        projects.send_replace(project_rules);
        let site_weights = std::mem::take(&mut site_rules.weights);
        site_rules.weights = catalog_weights(&weights.borrow_and_update());
        site_rules.weights.extend(site_weights);
        if site_rules != last_sent {
            last_sent.clone_from(&site_rules);
            if inputs.send(ForemanInput::Rules(site_rules)).await.is_err() {
                return;
            }
        }
        tokio::select! {
            changed = rules.changed() => if changed.is_err() {
                return std::future::pending().await;
            },
            changed = weights.changed(), if has_catalog => has_catalog = changed.is_ok(),
        }
    }
}

/// Returns the projects' fair-share weights from the catalog. The site may override them.
fn catalog_weights(items: &KnownItems) -> BTreeMap<String, u32> {
    let items = items.iter().flatten();
    let weights = items.filter_map(|(name, item)| {
        let Value::Weight(weight) = item.value else {
            return None;
        };
        Some((name.clone(), weight))
    });
    weights.collect()
}

/// Where a foreman fetches large files that have a URL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UrlPolicy {
    /// Download with `curl`, falling back to the parent.
    #[default]
    Download,
    /// Ignore the URL and fetch the file from the parent.
    Ignore,
}

/// The roles that may connect, and their relations to a foreman.
const RELATIONS: [(Role, Relation); 5] = [
    (Role::Foreman, Relation::Child),
    (Role::Worker, Relation::Child),
    (Role::User, Relation::User),
    (Role::Submitter, Relation::User),
    (Role::Observer, Relation::User),
];

/// Runs a foreman until it is told to stop.
///
/// # Errors
/// See [`DaemonError`].
pub fn run_foreman(options: &ForemanOptions) -> Result<(), DaemonError> {
    let common = &options.common;
    state::create_dir(&common.state_dir)?;
    let clock = Clock::start();
    let spool = state::open_journal(&common.state_dir)?;
    let credentials = load_identity(options)?;
    credentials.redeem_tokens_of(crate::pools::pools_of(&common.state_dir));
    let (store, files) = open_store(options, &spool.events)?;
    let host_share = common.host_share(&store, &credentials);
    let config = ForemanConfig {
        name: credentials.peer().name.clone(),
        seed: random_number(),
        cache_bytes_max: options.cache_bytes_max,
        compacted: spool.last_compacted,
        wall: clock.wall_start(),
        has_task_log: options.keeps_task_log,
    };
    let foreman = Foreman::new(clock.now(), config, files, spool.events)
        .with_activity(credentials.peer().clone());
    let foreman = configure(foreman, options);
    let operator = muster_transport::keys::account_people(&common.keys_dir)
        .into_iter()
        .find(|person| person != muster_proto::served_people::OWNER);
    runtime()?.block_on(async {
        let acceptor = open_acceptor(common, &credentials, &RELATIONS, operator.as_deref())?;
        let shutdown = listen_for_prompt_shutdown().map_err(DaemonError::System)?;
        let listener = acceptor.as_ref().map(|acceptor| &acceptor.listener);
        let mut tasks = Tasks::new();
        if let Some((listener, parent)) = listener.zip(options.pools.as_ref()) {
            let server = serve_for_pools(parent.pools.clone(), listener.divert_http());
            tasks.spawn("executable for pods", server);
        }
        let (inputs, local_inputs) = mpsc::channel(LOCAL_INPUTS_MAX);
        let address = listener.map(|listener| listener.local_address());
        let credentials = Arc::new(credentials);
        let (discovery, channels) = ForemanDiscovery::start(options, &credentials, address);
        let CatalogChannels { parents, observer, weights } = channels;
        let project_rules =
            follow_rules(options.rules.clone(), weights, &mut tasks, inputs.clone());
        let journal = start_journal::<Spool>(spool.migration, JournalHistory::Compacted)?;
        let effects = start_effects(options, &store, &credentials.peer().to_string(), inputs)?;
        let _port_file = report_ready(common, &credentials, listener)?;
        let setup = DriverConfig {
            clock,
            credentials,
            journal: Some(journal),
            store: StoreHandle::start(store)
                .map_err(DaemonError::System)?
                .with_host_share(host_share, false)
                .with_local_source(effects.data.source())
                .with_url_sources(options.urls == UrlPolicy::Download),
            link_rate: common.link_rate,
            parents: Parents { project_rules, ..parents },
            acceptor,
            copies: None,
            observer,
            effects,
            local_inputs,
            shutdown,
            is_drained: Foreman::is_drained,
            drain_timeout: |_| DRAIN_TIMEOUT,
        };
        driver::run(foreman, setup).await?;
        discovery.leave().await;
        Ok(())
    })
}

/// Applies the options that `ForemanConfig` does not cover. With a task log, also enables usage
/// accounting (the ledger). An empty ledger imports earlier usage from the task log.
fn configure(foreman: Foreman, options: &ForemanOptions) -> Foreman {
    let foreman = foreman
        .with_pool_table()
        .with_site(options.site.clone())
        .with_site_grace(options.site_grace.clone());
    if !options.keeps_task_log {
        return foreman;
    }
    let files = task_log_files(&options.common.state_dir).unwrap_or_default();
    let entries = files
        .iter()
        .flat_map(|file| read_task_log(file).into_iter().flatten().map_while(Result::ok));
    foreman.with_ledger(muster_transport::endpoint::link_timeout(), entries)
}

/// Opens the site's storage and task log, and starts the foreman's pools.
fn start_effects(
    options: &ForemanOptions,
    store: &Arc<muster_store::ContentStore>,
    identity: &str,
    inputs: mpsc::Sender<ForemanInput>,
) -> Result<ForemanEffects, DaemonError> {
    let state_dir = &options.common.state_dir;
    let log = options.keeps_task_log.then(|| TaskLog::start(state_dir, options.site.clone()));
    Ok(ForemanEffects {
        pools: options.pools.clone().map(|parent| OwnPools::start(parent, inputs.clone())),
        data: OfferedData::new(SiteStorage::new(&options.data, store, state_dir, identity), inputs),
        log: log.transpose().map_err(DaemonError::System)?,
    })
}

/// Opens the foreman's store, in the scratch directory if there is one. Returns the store and the
/// files in it.
fn open_store(
    options: &ForemanOptions,
    events: &[muster_foreman::SpoolEvent],
) -> Result<store_dir::ListedStore, DaemonError> {
    let common = &options.common;
    let spool = store_dir::spool_of(events);
    let journaled_files = spool.files();
    if let Some(scratch) = &common.scratch_dir {
        let needed = journaled_files.iter().copied().chain(spool.reserved_inputs()).collect();
        match store_dir::relocate_store(&common.state_dir, scratch, &needed) {
            // The next start tries again.
            Err(error) if !needed.is_empty() => {
                tracing::warn!(why = %error, "cannot move the store to {}", scratch.display());
            }
            result => result?,
        }
    }
    let (store, files) =
        store_dir::open_store(&common.state_dir, common.durability, SmallFiles::InSegments)?;
    // Files that the journal does not refer to may not be intact, so have each verified once.
    store.distrust(
        files.iter().map(|file| file.digest).filter(|digest| !journaled_files.contains(digest)),
    );
    store_dir::warn_if_on_network_fs(&store, Some(options.cache_bytes_max));
    Ok((store, files))
}

/// Loads the foreman's certificate. If there is none, obtains one from a parent or from the local
/// certificate authority.
fn load_identity(options: &ForemanOptions) -> Result<Credentials, DaemonError> {
    let wanted = state::WantedIdentity {
        role: Role::Foreman,
        site: &options.site,
        name: options.name.as_deref(),
    };
    let parents = options.parents.iter().map(|parent| parent.address);
    let parents: Vec<SocketAddr> = parents.collect();
    state::load_or_issue_identity(&options.common, &wanted, &parents)
}
