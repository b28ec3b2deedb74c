//! `work_queue_factory` with a batch system: a pool that lives as long as the command.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use muster_engine::OPTIONS_RESOURCE;
use muster_frontend::FileError;
use muster_frontend::local::scratch::{Cleanup, Scratch};
use muster_frontend::records::dirs;
use muster_node::catalog::addresses::{advertised_addresses, any_address};
use muster_node::pools::{PoolDir, PoolParent, keep_pools};
use muster_node::runtime::SystemError;
use muster_pool::{BatchSystem, Definition, Desired};
use muster_proto::Role;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::text::escape::escape_control;
use muster_proto::text::shell::quote;

use muster_transport::clock::wall_ms;

use super::WorkQueueFactoryArgs;
use super::factory::{FactorySizes, input_ended};
use crate::pool_link::{ClientLink, connect};
use crate::runtime::{Interrupt, runtime};

/// Keeps workers in jobs of a batch system until the command is told to end, and then cancels the jobs.
pub fn keep_pool(
    args: &WorkQueueFactoryArgs,
    sizes: &FactorySizes,
    system: BatchSystem,
) -> Result<ExitCode, CommandError> {
    // Nodes see the home directory more often than one for temporary files.
    let base = match &args.scratch_dir {
        Some(dir) => dir.clone(),
        None => dirs::state()?.join("factories"),
    };
    let scratch =
        Scratch::create(&base, Cleanup::Remove).map_err(|source| FileError::new(&base, source))?;
    let keys = args.manager.keys()?;
    let keys = keys.map_or_else(dirs::keys, |keys| Ok(PathBuf::from(keys)))?;
    let listen = runtime()?.block_on(async {
        let address = args.manager.location(None)?.address().await?;
        Ok::<_, CommandError>(address_for_nodes(address, &keys).await)
    })?;
    let parent = PoolParent {
        pools: scratch.path().join("pools"),
        site: "home".to_owned(),
        role: Role::Master,
        keys,
        listen,
        port_file: scratch.path().join("port"),
    };
    let mut definition = definition(
        args,
        sizes,
        system,
        &format!(
            "{:06x}",
            (wall_ms() ^ u64::from(std::process::id()) << 8) & 0xff_ffff
        ),
    );
    if let Err(refusal) = definition.check_options() {
        return Err(SystemError(std::io::Error::other(refusal)).into());
    }
    let dir = PoolDir::new(&parent.pools, &definition.name);
    dir.define(&definition)?;
    let is_over = Arc::new(AtomicBool::new(false));
    let keeper = {
        let is_over = Arc::clone(&is_over);
        thread::spawn(move || {
            keep_pools(&parent, ClientLink::default(), || {
                is_over.load(Ordering::Relaxed)
            })
        })
    };
    let ended = runtime()?.block_on(async {
        let mut interrupt = Interrupt::listen()?;
        tokio::select! {
            () = interrupt.received() => Ok(()),
            ended = input_ended(), if args.end_with_input => ended,
            ended = follow(args, sizes, &dir, &definition) => ended,
        }
    });
    definition.desired = Desired::Removed;
    dir.define(&definition)?;
    while dir.exists() {
        thread::park_timeout(INTERVAL);
    }
    is_over.store(true, Ordering::Relaxed);
    // It has nothing left to do.
    keeper.join().ok();
    ended.map(|()| ExitCode::Success)
}

fn definition(
    args: &WorkQueueFactoryArgs,
    sizes: &FactorySizes,
    system: BatchSystem,
    id: &str,
) -> Definition {
    let count = |workers: u64| u32::try_from(workers).unwrap_or(u32::MAX);
    let options = args.batch_options.as_deref().unwrap_or_default();
    let mut options = shlex::split(options)
        .unwrap_or_else(|| options.split_whitespace().map(str::to_owned).collect());
    if system == BatchSystem::HtCondor && !args.condor_requirements.is_empty() {
        options.extend([
            "-append".to_owned(),
            format!(
                "requirements = ({})",
                args.condor_requirements.join(") && (")
            ),
        ]);
    }
    let exports = Vec::from_iter(
        args.env
            .iter()
            .map(|(name, value)| format!("export {name}={}", quote(value))),
    );
    let usual_idle_s = if args.fit_tasks {
        FITTED_IDLE_S
    } else {
        IDLE_S
    };
    Definition {
        min_workers: count(sizes.min_workers.min(sizes.max_workers)),
        max_workers: count(sizes.max_workers),
        backlog: count(sizes.workers_per_cycle),
        idle_ms: sizes
            .timeout
            .unwrap_or(usual_idle_s)
            .max(1)
            .saturating_mul(1_000),
        asks_for_time: args.fit_tasks,
        cores_milli: (!args.fit_tasks).then(|| count(sizes.cores.max(1)).saturating_mul(1_000)),
        memory_bytes: sizes.memory.map(|memory| memory << 20),
        disk_bytes: sizes.disk.map(|disk| disk << 20),
        gpus: sizes.gpus.map(count),
        features: args.feature.clone(),
        counted: args.resource.iter().cloned().collect(),
        prolog: (!exports.is_empty()).then(|| exports.join("\n")),
        wrap: args.wrapper.clone(),
        options,
        ..Definition::new("factory", id, system)
    }
}

/// Returns the address at which a manager on this host is reached from others, if it listens there.
async fn address_for_nodes(address: SocketAddr, keys: &Path) -> SocketAddr {
    let everywhere = any_address(address.port());
    let known = advertised_addresses(everywhere, &[]).into_iter().next();
    let Some(outside) = known.and_then(|known| known.parse().ok()) else {
        return address;
    };
    if address.ip().is_loopback() && connect(outside, Role::Master, keys).await.is_ok() {
        outside
    } else {
        address
    }
}

/// Follows changes of the configuration file. Returns when the pool has had no job for as long as the options say.
async fn follow(
    args: &WorkQueueFactoryArgs,
    sizes: &FactorySizes,
    dir: &PoolDir,
    definition: &Definition,
) -> Result<(), CommandError> {
    let mut sizes = sizes.clone();
    let mut known = definition.clone();
    let (mut idle, mut misfit) = (Duration::ZERO, String::new());
    while sizes
        .factory_timeout
        .is_none_or(|timeout| idle.as_secs_f64() < timeout)
    {
        tokio::time::sleep(INTERVAL).await;
        sizes.follow(args.config_file.as_deref());
        let wanted = self::definition(args, &sizes, known.system.clone(), &known.id);
        if wanted != known {
            dir.define(&wanted)?;
            known = wanted;
        }
        let pool = dir.state().unwrap_or_default();
        let has_jobs = !pool.jobs.is_empty();
        if let Some(reason) = pool
            .final_refusal()
            .filter(|_| args.end_with_input && !has_jobs)
        {
            // No user can resume this pool, and its workflow would wait for ever.
            return Err(SystemError(std::io::Error::other(reason)).into());
        }
        // The tasks of a workflow's other factories need what only those have.
        let is_for_other = args.fit_tasks && pool.misfit.contains(OPTIONS_RESOURCE);
        if pool.misfit != misfit && !pool.misfit.is_empty() && !is_for_other {
            eprintln!(
                "muster: no job is submitted for some tasks: {}",
                escape_control(&pool.misfit)
            );
        }
        misfit = pool.misfit;
        idle = if has_jobs {
            Duration::ZERO
        } else {
            idle + INTERVAL
        };
    }
    Ok(())
}

const INTERVAL: Duration = Duration::from_millis(500);
/// As Work Queue's workers.
const IDLE_S: u64 = 900;
/// A worker that was sized for one task must not keep the next kind from its job for long.
const FITTED_IDLE_S: u64 = 20;
