//! `muster worker`: runs tasks on this host for a parent.
//!
//! Inside a batch job, the worker's resources default to the job's *grant*: the cores, memory, GPUs
//! and time that the batch system has allocated.

mod named_master;
mod timed_exit;

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{env, fs};

use clap::Args;
use muster_deploy::defaults::KEPT_SANDBOXES;
use muster_deploy::task_protection::{ProtectionArgs, WorkerSetting};
use muster_host::clock::Clock;
use muster_host::machine::{Grant, host_name, short_host_name};
use muster_node::catalog::NamePattern;
use muster_node::daemon::{
    self, DaemonError, DaemonOptions, Discovery, FileSource, ParentSource, ParentState,
    WorkerOptions,
};
use muster_node::host::{self, Pinning, gpu_features, host_features};
use muster_node::task_runner::{EnvSource, Gpus, OwnedJob, TaskProtection};
use muster_plan::task_options::values::parse_resource;
use muster_proto::diagnostic::CommandError;
use muster_proto::fit::usable_time;
use muster_proto::limits::{RESULT_HOLD_MAX, WORKER_DISK_BYTES};
use muster_proto::nodes::{JobLayout, OWNED_JOB_IDLE_MAX};
use muster_proto::served_people::ServedPeople;
use muster_proto::{Resources, Span};
use muster_session::FileError;
use muster_session::connect::address::{BadAddress, given_address};
use muster_session::connect::joined;
use muster_study::dirs;
use muster_transport::certificates::redeem_worker_token;
use muster_transport::identity::{Credentials, IdentityError, Token};
use muster_transport::keys::block_on;

use crate::args::values::{parse_cores, parse_memory, parse_name, parse_size, parse_span};
use crate::args::{
    CatalogAddressArgs, DaemonArgs, LinkArgs, NoParent, OverlayName, PersonArgs, counted_resources,
};
use crate::worker_dir;

/// Run a worker, which runs tasks on this host
#[derive(Args, Debug)]
pub struct WorkerArgs {
    /// Foreman or master to take work from; separate alternative addresses with commas [default: a
    /// foreman of the worker's site, otherwise a master found through the catalog]
    #[arg(value_name = "ADDR:PORT")]
    parent: Option<String>,
    /// Use the certificate and key in this file, issued by a pool, instead of the federation's keys
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// File containing a pool's one-time token, which the worker uses to get its --identity file
    /// from the foreman
    #[arg(long, value_name = "FILE", requires_all = ["identity", "parent"], hide = true)]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    catalog: CatalogAddressArgs,
    /// If the site has no foreman, work for a project whose whole name matches this regular
    /// expression [default: any]
    #[arg(long, alias = "on", value_name = "REGEX", conflicts_with = "parent")]
    project: Option<NamePattern>,
    /// Work for the master with this name, looking up its address when connecting
    #[arg(long, value_name = "NAME", conflicts_with = "parent", hide = true)]
    manager_name: Option<String>,
    /// Exit when the process that has locked this file ends
    #[arg(long, value_name = "FILE", hide = true)]
    while_locked: Option<PathBuf>,
    /// Exit when the first connection to a parent ends
    #[arg(long, hide = true)]
    single_shot: bool,
    /// Name of the worker's site
    #[arg(long, value_name = "NAME", default_value = "home", value_parser = parse_name)]
    site: String,
    /// Name of the worker [default: its previous name, or a name derived from the host name]
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
    /// CPU cores to use [default: the batch job's cores, or all]
    #[arg(long, value_parser = parse_cores)]
    cores: Option<u32>,
    /// Memory to use [default: the batch job's memory, or all]
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    memory: Option<u64>,
    /// Disk space to use [default: 100 GiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    disk: Option<u64>,
    /// GPUs to use [default: the batch job's GPUs, or all]
    #[arg(long, value_name = "N")]
    gpus: Option<u32>,
    /// Resources that the batch job requested on this node, for the node's only worker; 0 means
    /// unknown
    #[arg(long, value_name = "CORES,MIB,GPUS", value_parser = parse_request, hide = true)]
    requested: Option<Resources>,
    /// Limit a task that states no memory or disk space to its cores' share of the worker's
    #[arg(long, hide = true)]
    limit_all_tasks: bool,
    /// The worker runs in a pod of its own
    #[arg(long, hide = true)]
    in_pod: bool,
    /// Name of the worker's host, if the host name is that of a container
    #[arg(long, value_name = "NAME", hide = true)]
    host: Option<String>,
    /// Own the whole batch job, and run only tasks that span its nodes
    #[arg(long, value_name = "NODESxCORESxGPUS", requires = "identity", hide = true)]
    job_layout: Option<JobLayout>,
    /// Amount of a counted resource that this worker has, such as licences or cards; may be repeated
    #[arg(long, value_name = "NAME=N", value_parser = parse_resource)]
    resource: Vec<(String, u32)>,
    /// Accept tasks that need this feature, for example a licence or an installed program; may be
    /// repeated. The CPU level (x86-64-v3), C library (glibc-2.36) and GPU generation (sm_80,
    /// gfx90a) are detected automatically
    #[arg(long = "feature", value_name = "NAME", value_parser = parse_name)]
    features: Vec<String>,
    /// Pin each task to as many dedicated CPUs as it requested. Without this option, a task may
    /// also use CPUs that other tasks leave idle
    #[arg(long)]
    pin: bool,
    /// Size limit of the file cache [default: 50 GiB, or 5 GiB in a home directory on a file
    /// server; less if free space is low]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    cache: Option<u64>,
    /// Where to download large files from: `site` shares files among the site's workers and falls
    /// back to the foreman or master; `parent` always uses the foreman or master
    #[arg(
        long,
        value_name = "site|parent",
        default_value = "site",
        value_parser = parse_file_source
    )]
    file_source: FileSource,
    /// Pass only PATH, HOME, USER, LOGNAME, LANG, LC_ALL, TZ and SHELL on to your own tasks too, and
    /// not the worker's whole environment. Tasks still get their submitter's variables
    #[arg(long)]
    clean_env: bool,
    /// Pass all environment variables to tasks, including Muster's own variables
    #[arg(long, hide = true, conflicts_with = "clean_env")]
    inherit_environment: bool,
    /// Exit after being idle for this long, for example 10m [default: never]
    #[arg(long, value_name = "TIME", value_parser = parse_span)]
    idle_timeout: Option<Span>,
    /// Ignore the idle timeout while the parent is connected, because the pool decides when to end
    /// the job
    #[arg(long, hide = true, requires = "idle_timeout")]
    stay_while_connected: bool,
    /// Extend the idle and parent timeouts by this time while results are undelivered
    #[arg(long, value_name = "TIME", value_parser = parse_span, hide = true)]
    result_timeout: Option<Span>,
    /// Exit after this long without a connection to the foreman or master, even if tasks are
    /// running [default: never]
    #[arg(long, value_name = "TIME", value_parser = parse_span)]
    parent_timeout: Option<Span>,
    /// Exit within this time, for example 4h, and accept no task that would run longer [default:
    /// the Slurm or PBS job's remaining time]
    #[arg(long, value_name = "TIME", value_parser = parse_span)]
    time_limit: Option<Span>,
    /// When to let tasks share one copy of large inputs. Unless the worker runs as root, sharing
    /// needs a user namespace, in which setuid programs fail
    #[arg(long, value_name = "WHEN", value_enum, default_value = "auto")]
    overlay: OverlayName,
    /// Run all tasks in a user namespace. On Linux 6.12 and later, a task can then signal only its
    /// own processes
    #[arg(long)]
    user_namespace: bool,
    /// Store the state in a new subdirectory of this directory until the worker exits
    #[arg(long, value_name = "DIR", hide = true, conflicts_with = "state_dir")]
    state_below: Option<PathBuf>,
    #[command(flatten)]
    person: PersonArgs,
    #[command(flatten)]
    protection: ProtectionArgs,
    #[command(flatten)]
    links: LinkArgs,
    #[command(flatten)]
    pub daemon: DaemonArgs,
}

/// Runs a worker until it is told to exit.
pub fn worker(args: &WorkerArgs) -> Result<(), CommandError> {
    let clock = Clock::start();
    // Keep `job_dir` alive until the worker exits, because dropping it removes the directory.
    let job_dir = args.job_dir()?;
    let dir = job_dir.as_ref().map(worker_dir::JobDir::state_dir);
    let (state_dir, lock) = match dir.as_ref().or(args.daemon.state_dir.as_ref()) {
        Some(dir) => (dir.clone(), daemon::lock_state_dir(dir)?),
        None => worker_dir::lock_unused_state_dir()?,
    };
    let cache_bytes_max =
        args.cache.unwrap_or_else(|| muster_deploy::defaults::cache_bytes(&state_dir));

    let grant = args.grant();
    let exit_time = args.exit_time(clock, &grant);
    let parent = args.parent()?;
    let identity = args.identity(&parent)?;
    let owned_job = args.owned_job(&state_dir)?;
    let parent_state = args.start_timers();
    let exits_at = exit_time.map(|exit_time| timed_exit::exit_at(clock, exit_time));

    let gpus = Gpus::detect(&grant, args.gpus);
    let executable = env::current_exe().map_err(DaemonError::System)?;
    let mut fork_server = Command::new(executable);
    fork_server.arg(FORK_SERVER);
    let mut shape = args.offered_resources(&grant, &gpus);
    let cores = shape.cores_milli.div_ceil(1_000);
    let pinning = if args.pin { Pinning::Always } else { Pinning::OnRequest };
    let mut topology = host::detect_topology(cores, &gpus, pinning);
    let mut counted = counted_resources(&args.resource)?;
    if let Some(job) = &owned_job {
        shape = job.layout.total(&shape);
        counted = job.layout.added_to(&counted, job.has_shared_sandbox);
        // The launcher binds the ranks.
        topology.cpus.clear();
    }
    let (options, protection) = args.daemon_options(state_dir, &parent)?;
    daemon::run_worker(WorkerOptions {
        protection,
        common: args.links.apply(options),
        lock,
        site: args.site.clone(),
        name: args.name.clone(),
        identity,
        parent_state,
        counted,
        owned_job,
        parent,
        shape,
        limits_all_tasks: args.limit_all_tasks,
        host: args.host.as_deref().map_or_else(host_name, short_host_name),
        cache_bytes_max,
        source: args.file_source,
        features: args.all_features(gpus.count()),
        topology,
        // Cores that the batch job was granted on this node, but that the worker does not offer.
        unoffered_cores: args.requested.map_or(0, |_| grant.cores_on_node().saturating_sub(cores)),
        gpus,
        clock,
        exits_at,
        people: ServedPeople { served: args.served_people()?, banned: Vec::new() },
        user_namespace: args.user_namespace,
        overlay: args.overlay.to_overlay(),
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
    fn grant(&self) -> Grant {
        match self.requested {
            Some(requested) => Grant::of_only_worker(requested),
            // Skip detection if the options give all resources. A local `muster run` starts one
            // worker per core, and each of these workers would otherwise query the batch system.
            None if self.daemon.is_embedded()
                && self.cores.is_some()
                && self.memory.is_some()
                && self.gpus == Some(0) =>
            {
                Grant::default()
            }
            None => Grant::current().clone(),
        }
    }

    /// Returns the resources that the worker offers.
    fn offered_resources(&self, grant: &Grant, gpus: &Gpus) -> Resources {
        Resources {
            cores_milli: self.cores.unwrap_or_else(|| grant.usable_cores().saturating_mul(1_000)),
            gpus: gpus.count(),
            memory_bytes: self.memory.unwrap_or_else(|| grant.usable_memory_bytes()),
            disk_bytes: self.disk.unwrap_or(WORKER_DISK_BYTES),
        }
    }

    /// Checks the nodes of the job, if the worker owns them. A pool keeps the worker's identity in a
    /// directory that all nodes see.
    fn owned_job(&self, state_dir: &Path) -> Result<Option<Arc<OwnedJob>>, DaemonError> {
        let job_dir = self.identity.as_deref().and_then(Path::parent);
        let open = |(layout, job_dir)| OwnedJob::open(layout, job_dir, state_dir).map(Arc::new);
        self.job_layout.zip(job_dir).map(open).transpose().map_err(DaemonError::System)
    }

    /// Creates a temporary state directory, if the worker belongs to a pool or a batch job.
    fn job_dir(&self) -> Result<Option<worker_dir::JobDir>, CommandError> {
        if let Some(base) = &self.state_below {
            return Ok(Some(worker_dir::JobDir::below(base)?));
        }
        let has_state_dir = self.daemon.state_dir.is_some() || self.daemon.is_embedded();
        let is_job = self.identity.is_some() || host::is_in_batch_job();
        (is_job && !has_state_dir).then(worker_dir::JobDir::create).transpose()
    }

    /// Returns the common daemon options, and the settings that confine tasks.
    fn daemon_options(
        &self,
        state_dir: PathBuf,
        parent: &ParentSource,
    ) -> Result<(DaemonOptions, Option<TaskProtection>), CommandError> {
        let mut options = match &self.identity {
            // A worker with `--identity` needs no key directory, and its job may have no home
            // directory.
            Some(_) => self.daemon.options_with_keys(PathBuf::new(), state_dir, None)?,
            None => self.daemon.options(state_dir, None)?,
        };
        // If this host was invited without the worker role, a worker for a parent on this host uses
        // the keys of the host's own certificate authority instead.
        if let (Some(address), None) = (parent.given_addresses().first(), &self.identity)
            && let Some(keys) = joined::keys_for_local_worker(&options.keys_dir, *address)
        {
            options.keys_dir = keys;
        }
        let serves_one_command = self.inherit_environment && self.daemon.is_embedded();
        let setting = WorkerSetting {
            daemon: &options,
            identity: self.identity.as_deref(),
            is_in_pod: self.in_pod,
        };
        let protection =
            (!serves_one_command).then(|| self.protection.protection(setting)).transpose()?;
        Ok((options, protection))
    }

    /// Returns when the worker starts shutting down, if it has a time limit.
    fn exit_time(&self, clock: Clock, grant: &Grant) -> Option<timed_exit::ExitTime> {
        // Ignore the batch job's time limit for an embedded worker, which exits with the command
        // that started it.
        let job_time_left = (!self.daemon.is_embedded())
            .then(|| grant.time_left.or_else(host::job_time_left))
            .flatten();
        let now = clock.now();
        // The time limit of a pool's worker only repeats what its job has requested.
        let own_limit = self.time_limit.filter(|_| self.requested.is_none());
        Some(timed_exit::ExitTime {
            deadline: now + usable_time(self.time_limit.into_iter().chain(job_time_left).min()?),
            job_end: job_time_left.map(|left| now + left),
            latest: own_limit.map(|limit| now + usable_time(limit)),
        })
    }

    /// Starts the timers that end the worker. Some timers read a `ParentState`, which says whether
    /// the parent is connected and results are undelivered. Returns that state for the daemon to
    /// keep up to date, or `None` if the options do not need it.
    fn start_timers(&self) -> Option<Arc<ParentState>> {
        let parent_state = Arc::new(ParentState::default());
        // Adds `--result-timeout` to a timeout while the worker holds undelivered results.
        let extend_for_results = |timeout: Span| {
            let state = Arc::clone(&parent_state);
            let extension = self.result_timeout.unwrap_or_default();
            move || {
                if state.has_results.load(Ordering::Relaxed) {
                    timeout + extension
                } else {
                    timeout
                }
            }
        };
        // `exit_after` ends the worker once the second closure has stayed false for the timeout.
        if let Some(timeout) = self.idle_timeout {
            // An earlier exit would interrupt the task whose result is still being held back.
            let timeout = timeout.max(RESULT_HOLD_MAX + Span::secs(1));
            let stay_while_connected = self.stay_while_connected;
            let parent_state = Arc::clone(&parent_state);
            timed_exit::exit_after(extend_for_results(timeout), move || {
                stay_while_connected && parent_state.is_connected.load(Ordering::Relaxed)
                    || timed_exit::has_task()
            });
        }
        if self.job_layout.is_some() {
            let state = Arc::clone(&parent_state);
            timed_exit::exit_after(
                || Span::millis(1),
                move || !state.has_stopped_working.load(Ordering::Relaxed),
            );
            let state = Arc::clone(&parent_state);
            timed_exit::exit_after(
                || OWNED_JOB_IDLE_MAX,
                move || {
                    !(state.is_connected.load(Ordering::Relaxed)
                        && state.is_idle.load(Ordering::Relaxed))
                        || timed_exit::has_task()
                },
            );
        }
        if let Some(timeout) = self.parent_timeout {
            let parent_state = Arc::clone(&parent_state);
            timed_exit::exit_after(extend_for_results(timeout), move || {
                parent_state.is_connected.load(Ordering::Relaxed)
            });
        }
        if let Some(path) = &self.while_locked {
            timed_exit::exit_when_unlocked(path.clone());
        }
        // Exit almost at once after the first connection has been lost.
        if self.single_shot {
            let state = Arc::clone(&parent_state);
            timed_exit::exit_after(
                || Span::millis(1),
                move || !state.was_lost.load(Ordering::Relaxed),
            );
        }
        (self.single_shot
            || self.job_layout.is_some()
            || self.stay_while_connected
            || self.parent_timeout.or(self.result_timeout).is_some())
        .then_some(parent_state)
    }

    /// Returns the features given as options, and the host's detected features.
    fn all_features(&self, gpus: u32) -> BTreeSet<String> {
        let gpus = (gpus > 0).then(gpu_features).into_iter().flatten();
        { self.features.iter().cloned() }.chain(host_features()).chain(gpus).collect()
    }

    /// Returns the person to whom the worker is restricted, or an empty list if it serves everyone.
    fn served_people(&self) -> Result<Vec<String>, CommandError> {
        let keys = self.daemon.keys.dir().unwrap_or_default();
        Ok(self.person.person(&keys)?.into_iter().collect())
    }

    /// Reads the identity that was issued for this worker, if there is one.
    fn identity(&self, parent: &ParentSource) -> Result<Option<Credentials>, CommandError> {
        let Some(path) = &self.identity else {
            return Ok(None);
        };
        if let Some(token_file) = self.token_file.as_ref().filter(|_| !path.exists()) {
            self.fetch_identity(token_file, parent, path)?;
        }
        let text = fs::read_to_string(path).map_err(|source| FileError::new(path, source))?;
        let credentials = Credentials::from_pem(&text)
            .map_err(|error| IdentityError::Damaged { path: path.clone(), error })?;
        Ok(Some(credentials))
    }

    /// Redeems a token at the foreman for an identity, and writes the identity to `path`.
    fn fetch_identity(
        &self,
        token_file: &Path,
        parent: &ParentSource,
        path: &Path,
    ) -> Result<(), CommandError> {
        let token = fs::read_to_string(token_file)
            .and_then(|text| text.parse::<Token>().map_err(io::Error::other));
        let token = token.map_err(|source| FileError::new(token_file, source))?;
        let timeout = Duration::from_micros(self.parent_timeout.unwrap_or(TOKEN_TIMEOUT).0);
        let pem = block_on(redeem_worker_token(&token, &parent.given_addresses(), timeout))??;
        let file = fs::File::options().write(true).create_new(true).mode(0o600).open(path);
        Ok(file
            .and_then(|mut file| file.write_all(pem.as_bytes()))
            .map_err(|source| FileError::new(path, source))?)
    }

    /// Returns the parent's address, or how to find a parent in the catalog.
    fn parent(&self) -> Result<ParentSource, CommandError> {
        let catalog = self.catalog.replicas_or_joined(self.daemon.keys.dir().ok().as_deref());
        if let Some(parent) = &self.parent {
            // The list may give several names for the parent's host, and a compute node may know
            // only some of them. Fail only if an address is malformed, or if no name resolves.
            let (resolved, unresolved): (Vec<_>, Vec<_>) =
                (parent.split(',').map(given_address)).partition(Result::is_ok);
            let mut errors = unresolved.into_iter().filter_map(Result::err);
            if let Some(error) =
                errors.find(|error| resolved.is_empty() || matches!(error, BadAddress::Form { .. }))
            {
                return Err(error.into());
            }
            let resolved = resolved.into_iter().flatten().collect();
            return Ok(ParentSource::Address(resolved, catalog.unwrap_or_default()));
        }
        if let Some(name) = &self.manager_name {
            return Ok(named_master::follow(name, self.daemon.keys.dir()?));
        }
        if catalog.is_none()
            && self.project.is_none()
            && let Some(parent) = self.daemon.joined_parent_addresses()?.first()
        {
            return Ok(ParentSource::Address(vec![given_address(parent)?], Vec::new()));
        }
        let option = "the ADDR:PORT of a foreman or master";
        let discovery =
            Discovery { catalog: catalog.ok_or(NoParent { option })?, advertise: Vec::new() };
        let projects = self.project.clone().unwrap_or_else(NamePattern::match_all);
        Ok(ParentSource::Catalog(discovery, projects))
    }
}

/// Parses the `CORES,MIB,GPUS` value of `--requested`.
fn parse_request(text: &str) -> Result<Resources, &'static str> {
    let [Ok(cores), Ok(memory_mib), Ok(gpus)] =
        Vec::from_iter(text.split(',').map(str::parse::<u32>))[..]
    else {
        return Err("expected three numbers");
    };
    Ok(Resources {
        cores_milli: cores.saturating_mul(1_000),
        gpus,
        memory_bytes: u64::from(memory_mib) << 20,
        disk_bytes: 0,
    })
}

fn parse_file_source(text: &str) -> Result<FileSource, String> {
    match text {
        "site" => Ok(FileSource::SitePeers),
        "parent" => Ok(FileSource::Parent),
        _ => Err("expected `site` or `parent`".to_owned()),
    }
}

/// The hidden subcommand that starts the fork server, which forks one supervisor process per task
/// slot.
pub const FORK_SERVER: &str = "__fork-server";

/// How long a worker without `--parent-timeout` tries to redeem its token.
const TOKEN_TIMEOUT: Span = Span::secs(300);
