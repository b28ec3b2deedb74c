//! The daemons of the demo: catalog replicas, masters, foremen and workers.
//!
//! All run with `--share none`, so files reach a site or a worker only over the network. The foremen
//! are told only the catalog's addresses, and find the masters there.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_embedded::embedded::{ChildProcess, EmbeddedCatalog, EmbeddedError, ProcessSpec};
use muster_monitor::CatalogFollower;
use muster_monitor::web::{Access, ServedProjects, Server};
use muster_proto::Role;
use muster_proto::diagnostic::CommandError;
use muster_session::connect::find_master::MasterLocation;
use muster_session::{Client, ClientOptions, FileError, Relocation, ShareDir, user_credentials};
use muster_store::Durability;
use muster_transport::identity::Credentials;
use tokio::net::TcpListener;
use tokio::task::spawn_local;

use super::{EXCHANGE, SCAN, SITES};

/// The running daemons. Dropping this value kills them.
pub struct Processes {
    dir: PathBuf,
    pub credentials: Arc<Credentials>,
    pub catalog: EmbeddedCatalog,
    /// The masters by project, and the foremen by site.
    daemons: BTreeMap<&'static str, Daemon>,
    workers: BTreeMap<&'static str, Vec<ChildProcess>>,
    started_workers: u32,
}

pub struct Daemon {
    pub process: ChildProcess,
    pub address: SocketAddr,
}

impl Processes {
    /// Starts everything but the workers, with all files in `dir`.
    pub async fn start(dir: &Path) -> Result<Processes, CommandError> {
        let catalog = EmbeddedCatalog::start(dir, REPLICAS).await?;
        let credentials = Arc::new(user_credentials(Some(dir.join("keys")))?);
        let replicas = catalog.addresses.join(",");
        let masters = [EXCHANGE, SCAN].map(|project| ["master", "--project", project]);
        let foremen = SITES.map(|site| ["foreman", "--site", site]);
        let mut daemons = BTreeMap::new();
        for [role, option, name] in masters.into_iter().chain(foremen) {
            let mut args = vec![role, option, name, "--catalog", &replicas];
            // With an event log, a master's pages keep their history when it restarts.
            args.extend((role == "master").then_some("--event-log"));
            let spec = process_spec(dir, &format!("{role}-{name}"), &args);
            let mut process = ChildProcess::start(spec.with_listener())?;
            let address = process.address().await?;
            daemons.insert(name, Daemon { process, address });
        }
        let dir = dir.to_owned();
        let workers = BTreeMap::new();
        Ok(Processes { dir, credentials, catalog, daemons, workers, started_workers: 0 })
    }

    /// Returns the master of a project, or the foreman of a site.
    pub fn daemon(&mut self, name: &str) -> &mut Daemon {
        self.daemons.get_mut(name).expect("every project and site has a daemon")
    }

    pub async fn connect(&mut self, project: &str) -> Result<Client, CommandError> {
        let options = ClientOptions {
            address: self.daemon(project).address,
            role: Role::Master,
            project: Some(project.to_owned()),
            relocation: Relocation::None,
            credentials: Arc::clone(&self.credentials),
            reconnect_timeout: RECONNECT_TIMEOUT,
            // No master uses this directory, so the client sends its files over the network too.
            share_dir: ShareDir::Path(self.dir.join("unshared")),
            durability: Durability::Unsynced,
        };
        Ok(Client::connect(options).await?)
    }

    /// Serves the web dashboard as long as the current `LocalSet` runs. Returns its URL.
    pub async fn serve_web(&self) -> Result<String, CommandError> {
        let to_error = |error| FileError::new("the address of the live page", error);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(to_error)?;
        let access = Access::new(listener.local_addr().map_err(to_error)?, None)?;
        let link = access.link();
        let replicas = self.catalog.addresses.clone();
        let masters = MasterLocation {
            project: None,
            address: None,
            catalog: Some(replicas.clone()),
            keys: Some(self.dir.join("keys")),
            includes_runs: false,
        };
        let catalog = CatalogFollower::new(replicas, Arc::clone(&self.credentials));
        let projects = ServedProjects::new(None, Some((catalog, masters)));
        spawn_local(Server::new(projects, access).serve(listener));
        Ok(link)
    }

    /// Starts `count` workers of one core at a site.
    pub fn add_workers(&mut self, site: &'static str, count: usize) -> Result<(), EmbeddedError> {
        let foreman = self.daemon(site).address.to_string();
        for _ in 0..count {
            self.started_workers += 1;
            let name = format!("w{:02}", self.started_workers);
            let identity = ["worker", &foreman, "--site", site, "--name", &name];
            let resources = ["--cores", "1", "--gpus", "0", "--inherit-environment"];
            let args = [&identity[..], &resources[..]].concat();
            let worker = ChildProcess::start(process_spec(&self.dir, &name, &args))?;
            self.workers.entry(site).or_default().push(worker);
        }
        Ok(())
    }

    /// Ends `count` workers of a site with SIGTERM, as a batch system would.
    pub async fn remove_workers(&mut self, site: &'static str, count: usize) {
        let workers = self.workers.entry(site).or_default();
        let kept_count = workers.len().saturating_sub(count);
        join_all(workers[kept_count..].iter_mut().map(ChildProcess::stop)).await;
        workers.truncate(kept_count);
    }

    /// Stops all processes. The catalog goes last, because the others sign off there.
    pub async fn stop(mut self) {
        join_all(self.workers.values_mut().flatten().map(ChildProcess::stop)).await;
        join_all(self.daemons.values_mut().map(|daemon| daemon.process.stop())).await;
        self.catalog.stop().await;
    }
}

fn process_spec(dir: &Path, name: &str, args: &[&str]) -> ProcessSpec {
    let args = args.iter().chain(&["--share", "none"]).map(|&arg| arg.to_owned());
    ProcessSpec::new(dir, name, args.collect())
}

pub const REPLICAS: u32 = 3;

/// How long a master may be unreachable. The script keeps one dead for a few seconds.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);
