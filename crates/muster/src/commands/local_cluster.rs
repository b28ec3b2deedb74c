//! `muster __local-cluster`: runs the foremen and workers of a federation whose master runs in another process.
//!
//! The Python module runs a master in its own process, and starts this command as a child process.
//! This command restarts any foreman or worker that exits, and exits when the Python process does.
//!
//! Closing this command's standard input stops the foremen and workers gracefully. Writing the line
//! `kill` to standard input kills them instead.

use std::io::{BufRead as _, Read as _};
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use muster_embedded::embedded::{ChildProcesses, FederationPlan};
use muster_host::runtime::limits::spawn_thread;
use muster_proto::diagnostic::CommandError;
use tokio::sync::oneshot;

use crate::args::exit_with_parent;
use crate::runtime::{Interrupt, runtime};

/// Run the foremen and workers of a local federation
#[derive(Args, Debug)]
pub struct LocalClusterArgs {
    /// Address of the master
    #[arg(long)]
    parent: SocketAddr,
    /// Directory for state and logs
    #[arg(long)]
    dir: PathBuf,
    /// Directory of the federation's keys
    #[arg(long)]
    keys: PathBuf,
    /// Number of sites, each with a foreman
    #[arg(long)]
    sites: u32,
    /// Total number of workers
    #[arg(long)]
    workers: u32,
    /// CPU cores per worker
    #[arg(long)]
    cores: u32,
    /// Memory of each worker in bytes
    #[arg(long)]
    memory_bytes: Option<u64>,
    /// Process id of the parent process
    #[arg(long)]
    with_parent: u32,
}

/// Runs foremen and workers until told to stop.
pub fn local_cluster(args: &LocalClusterArgs) -> Result<(), CommandError> {
    exit_with_parent(Some(args.with_parent))?;
    runtime()?.block_on(async {
        let mut interrupt = Interrupt::listen()?;
        let plan = FederationPlan {
            sites: args.sites,
            workers: args.workers,
            cores_per_worker: args.cores,
            memory_per_worker: args.memory_bytes,
            is_pinned: false,
            has_event_log: false,
            dir: args.dir.clone(),
        };
        let children =
            ChildProcesses::start_for_master(args.parent, &args.keys, &plan, true).await?;
        println!("ready");
        let kill = tokio::select! {
            kill = read_kill_request() => kill,
            () = interrupt.received() => false,
        };
        if kill {
            children.kill().await;
            return Ok(());
        }
        tokio::select! {
            () = children.stop() => {}
            // Stop waiting on a signal. The children are killed when this process exits.
            () = interrupt.received() => {}
        }
        Ok(())
    })
}

/// Waits for a line or EOF on standard input. Returns whether the line is `kill`.
async fn read_kill_request() -> bool {
    let (sender, receiver) = oneshot::channel();
    spawn_thread(move || {
        let mut text = String::new();
        // A read error is treated as EOF.
        let _read = std::io::stdin().lock().take(16).read_line(&mut text);
        // Ignore a send error, which means that a signal arrived first.
        sender.send(text.trim() == "kill").ok();
    });
    receiver.await.unwrap_or(false)
}
