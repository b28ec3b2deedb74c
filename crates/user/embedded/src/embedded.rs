//! An embedded federation: a master, foremen and workers that run as child processes of one
//! command.
//!
//! `muster run`, `muster demo` and the Python module use it, so that users need not start any
//! daemon. The children run this executable, listen on loopback by default, and keep their keys and
//! all files in one directory. A child that exits is restarted with its state. All children exit
//! with the parent process, even if the parent is killed.
//!
//! The caller is responsible for removing the directory.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_host::tasks::Tasks;
use muster_proto::diagnostic::Diagnostic;
use muster_proto::{Peer, Role};
use muster_session::{Client, ClientError, ClientOptions, ShareDir};
use muster_store::HostShare;
use muster_transport::identity::{Authority, IdentityError};
use tokio::sync::{Notify, watch};

mod catalog;
mod child_process;

pub use catalog::EmbeddedCatalog;
pub use child_process::{ChildProcess, ProcessSpec};

/// Describes an embedded federation.
#[derive(Clone, Debug)]
pub struct FederationPlan {
    /// Number of foremen, each with its own site. Without any, workers connect to the master.
    pub sites: u32,
    /// Number of workers in total, distributed round-robin over the sites.
    pub workers: u32,
    /// Cores of each worker.
    pub cores_per_worker: u32,
    /// Memory of each worker in bytes; `None` for all that the host has.
    pub memory_per_worker: Option<u64>,
    /// Whether the master keeps an event log.
    pub has_event_log: bool,
    /// The directory for all files of the federation. It is created if missing, readable only by
    /// the user.
    pub dir: PathBuf,
    /// Whether the workers pin each task to its own CPUs.
    pub is_pinned: bool,
}

/// A running federation.
///
/// Use it on a current-thread runtime, and keep that thread alive, because the children exit with
/// the thread that started them. Dropping the federation kills its children;
/// [`EmbeddedFederation::stop`] lets them exit first.
#[derive(Debug)]
pub struct EmbeddedFederation {
    client: Client,
    children: ChildProcesses,
}

/// Supervised child processes. Dropping this value kills them.
#[derive(Debug)]
pub struct ChildProcesses {
    stop_sender: watch::Sender<bool>,
    supervisors: Tasks,
    /// One signal per worker, which kills that worker when notified.
    kill_signals: Vec<Arc<Notify>>,
    /// The address at which foremen listen.
    foreman_ip: IpAddr,
    foreman_ports: Vec<u16>,
}

/// The reason why an embedded federation cannot start.
#[derive(Debug, thiserror::Error)]
pub enum EmbeddedError {
    /// A directory cannot be used.
    #[error("the embedded federation cannot start: cannot use {}: {source}", path.display())]
    Directory { path: PathBuf, source: io::Error },
    /// A child process cannot be started.
    #[error(
        "the embedded federation cannot start: cannot start {name}: {}",
        muster_host::runtime::limits::describe(source)
    )]
    Spawn {
        /// The child's name.
        name: String,
        source: io::Error,
    },
    /// A child ended or did not become ready in time.
    #[error(
        "the embedded federation cannot start: {name} did not start; its log {} says: {}",
        log.display(),
        if log_end.trim().is_empty() {
            "nothing, so the disk or quota may be full; set MUSTER_SCRATCH to another disk"
        } else {
            log_end
        }
    )]
    NotReady {
        /// The child's name.
        name: String,
        log: PathBuf,
        /// The last lines of the child's log.
        log_end: String,
    },
    /// The keys cannot be created.
    #[error("the embedded federation cannot start: {0}")]
    Identity(#[from] IdentityError),
    /// The master cannot be reached.
    #[error("the embedded federation cannot start: {0}")]
    Client(#[from] ClientError),
}

impl Diagnostic for EmbeddedError {
    fn code(&self) -> &'static str {
        "MU0203"
    }
}

impl EmbeddedFederation {
    /// Starts master, foremen and workers. Returns when tasks can be submitted; the workers may still be connecting.
    ///
    /// # Errors
    /// Fails if the directory cannot be used, or a child does not become ready.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub async fn start(plan: FederationPlan) -> Result<EmbeddedFederation, EmbeddedError> {
        EmbeddedFederation::start_with_foremen_at(plan, Ipv4Addr::LOCALHOST.into()).await
    }

    /// Like [`EmbeddedFederation::start`], but the foremen listen on `ip` so that workers on other
    /// hosts can connect.
    ///
    /// # Errors
    /// Returns the same errors as [`EmbeddedFederation::start`].
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub async fn start_with_foremen_at(
        plan: FederationPlan,
        ip: IpAddr,
    ) -> Result<EmbeddedFederation, EmbeddedError> {
        create_private_dir(&plan.dir)?;
        let keys = plan.keys();
        let authority = Authority::open_or_create(&keys)?;
        let credentials = authority.issue(&Peer {
            role: Role::User,
            site: HOME_SITE.to_owned(),
            name: "run".to_owned(),
        })?;
        let mut children = ChildProcesses::new();
        children.foreman_ip = ip;
        let share_dir = plan.share_dir(HOME_SITE);
        if plan.sites == 1 {
            let path = PathBuf::from(&share_dir);
            let result = HostShare::create_temporary(&path);
            result.map_err(|source| EmbeddedError::Directory { path, source })?;
        }
        let args = ["master", "--project", "run", "--share", &share_dir];
        let log = plan.has_event_log.then_some("--event-log");
        let args: Vec<String> = args.into_iter().chain(log).map(str::to_owned).collect();
        let mut master =
            ChildProcess::start(ProcessSpec::new(&plan.dir, "master", args).with_listener())?;
        let address = master.address().await?;
        children.supervise(master);
        children.start_sites(&plan, &keys, address, true).await?;
        let client = Client::connect(ClientOptions {
            durability: muster_store::Durability::Unsynced,
            role: Role::Master,
            address,
            project: None,
            relocation: muster_session::Relocation::None,
            credentials: Arc::new(credentials),
            reconnect_timeout: RECONNECT_TIMEOUT,
            share_dir: ShareDir::Path(share_dir.into()),
        })
        .await?;
        Ok(EmbeddedFederation { client, children })
    }

    /// Kills worker `n`, counted from 0, as a crash would. It is restarted after [`RESTART_DELAY`],
    /// or later if it keeps exiting.
    pub fn kill_worker(&self, n: usize) {
        if let Some(kill_signal) = self.children.kill_signals.get(n) {
            kill_signal.notify_one();
        }
    }

    /// Returns the ports of the foremen, in the order of their sites.
    pub fn foreman_ports(&self) -> &[u16] {
        &self.children.foreman_ports
    }

    /// Returns the connection to the master.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Kills the children. Their state is lost.
    pub async fn kill(self) {
        self.children.kill().await;
    }

    /// Asks the children to exit, and kills any that are still running after ten seconds.
    pub async fn stop(self) {
        self.client.close().await;
        self.children.stop().await;
    }
}

impl ChildProcesses {
    fn new() -> ChildProcesses {
        ChildProcesses {
            stop_sender: watch::Sender::new(false),
            supervisors: Tasks::new(),
            kill_signals: Vec::new(),
            foreman_ip: Ipv4Addr::LOCALHOST.into(),
            foreman_ports: Vec::new(),
        }
    }

    /// Starts foremen and workers for the existing master at `address`, using the key directory
    /// `keys`. If `shares_files` is false, they transfer all files over the network, as separate
    /// hosts would.
    ///
    /// # Errors
    /// Fails if the directory cannot be used, or a child does not become ready.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub async fn start_for_master(
        address: SocketAddr,
        keys: &Path,
        plan: &FederationPlan,
        shares_files: bool,
    ) -> Result<ChildProcesses, EmbeddedError> {
        create_private_dir(&plan.dir)?;
        let mut children = ChildProcesses::new();
        children.start_sites(plan, keys, address, shares_files).await?;
        Ok(children)
    }

    async fn start_sites(
        &mut self,
        plan: &FederationPlan,
        keys: &Path,
        master_address: SocketAddr,
        shares_files: bool,
    ) -> Result<(), EmbeddedError> {
        let share_dir = |site: &str| {
            let dir = shares_files.then(|| plan.share_dir(site));
            dir.unwrap_or_else(|| "none".to_owned())
        };
        let mut foremen = Vec::new();
        for site in (0..plan.sites).map(site_name) {
            let share_dir = share_dir(&site);
            let args = [
                "foreman",
                "--site",
                &site,
                "--parent",
                &master_address.to_string(),
                "--share",
                &share_dir,
            ];
            let args = args.map(str::to_owned).into();
            let spec = ProcessSpec::new(&plan.dir, &format!("foreman-{site}"), args);
            let spec = spec.with_keys(keys).with_listener();
            foremen.push((site, ChildProcess::start(spec.with_ip(self.foreman_ip))?));
        }
        let mut parents = Vec::new();
        for (site, mut foreman) in foremen {
            let address = foreman.address().await?;
            self.foreman_ports.push(address.port());
            parents.push((address, site));
            self.supervise(foreman);
        }
        if parents.is_empty() {
            parents.push((master_address, HOME_SITE.to_owned()));
        }
        for (n, (parent, site)) in (1..=plan.workers).zip(parents.iter().cycle()) {
            let spec = plan.worker(n, *parent, site, &share_dir(site));
            let worker = ChildProcess::start(spec.with_keys(keys))?;
            self.kill_signals.push(worker.kill_signal());
            self.supervise(worker);
        }
        Ok(())
    }

    fn supervise(&mut self, child: ChildProcess) {
        let supervisor = child.supervise(self.stop_sender.subscribe());
        self.supervisors.spawn("embedded child", supervisor);
    }

    /// Kills the children.
    pub async fn kill(mut self) {
        self.supervisors.stop().await;
    }

    /// Asks the children to exit, and kills any that are still running after ten seconds.
    pub async fn stop(mut self) {
        self.stop_sender.send_replace(true);
        self.supervisors.join().await;
    }
}

impl FederationPlan {
    /// Returns the directory of the federation's keys.
    pub fn keys(&self) -> PathBuf {
        self.dir.join("keys")
    }

    /// Returns the directory in which processes of a site share files. If there is only one site,
    /// the master uses the same directory. Otherwise files move between the master and the sites
    /// over the network, as they would between real sites.
    fn share_dir(&self, site: &str) -> String {
        let site = if self.sites == 1 { HOME_SITE } else { site };
        share_dir_of(&self.dir, site).to_string_lossy().into_owned()
    }

    fn worker(&self, n: u32, parent: SocketAddr, site: &str, share_dir: &str) -> ProcessSpec {
        let name = worker_name(n);
        let mut args: Vec<String> = [
            "worker",
            &parent.to_string(),
            "--site",
            site,
            "--name",
            &name,
            "--cores",
            &self.cores_per_worker.to_string(),
            "--share",
            share_dir,
            "--inherit-environment",
        ]
        .map(str::to_owned)
        .into();
        args.extend(self.is_pinned.then(|| "--pin".to_owned()));
        if let Some(memory) = self.memory_per_worker {
            args.extend(["--memory".to_owned(), format!("{memory}B")]);
        }
        if n > 1 {
            // Only the first worker gets the host's GPUs.
            args.extend(["--gpus", "0"].map(str::to_owned));
        }
        ProcessSpec::new(&self.dir, &format!("worker-{n}"), args)
    }
}

/// Returns the master's file-sharing directory for a single-site federation in `dir`.
pub(crate) fn home_share_dir(dir: &Path) -> PathBuf {
    share_dir_of(dir, HOME_SITE)
}

fn share_dir_of(dir: &Path, site: &str) -> PathBuf {
    dir.join(format!("share-{site}"))
}

/// Returns the name of site `n`: `site-a` to `site-z`, then `site-27` and so on.
pub fn site_name(n: u32) -> String {
    match u8::try_from(n) {
        Ok(n) if n < 26 => format!("site-{}", char::from(b'a' + n)),
        Ok(_) | Err(_) => format!("site-{}", u64::from(n) + 1),
    }
}

/// Returns the name of worker `n`, counted from 1.
pub(super) fn worker_name(n: u32) -> String {
    format!("w{n}")
}

fn create_private_dir(dir: &Path) -> Result<(), EmbeddedError> {
    muster_store::create_private(dir)
        .map_err(|source| EmbeddedError::Directory { path: dir.to_owned(), source })
}

/// Delay before a child that has exited is restarted.
pub const RESTART_DELAY: Duration = child_process::RESTART_DELAY_MIN;

/// The site of the master, and of workers without a foreman.
pub(super) const HOME_SITE: &str = "home";

/// How long the master may be unreachable. A restart takes well under a second.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn site_names_use_letters_and_then_numbers() {
        assert_eq!(site_name(0), "site-a");
        assert_eq!(site_name(25), "site-z");
        assert_eq!(site_name(26), "site-27");
    }
}
