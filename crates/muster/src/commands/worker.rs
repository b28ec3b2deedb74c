//! `muster worker`: runs tasks on this host.

mod timed_exit;

use std::collections::BTreeSet;
use std::env;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::Args;
use muster_client::FileError;
use muster_client::address::given_address;
use muster_client::dirs;
use muster_client::scratch::{Cleanup, Scratch};
use muster_node::catalog::NamePattern;
use muster_node::daemon::{self, DaemonError, Discovery, FileSource, ParentSource, WorkerOptions};
use muster_node::host::{self, gpu_features, host_features};
use muster_node::task_runner::{EnvSource, Gpus};
use muster_proto::diagnostic::{CommandError, Diagnostic};
use muster_proto::served_people::ServedPeople;
use muster_proto::{Resources, Span};
use muster_store::DirLock;
use muster_transport::clock::Clock;
use muster_transport::identity::{Credentials, IdentityError};

use crate::args::values::{parse_cores, parse_memory, parse_name, parse_size, parse_span};
use crate::args::{CatalogAddressArgs, DaemonArgs, LinkArgs, NoParent, PersonArgs};
use crate::defaults::{CACHE_BYTES, KEPT_SANDBOXES};

/// Run a worker, which runs tasks on this host
#[derive(Args, Debug)]
pub struct WorkerArgs {
    /// The foreman or master to take work from [default: a foreman of its site, or else the master of a project that
    /// the catalog knows]
    #[arg(value_name = "ADDR:PORT")]
    parent: Option<String>,
    /// A file with the worker's certificate and key, which a pool has issued, instead of the federation's keys
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    #[command(flatten)]
    catalog: CatalogAddressArgs,
    /// Without a foreman at its site, work for a project whose whole name matches this regular expression [default:
    /// any]
    #[arg(
        long,
        value_name = "REGEX",
        requires = "catalog",
        conflicts_with = "parent"
    )]
    project: Option<NamePattern>,
    /// Name of the worker's site
    #[arg(long, value_name = "NAME", default_value = "home", value_parser = parse_name)]
    site: String,
    /// Name of the worker [default: the one it had before, or one made of the host's]
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
    /// Cores to use [default: those of the batch job, or all]
    #[arg(long, value_parser = parse_cores)]
    cores: Option<u32>,
    /// Memory to use [default: that of the batch job, or all]
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    memory: Option<u64>,
    /// Disk to use [default: 100 GB]
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    disk: Option<u64>,
    /// GPUs to use [default: those of the batch job, or all]
    #[arg(long, value_name = "N")]
    gpus: Option<u32>,
    /// Take tasks that need this feature, such as a licence or an installed program; may be repeated. The level of the
    /// processor, as in x86-64-v3, the C library, as in glibc-2.36, and the generation of a GPU, as in sm_80 or gfx90a, are
    /// known without it
    #[arg(long = "feature", value_name = "NAME", value_parser = parse_name)]
    features: Vec<String>,
    /// Give each task processors of its own, as many as it has cores. Without this it may use more while others do not need theirs
    #[arg(long)]
    pin: bool,
    /// Size limit of the file cache
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    cache: Option<u64>,
    /// Where to fetch large files from: other workers of its `site`, which it serves as well, and else its parent; or
    /// always its `parent`
    #[arg(
        long,
        alias = "files-from",
        value_name = "site|parent",
        default_value = "site",
        value_parser = parse_file_source
    )]
    file_source: FileSource,
    /// Pass only PATH, HOME, USER, LOGNAME, LANG, LC_ALL, TZ and SHELL on to tasks, and not the worker's whole environment
    #[arg(long)]
    clean_env: bool,
    /// Pass all environment variables on to tasks, Muster's own too
    #[arg(long, hide = true, conflicts_with = "clean_env")]
    inherit_environment: bool,
    /// Exit after so long without a task, such as 10m [default: never]
    #[arg(long, value_name = "TIME", value_parser = parse_span)]
    idle_timeout: Option<Span>,
    /// Exit within this time, such as 4h, and take no task that would last longer [default: the rest of a Slurm job's time]
    #[arg(long, value_name = "TIME", value_parser = parse_span)]
    time_limit: Option<Span>,
    /// Run tasks in a user namespace: large inputs take no copy, and from Linux 6.12 on a task can
    /// signal only its own processes; setuid programs do not work there
    #[arg(long)]
    user_namespace: bool,
    /// Keep the state in a new directory below this one, until the worker exits
    #[arg(long, value_name = "DIR", hide = true, conflicts_with = "state_dir")]
    state_below: Option<PathBuf>,
    #[command(flatten)]
    person: PersonArgs,
    #[command(flatten)]
    links: LinkArgs,
    #[command(flatten)]
    pub daemon: DaemonArgs,
}

/// Runs a worker until it is told to exit.
pub fn worker(args: &WorkerArgs) -> Result<(), CommandError> {
    let clock = Clock::start();
    let below = args.state_below.clone().or_else(|| {
        let has_own = args.daemon.state_dir.is_some() || args.daemon.is_embedded();
        host::job_scratch().filter(|_| !has_own)
    });
    let below = below.map(|base| {
        Scratch::create(&base, Cleanup::Remove).map_err(|source| FileError::new(&base, source))
    });
    // It is removed when the worker exits.
    let scratch = below.transpose()?;
    let dir = scratch
        .as_ref()
        .map(|scratch| scratch.path().join("worker"));
    let (state_dir, lock) = match dir.as_ref().or(args.daemon.state_dir.as_ref()) {
        Some(dir) => (dir.clone(), daemon::lock_state_dir(dir)?),
        None => lock_free_state_dir()?,
    };
    if let Some(timeout) = args.idle_timeout {
        timed_exit::exit_when_idle(Duration::from_micros(timeout.0));
    }
    let ends = args.time_left().map(|left| clock.now() + left);
    if let Some(ends) = ends {
        timed_exit::exit_at(clock, ends);
    }
    let gpus = Gpus::detect(args.gpus);
    let executable = env::current_exe().map_err(DaemonError::System)?;
    let mut fork_server = Command::new(executable);
    fork_server.arg(FORK_SERVER);
    let shape = Resources {
        cores_milli: args
            .cores
            .unwrap_or_else(|| host::cores().saturating_mul(1_000)),
        gpus: gpus.count(),
        memory_bytes: args.memory.unwrap_or_else(host::memory_bytes),
        disk_bytes: args.disk.unwrap_or(DISK_BYTES),
    };
    let options = match &args.identity {
        // It needs no keys, and its job may have no home directory.
        Some(_) => args
            .daemon
            .options_with_keys(PathBuf::new(), state_dir, None)?,
        None => args.daemon.options(state_dir, None)?,
    };
    daemon::run_worker(WorkerOptions {
        common: args.links.apply(options),
        lock,
        site: args.site.clone(),
        name: args.name.clone(),
        identity: args.identity()?,
        parent: args.parent()?,
        shape,
        cache_bytes_max: args.cache.unwrap_or(CACHE_BYTES),
        source: args.file_source,
        features: args.all_features(gpus.count()),
        gpus,
        is_pinned: args.pin,
        clock,
        ends,
        people: ServedPeople {
            served: args.served()?,
            banned: Vec::new(),
        },
        user_namespace: args.user_namespace,
        env_source: match (args.inherit_environment, args.clean_env) {
            (true, _) => EnvSource::Command,
            (false, true) => EnvSource::Clean,
            (false, false) => EnvSource::Worker,
        },
        kept_dir: dirs::state().ok().map(|state| state.join(KEPT_SANDBOXES)),
        fork_server_command: fork_server,
    })?;
    Ok(())
}

impl WorkerArgs {
    /// Returns the time until the worker begins to leave, if it has a limit.
    fn time_left(&self) -> Option<Span> {
        // An embedded federation ends with its command.
        let of_job = || host::job_time_left().filter(|_| !self.daemon.is_embedded());
        let left = self.time_limit.or_else(of_job)?;
        Some(Span(left.0 - LEAVING.0.min(left.0 / 10)))
    }

    /// Returns the features that were given, and those of the host.
    fn all_features(&self, gpus: u32) -> BTreeSet<String> {
        let gpus = (gpus > 0).then(gpu_features).into_iter().flatten();
        { self.features.iter().cloned() }
            .chain(host_features())
            .chain(gpus)
            .collect()
    }

    /// Returns the person whose tasks it runs, if not all are.
    fn served(&self) -> Result<Vec<String>, CommandError> {
        let keys = self.daemon.keys_dir().unwrap_or_default();
        Ok(self.person.person(&keys)?.into_iter().collect())
    }

    /// Reads the identity that was issued for this worker, if there is one.
    fn identity(&self) -> Result<Option<Credentials>, CommandError> {
        let Some(path) = &self.identity else {
            return Ok(None);
        };
        let text = fs::read_to_string(path).map_err(|source| FileError::new(path, source))?;
        let credentials = Credentials::from_pem(&text).map_err(|error| IdentityError::Damaged {
            path: path.clone(),
            error,
        })?;
        Ok(Some(credentials))
    }

    /// Returns the parent's address, or how to find a parent in the catalog.
    fn parent(&self) -> Result<ParentSource, CommandError> {
        if let Some(parent) = &self.parent {
            return Ok(ParentSource::Address(given_address(parent)?));
        }
        let catalog = self.catalog.replicas();
        if catalog.is_none()
            && let Some(parent) = self.daemon.addresses_of_join()?.first()
        {
            return Ok(ParentSource::Address(given_address(parent)?));
        }
        let option = "the ADDR:PORT of a foreman or master";
        let discovery = Discovery {
            catalog: catalog.ok_or(NoParent { option })?,
            advertise: Vec::new(),
        };
        let projects = self.project.clone().unwrap_or_else(NamePattern::match_all);
        Ok(ParentSource::Catalog(discovery, projects))
    }
}

fn parse_file_source(text: &str) -> Result<FileSource, String> {
    match text {
        "site" => Ok(FileSource::SitePeers),
        "parent" | "superior" => Ok(FileSource::Parent),
        _ => Err("it is `site` or `parent`".to_owned()),
    }
}

/// Locks the first state directory of this user and host that no running worker uses. Its cache is used again.
///
/// Hosts may share a home directory without sharing its locks, so the host's name is a part of the path.
fn lock_free_state_dir() -> Result<(PathBuf, DirLock), CommandError> {
    let workers = dirs::state()?.join("workers");
    let host = daemon::host_name();
    for n in 1..=WORKERS_PER_HOST_MAX {
        let dir = workers.join(format!("{host}-{n}"));
        take_over(&workers.join(n.to_string()), &dir);
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        made.map_err(|source| FileError::new(&dir, source))?;
        if let Ok(lock) = DirLock::acquire(&dir) {
            return Ok((dir, lock));
        }
    }
    Err(TooManyWorkers.into())
}

/// Renames the state directory of an earlier release, whose path was without a host, unless a worker uses it.
fn take_over(former: &Path, dir: &Path) {
    if former.exists()
        && !dir.exists()
        && let Ok(_lock) = DirLock::acquire(former)
    {
        // If that fails, the cache begins anew.
        fs::rename(former, dir).ok();
    }
}

/// Running workers hold every state directory.
#[derive(Debug, thiserror::Error)]
#[error("too many workers of yours run on this host; give this one a --state-dir")]
struct TooManyWorkers;

impl Diagnostic for TooManyWorkers {
    fn code(&self) -> &'static str {
        "MU0201"
    }
}

/// The hidden first argument of the process that forks the supervisors of a worker's slots.
pub const FORK_SERVER: &str = "__fork-server";

/// The time that a worker with a time limit keeps for leaving, or a tenth of a shorter limit. Told to exit, it needs up to ten
/// seconds.
const LEAVING: Span = Span::secs(20);
/// The default disk of a worker. It is not reserved.
const DISK_BYTES: u64 = 100 << 30;
/// Workers of one user on one host that may run without `--state-dir`.
const WORKERS_PER_HOST_MAX: u32 = 1_024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_of_an_earlier_release_is_taken_over_once_it_is_free() {
        let dir = tempfile::tempdir().expect("a directory");
        let (former, new) = (dir.path().join("1"), dir.path().join("node7-1"));
        fs::create_dir(&former).expect("a directory");
        fs::write(former.join("cached"), "a file").expect("a disk");
        let used = DirLock::acquire(&former).expect("nobody has it");
        take_over(&former, &new);
        assert!(!new.exists());
        drop(used);
        take_over(&former, &new);
        assert!(new.join("cached").exists() && !former.exists());
    }
}
