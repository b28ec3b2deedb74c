//! Configures where a workflow's jobs run, and connects to or starts the master that they need.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::mpsc::Sender;

use muster_node::runtime::runtime;
use muster_proto::diagnostic::CommandError;
use muster_proto::task::{Policy, Template};
use muster_session::FileError;
use muster_session::connect::find_master::{MasterLocation, projects_here};
use muster_session::connect::joined;
use muster_session::queue::catalog_addresses;
use muster_store::publish::{Durability, write_bytes};
use muster_study::dirs;

use crate::engine::Reporter;
use crate::engine::jobs::{MasterQueue, WorkflowJobEvent, WorkflowMaster};

/// Where the jobs of a workflow run, and how many at a time.
#[derive(Clone, Debug)]
pub struct Place {
    pub workers: Workers,
    /// Maximum number of concurrent jobs on this host.
    pub max_local: usize,
    /// Maximum number of jobs submitted to workers at once. `None` selects the engine's default.
    pub max_remote: Option<usize>,
    /// Comma-separated addresses of the catalog's replicas.
    pub catalog: Option<String>,
    /// Listener settings, used if the workflow runs a master in this process.
    pub listen: ListenOptions,
    /// How the master schedules the jobs.
    pub policy: Policy,
    /// Hosts, workers and sites on which the jobs must not run.
    pub excluded: Vec<String>,
}

/// Where a workflow gets its workers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Workers {
    /// There are no workers. Jobs are child processes or threads of this process.
    None,
    /// Jobs are submitted to a master that is already running. The value is the project's name, or
    /// the master's address if it contains a colon.
    Project(String),
    /// Workers that the user starts. They connect to a master in this process.
    External,
    /// Like `External`, but one worker is also started on this host.
    Local,
    /// Like `External`, but workers are also started through a batch system.
    Batch {
        /// The name of the system, such as `slurm`.
        system: String,
        /// Options for the batch system's submit command.
        options: Option<String>,
    },
}

/// How a master in this process listens for workers.
#[derive(Clone, Debug)]
pub struct ListenOptions {
    /// The port to listen on. Ignored if `port_file` is set.
    pub port: u16,
    /// Listen on any free port, and write it to this file.
    pub port_file: Option<PathBuf>,
    /// The project name under which workers find the master.
    pub name: Option<String>,
    /// A file with the password that workers need.
    pub password: Option<PathBuf>,
}

impl Place {
    /// Returns whether jobs run on this host, without workers.
    pub(crate) fn is_local(&self) -> bool {
        self.workers == Workers::None
    }

    /// Returns the project to which jobs are submitted, if any.
    pub(crate) fn project(&self) -> Option<&str> {
        if let Workers::Project(name) = &self.workers { Some(name) } else { None }
    }

    /// Returns the location of the project's master, if jobs are submitted to a project.
    pub(crate) fn master(&self) -> Option<MasterLocation> {
        let name = self.project()?.to_owned();
        let (address, project) =
            if name.contains(':') { (Some(name), None) } else { (None, Some(name)) };
        // Prefer the catalog, because only the catalog knows whether a standby has taken over. Use
        // a local master directly only if the user named no catalog, and the default catalog does
        // not list the project.
        let has_local_master = self.catalog.is_none()
            && project.as_ref().is_some_and(|name| {
                projects_here().is_ok_and(|local_projects| local_projects.contains(name))
            });
        let mut master = MasterLocation {
            project,
            address,
            catalog: Some(catalog_addresses(self.catalog.clone()))
                .filter(|replicas| !replicas.is_empty()),
            keys: None,
            includes_runs: false,
        };
        if has_local_master && !master.is_in_catalog() {
            master.catalog = None;
        }
        Some(master)
    }

    /// Opens the queue for remote jobs. Returns `None` if all jobs run locally.
    pub(crate) fn open_master_queue(
        &self,
        events: &Sender<WorkflowJobEvent>,
        reporter: &dyn Reporter,
    ) -> Result<Option<MasterQueue>, CommandError> {
        if let Some(master) = self.master() {
            let address = runtime()?.block_on(async {
                // Test the connection first to fail early, because the queue would wait much longer
                // for an unreachable master.
                let client = crate::engine::takeover::connect(&master).await?;
                let address = client.address();
                client.close().await;
                Ok::<_, CommandError>(address)
            })?;
            let name = master.project.unwrap_or_else(|| address.to_string());
            let workflow_master = WorkflowMaster::Remote {
                name,
                catalog: master.catalog.unwrap_or_default().join(","),
            };
            return MasterQueue::open(
                &workflow_master,
                dirs::keys()?,
                self.job_settings(),
                events.clone(),
            )
            .map(Some);
        }
        if self.is_local() {
            return Ok(None);
        }
        let mut queue = self.start_master(events, reporter)?;
        match &self.workers {
            Workers::Local => {
                queue.add_local_worker(u32::try_from(self.max_local).unwrap_or(1))?;
            }
            Workers::Batch { system, options } => {
                let workers = self.max_remote.unwrap_or(BATCH_WORKERS);
                queue.add_batch_workers(system, workers, options.as_deref());
            }
            Workers::None | Workers::Project(_) | Workers::External => {}
        }
        Ok(Some(queue))
    }

    fn job_settings(&self) -> Template {
        Template {
            policy: self.policy.clone(),
            excluded: self.excluded.clone(),
            ..Template::default()
        }
    }

    /// Starts a master in this process.
    fn start_master(
        &self,
        events: &Sender<WorkflowJobEvent>,
        reporter: &dyn Reporter,
    ) -> Result<MasterQueue, CommandError> {
        let port = match &self.listen.port_file {
            Some(_) => 0,
            None => self.listen.port,
        };
        let keys = match &self.listen.password {
            None => joined::keys_for_own_master(dirs::keys()?),
            Some(file) => {
                let password = fs::read(file).map_err(|source| FileError::new(file, source))?;
                muster_embedded::work_queue::keys_of_password(&password)?
            }
        };
        let workflow_master = WorkflowMaster::Embedded {
            listen: SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port),
            project: self.listen.name.clone().unwrap_or_else(|| "workflow".to_owned()),
            catalog: self
                .catalog
                .clone()
                .map(|list| catalog_addresses(Some(list)))
                .unwrap_or_default(),
        };
        let queue = MasterQueue::open(&workflow_master, keys, self.job_settings(), events.clone())?;
        let port = queue.address().port();
        if let Some(file) = &self.listen.port_file {
            write_bytes(file, Durability::Unsynced, format!("{port}\n"))
                .map_err(|source| FileError::new(file, source))?;
        }
        reporter.message(&format!("workers connect to port {port}: work_queue_worker HOST {port}"));
        Ok(queue)
    }
}

/// Default maximum number of workers started through a batch system.
const BATCH_WORKERS: usize = 10;
