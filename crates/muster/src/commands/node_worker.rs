//! `muster __node-worker`: runs a worker for `muster run --all-nodes` on one node of a batch job.
//! It reads its instructions (the plan) from a directory that all nodes share.

use std::env;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use clap::Args;
use muster_host::machine::{Grant, host_name};
use muster_node::daemon::DaemonError;
use muster_proto::Resources;
use muster_proto::diagnostic::{CommandError, ExitCode};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use crate::allocation::node_plan::{NodePlan, PlanDir};
use crate::host_capacity::HostCapacity;
use crate::runtime::{Interrupt, runtime};

/// Run the worker of `muster run --all-nodes` on this node
#[derive(Args, Debug)]
pub struct NodeWorkerArgs {
    /// Directory of the command's plan
    dir: PathBuf,
    /// Number of this node in the job [default: the batch system's]
    #[arg(long)]
    node: Option<u32>,
    /// Slots of Grid Engine on this node
    #[arg(long)]
    slots: Option<u32>,
}

/// Runs a worker until it exits, a signal arrives, or `muster run` stops the plan.
pub fn node_worker(args: &NodeWorkerArgs) -> Result<ExitCode, CommandError> {
    let dir = PlanDir(args.dir.clone());
    if dir.0.exists() && dir.is_stopped() {
        return Ok(ExitCode::Success);
    }
    let plan = dir.read()?;
    let parse_variable = |name: &str| env::var(name).ok()?.parse().ok();
    let node = args.node.or_else(|| NODE_INDEX_VARIABLES.into_iter().find_map(parse_variable));
    let name = format!("{}-{}", host_name(), node.unwrap_or_else(std::process::id));
    // Only the first process on a node starts a worker, because PBS's launcher `pbsdsh` starts
    // several processes per node if the job requests `mpiprocs`.
    if !dir.claim(&name, || {
        HostCapacity::of(&Grant::of_only_worker(Resources::default())).with_cores_max(args.slots)
    })? {
        return Ok(ExitCode::Success);
    }
    runtime()?.block_on(async {
        let mut interrupt = Interrupt::listen()?;
        let mut worker = start_worker(args, plan, &name).map_err(DaemonError::System)?;
        loop {
            let should_stop = tokio::select! {
                () = sleep(POLL_INTERVAL) => dir.is_stopped(),
                () = interrupt.received() => true,
            };
            if should_stop {
                // Ignore an error, which means that the worker has already exited.
                kill_process(Pid::from_child(&worker), Signal::TERM).ok();
                worker.wait().map_err(DaemonError::System)?;
                return Ok(ExitCode::Success);
            }
            match worker.try_wait().map_err(DaemonError::System)? {
                Some(status) if status.success() => return Ok(ExitCode::Success),
                Some(status) => {
                    eprintln!("muster: the worker {name} has ended: {status}");
                    return Ok(ExitCode::Failed);
                }
                None => {}
            }
        }
    })
}

fn start_worker(args: &NodeWorkerArgs, plan: NodePlan, name: &str) -> std::io::Result<Child> {
    let mut worker = Command::new(env::current_exe()?);
    worker.args(["worker", &plan.parent, "--site", &plan.site, "--name", name]);
    worker.args(["--share", "none", "--parent-timeout", PARENT_TIMEOUT]);
    // `--requested=0,0,0` marks the worker as part of a batch job, without stating the job's size.
    worker.arg("--requested=0,0,0").args(plan.is_pinned.then_some("--pin"));
    worker.arg("--keys").arg(PlanDir(args.dir.clone()).keys());
    worker.envs(plan.environment).env_remove("MUSTER_CATALOG");
    if let Some(slots) = args.slots {
        // Override `NSLOTS`, because the inherited value is the total over all the job's hosts.
        worker.env("NSLOTS", slots.to_string());
    }
    worker.stdin(Stdio::null()).spawn()
}

/// Environment variables that hold this node's index within the batch job.
const NODE_INDEX_VARIABLES: [&str; 3] = ["SLURM_NODEID", "SLURM_PROCID", "PBS_NODENUM"];
/// Polling interval for the plan, which is on a file server.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the worker outlives a `muster run` that was killed.
const PARENT_TIMEOUT: &str = "30s";
