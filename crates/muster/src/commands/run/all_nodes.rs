//! `muster run --all-nodes`: starts a worker on each node of the current batch job.
//!
//! The command starts its own master and foreman on this host. The batch system's launcher (for
//! example `srun`) starts `muster __node-worker` on each node, so that workers and tasks are
//! accounted to the job.

use std::cell::RefCell;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::Duration;
use std::{env, io};

use muster_embedded::embedded::{EmbeddedFederation, FederationPlan, site_name};
use muster_host::clock::Clock;
use muster_host::output::print_warnings;
use muster_node::daemon::DaemonError;
use muster_node::host::Pinning;
use muster_plan::ensemble::Ensemble;
use muster_proto::Span;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_session::scratch::{Cleanup, Scratch};
use muster_session::{Client, FileError};
use muster_study::dirs;
use muster_transport::catalog::addresses::{addresses_for_nodes, wildcard_address};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{sleep, timeout};

use crate::allocation::Allocation;
use crate::allocation::node_plan::{NodePlan, PlanDir};

/// The workers on the nodes of a batch job. They are stopped on drop.
pub struct NodeWorkers {
    nodes: usize,
    launchers: RefCell<Vec<Child>>,
    /// The shared directory from which the nodes read their instructions.
    dir: PlanDir,
    /// The combined output of the launchers and workers.
    log: PathBuf,
    /// Removes `dir` on drop.
    _scratch: Scratch,
}

impl NodeWorkers {
    /// Starts a master and a foreman with their state in `dir`, and then launches the workers.
    pub async fn start(
        allocation: &Allocation,
        dir: PathBuf,
        pinning: Pinning,
    ) -> Result<(EmbeddedFederation, NodeWorkers), CommandError> {
        let log = dir.join("nodes.log");
        let ip = wildcard_address(0).ip();
        let plan = FederationPlan {
            sites: 1,
            workers: 0,
            cores_per_worker: 1,
            memory_per_worker: None,
            is_pinned: false,
            has_event_log: true,
            dir,
        };
        let keys = plan.keys();
        let federation = EmbeddedFederation::start_with_foremen_at(plan, ip).await?;
        let addresses = federation.foreman_ports().iter();
        let addresses = addresses.flat_map(|port| addresses_for_nodes(SocketAddr::new(ip, *port)));
        let plan = NodePlan {
            is_pinned: pinning == Pinning::Always,
            ..NodePlan::new(Vec::from_iter(addresses).join(","), site_name(0))
        };
        // All nodes must be able to read the plan, so put it in the user's state directory.
        // `MUSTER_SCRATCH` would not do, because it may be a node-local disk.
        let base = dirs::state()?.join("nodes");
        let scratch = std::path::absolute(&base)
            .and_then(|absolute| Scratch::create(&absolute, Cleanup::Remove));
        let scratch = scratch.map_err(|source| FileError::new(&base, source))?;
        let mut workers = NodeWorkers {
            nodes: allocation.nodes(),
            launchers: RefCell::default(),
            dir: PlanDir(scratch.path().to_owned()),
            log,
            _scratch: scratch,
        };
        workers.dir.write(&plan, &keys)?;
        workers.launch(allocation)?;
        Ok((federation, workers))
    }

    fn launch(&mut self, allocation: &Allocation) -> Result<(), CommandError> {
        let program = env::current_exe().map_err(DaemonError::System)?;
        let args = ["__node-worker", &self.dir.0.to_string_lossy()];
        for mut launcher in allocation.launchers(&program.to_string_lossy(), &args) {
            let log = File::options().create(true).append(true).open(&self.log);
            let started = log.and_then(|log| {
                launcher.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
                // Use a separate process group, so that Ctrl-C reaches only this command, which
                // then stops the workers.
                launcher.process_group(0).spawn()
            });
            self.launchers.get_mut().push(started.map_err(|source| NodesError::Launcher {
                program: launcher.get_program().to_string_lossy().into_owned(),
                source,
            })?);
        }
        Ok(())
    }

    /// Waits until all workers are connected, and returns their number. Continues with a warning if
    /// some are late. Fails if no worker connects, or if no node is large enough for the tasks.
    pub async fn wait_for_start(
        &self,
        client: &Client,
        ensemble: &Ensemble,
    ) -> Result<u64, CommandError> {
        let clock = Clock::start();
        let started = clock.now();
        loop {
            // `below` is the number of workers connected to a site's foreman.
            let connected: u64 = client.status().await?.sites.iter().map(|site| site.below).sum();
            let waited = clock.now().since(started);
            if connected >= self.nodes as u64 {
                self.check_capacity(ensemble)?;
                return Ok(connected);
            } else if connected > 0 && waited > LATE_TIMEOUT {
                let nodes = self.nodes;
                let log = self.describe_log();
                print_warnings([format!(
                    "only {connected} of {nodes} nodes have a worker so far. {}",
                    log.replace('\n', " ")
                )]);
                return Ok(connected);
            } else if !self.is_running() || waited > START_TIMEOUT {
                return Err(NodesError::NoWorker {
                    dir: self.dir.0.parent().unwrap_or(&self.dir.0).to_owned(),
                    log: self.describe_log(),
                }
                .into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails if the tasks are too large for every node of the job.
    fn check_capacity(&self, ensemble: &Ensemble) -> Result<(), CommandError> {
        let capacities = self.dir.capacities();
        let errors = capacities.iter().filter_map(|capacity| {
            capacity
                .largest_request(ensemble)
                .and_then(|_| capacity.plan(ensemble.resources(), 1, None))
                .err()
        });
        let mut errors = Vec::from_iter(errors);
        let fits_no_node = errors.len() >= self.nodes;
        errors.pop().filter(|_| fits_no_node).map_or(Ok(()), |error| Err(error.into()))
    }

    /// Waits until all workers have exited, and returns the error to report. Cancel safe.
    pub async fn wait_until_all_lost(&self) -> CommandError {
        self.wait_for_end().await;
        // Wait for outcomes that may still be in transit.
        sleep(OUTCOME_GRACE_PERIOD).await;
        NodesError::AllLeft(self.describe_log()).into()
    }

    /// Lets the workers remove their files and exit.
    pub async fn stop(self) {
        self.dir.stop();
        // `Drop` terminates any remaining launchers.
        timeout(STOP_TIMEOUT, self.wait_for_end()).await.ok();
    }

    async fn wait_for_end(&self) {
        while self.is_running() {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn is_running(&self) -> bool {
        let mut launchers = self.launchers.borrow_mut();
        launchers.retain_mut(|launcher| matches!(launcher.try_wait(), Ok(None)));
        !launchers.is_empty()
    }

    fn describe_log(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines = Vec::from_iter(log.lines().filter(|line| !line.contains(" INFO ")));
        match &lines[lines.len().saturating_sub(LOG_LINES)..] {
            [] => "The nodes report no error.".to_owned(),
            tail => format!("The nodes report:\n{}", tail.join("\n")),
        }
    }
}

impl Drop for NodeWorkers {
    fn drop(&mut self) {
        self.dir.stop();
        for launcher in self.launchers.get_mut() {
            // Ignore an error, which means that the launcher has already exited.
            kill_process(Pid::from_child(launcher), Signal::TERM).ok();
        }
    }
}

/// The nodes of a job cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum NodesError {
    #[error(
        "--all-nodes needs a batch job of Slurm, PBS or Grid Engine: put this command into a job \
         script, or let `muster up` submit jobs"
    )]
    NoJob,
    #[error("cannot start workers on the job's nodes: {program}: {source}")]
    Launcher { program: String, source: io::Error },
    #[error(
        "no worker has started on the job's nodes. They must be able to read the muster executable and {}, and reach this node. {log}",
        dir.display()
    )]
    NoWorker { dir: PathBuf, log: String },
    #[error(
        "the workers on all nodes have exited, which they do shortly before the job's time limit; \
         --resume continues in another job. {0}"
    )]
    AllLeft(String),
}

impl Diagnostic for NodesError {
    fn code(&self) -> &'static str {
        "MU0203"
    }

    fn exit_code(&self) -> ExitCode {
        if matches!(self, NodesError::NoJob) { ExitCode::Usage } else { ExitCode::Failed }
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for late nodes before starting tasks without them.
const LATE_TIMEOUT: Span = Span::secs(15);
/// How long to wait for the first worker. Node prolog scripts can take minutes.
const START_TIMEOUT: Span = Span::secs(300);
/// How long to wait for workers to stop. A worker normally needs at most ten seconds.
const STOP_TIMEOUT: Duration = Duration::from_secs(12);
const OUTCOME_GRACE_PERIOD: Duration = Duration::from_secs(5);
const LOG_LINES: usize = 5;
