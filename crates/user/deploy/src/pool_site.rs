//! Lets commands on a foreman's host test, change and remove the site's pools.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use muster_node::pools::{
    PoolDir, PoolParent, Ran, Submitter, TestRun, describe, finish_removal, pools_of, test_run,
    trial,
};
use muster_pool::{BatchSystem, Definition, Desired, Job, JobRequest};
use muster_proto::Role;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_session::connect::site_keys::SiteKeys;
use muster_store::DirLock;
use muster_study::dirs;
use muster_transport::catalog::addresses::wildcard_address;

use crate::defaults::FOREMAN_PORT;
use crate::notice::{Notice, notify};
use crate::waiting::Waiting;

/// A site whose foreman keeps its state on this host.
pub struct Site {
    pub name: String,
    /// The foreman's state directory.
    pub state_dir: PathBuf,
}

impl Site {
    /// Returns the site with this name, using the default state directory.
    pub fn named(name: &str) -> Result<Site, CommandError> {
        Ok(Site { name: name.to_owned(), state_dir: dirs::state()?.join("foremen").join(name) })
    }

    pub fn pools_dir(&self) -> PathBuf {
        pools_of(&self.state_dir)
    }

    /// Locks the site's pools. Returns `None` if another process, usually the running foreman,
    /// holds the lock.
    pub fn lock(&self) -> Option<DirLock> {
        DirLock::acquire(&self.pools_dir()).ok()
    }

    /// Returns whether a foreman is running the site's pools.
    pub fn has_running_foreman(&self) -> bool {
        // Check twice, because a foreman that has just started needs a moment to take the lock.
        let is_locked = || self.lock().is_none();
        is_locked() || {
            thread::sleep(2 * POLL_INTERVAL);
            is_locked()
        }
    }

    /// Describes the foreman, which is the parent of the pools' workers. With this description, a
    /// command can submit and cancel jobs itself.
    pub fn parent(&self) -> Result<PoolParent, CommandError> {
        Ok(PoolParent {
            pools: self.pools_dir(),
            site: self.name.clone(),
            role: Role::Foreman,
            keys: SiteKeys::find(&self.name).map_or_else(dirs::keys, |site| Ok(site.dir()))?,
            listen: wildcard_address(FOREMAN_PORT),
            port_file: self.state_dir.join("port"),
        })
    }
}

/// Submits a dry-run job for the pool. Fails if the batch system or all hosts reject it, and warns
/// if only some hosts do. A limit on the user's jobs is no rejection, because a pool waits for it.
pub fn check_with_batch_system(
    site: &Site,
    dir: &PoolDir,
    definition: &Definition,
) -> Result<(), CommandError> {
    let answers = dry_run_job(site, dir, definition)?;
    let is_refusal =
        |answer: &&Ran| answer.result().is_err_and(|text| !BatchSystem::is_job_limit(&text));
    let refusals: Vec<String> = answers.iter().filter(is_refusal).map(describe).collect();
    if !answers.is_empty() && refusals.len() == answers.len() {
        // The pool was never saved, so delete the files that the dry run created.
        if !dir.exists() {
            dir.discard(definition)?;
        }
        return Err(PoolError::Refused(refusals.concat().trim_end().to_owned()).into());
    }
    if !refusals.is_empty() {
        notify(&Notice::HostsRefuse {
            count: refusals.len(),
            answers: refusals.concat().trim_end().to_owned(),
        });
    }
    Ok(())
}

/// Asks the batch system, or each host, whether it would accept a job. Returns no answers if the
/// batch system has no dry-run command.
pub fn dry_run_job(
    site: &Site,
    dir: &PoolDir,
    definition: &Definition,
) -> Result<Vec<Ran>, CommandError> {
    let parent = site.parent()?;
    let submitter = Submitter {
        parent: &parent,
        dir,
        definition,
        excluded: Vec::new(),
        unfinished: Vec::new(),
    };
    let hosts = definition.system.hosts().unwrap_or_default().into_iter();
    let hosts: Vec<Option<String>> = hosts.map(|host| Some(host.to_owned())).collect();
    // A batch system has no host list, and is asked only once.
    let hosts = if hosts.is_empty() { vec![None] } else { hosts };
    let answers = hosts.into_iter().filter_map(|host| {
        let job = Job::new(0, JobRequest::smallest(definition), host);
        trial(&submitter, &job).transpose()
    });
    answers.collect()
}

/// Makes a test run in a pool that was just saved, and removes the pool if no worker could start.
pub fn confirm_new_pool(
    site: &Site,
    dir: &PoolDir,
    definition: &Definition,
) -> Result<(), CommandError> {
    match try_pool(site, dir, definition)? {
        TestRun::Passed => {}
        TestRun::Undecided(reason) => notify(&Notice::PoolUntested { reason }),
        TestRun::Failed(reason) => {
            remove_pools(site, std::slice::from_ref(dir))?;
            return Err(PoolError::CannotStart(reason).into());
        }
    }
    Ok(())
}

/// Makes a test run of `definition`, which need not be the pool that is saved in `dir`.
pub fn try_pool(
    site: &Site,
    dir: &PoolDir,
    definition: &Definition,
) -> Result<TestRun, CommandError> {
    // Only a Kubernetes pool has test runs. Their pods need the foreman.
    let parent = site.parent()?;
    if !matches!(definition.system, BatchSystem::Kubernetes(_)) || !site.has_running_foreman() {
        return Ok(TestRun::Passed);
    }
    let _waiting = Waiting::for_event("a test pod to start, for up to a minute");
    let (excluded, unfinished) = Default::default();
    test_run(&Submitter { parent: &parent, dir, definition, excluded, unfinished })
}

/// Warns if workers on other hosts would be given a loopback address for the foreman.
pub fn warn_if_loopback(site: &Site, definition: &Definition) -> Result<(), CommandError> {
    let parent = site.parent()?.addresses_for_workers(definition);
    let is_loopback = parent.parse().is_ok_and(|address: SocketAddr| address.ip().is_loopback());
    // `definition.parent` is set if the user chose the address with `--address`.
    if is_loopback && definition.parent.is_none() && definition.system != BatchSystem::Local {
        notify(&Notice::OnlyLoopback { parent });
    }
    Ok(())
}

/// Cancels the jobs of these pools, and waits until the pools are gone. Returns their names.
pub fn remove_pools(site: &Site, pools: &[PoolDir]) -> Result<Vec<String>, CommandError> {
    let mut names = Vec::new();
    for dir in pools {
        let definition = Definition { desired: Desired::Removed, ..dir.definition()? };
        dir.save_definition(&definition)?;
        names.push(definition.name);
    }
    pools.iter().try_for_each(|dir| wait_for_removal(site, dir))?;
    Ok(names)
}

/// Waits until a pool that is marked for removal is gone. If the foreman is not running, this
/// function cancels the pool's jobs itself.
pub fn wait_for_removal(site: &Site, dir: &PoolDir) -> Result<(), CommandError> {
    let _waiting =
        Waiting::for_event("the pool's jobs to end; the foreman continues if you interrupt this");
    let mut has_warned = false;
    while dir.exists() {
        let error = dir.state().map(|pool| pool.list_error).unwrap_or_default();
        if !error.is_empty() && !std::mem::replace(&mut has_warned, true) {
            notify(&Notice::JobsNotListed { error });
        }
        match site.lock() {
            None => thread::sleep(POLL_INTERVAL),
            Some(_lock) => finish_removal(&site.parent()?, dir)?,
        }
    }
    Ok(())
}

/// A pool cannot be added or found.
#[derive(Debug, thiserror::Error)]
pub enum PoolError {
    #[error("there is no pool {0}; `muster pool list` lists the pools")]
    Unknown(String),
    #[error("several sites have a pool {0}: choose one with --site")]
    Ambiguous(String),
    #[error("there is a pool {0} already; choose another name with --name, or remove that pool")]
    Exists(String),
    #[error("no site is specified: give --site NAME; the sites are {0}")]
    NoSite(String),
    #[error(
        "no foreman has run on this host that could manage the pool: start it with `muster foreman --site {0}`, or `muster service install foreman --site {0}`"
    )]
    NoForeman(String),
    #[error("{0}")]
    BadOption(String),
    #[error("the pool is not added, because the batch system would refuse its jobs:\n{0}")]
    Refused(String),
    #[error("the pool is not added, because its workers cannot start: {0}")]
    CannotStart(String),
    #[error("pool {pool} has no job {job}; `muster pool log {pool}` lists the last ones")]
    NoJob { pool: String, job: String },
}

impl Diagnostic for PoolError {
    fn code(&self) -> &'static str {
        "MU0205"
    }

    fn exit_code(&self) -> ExitCode {
        match self {
            PoolError::Refused(_) | PoolError::CannotStart(_) => ExitCode::Failed,
            PoolError::Unknown(_)
            | PoolError::Ambiguous(_)
            | PoolError::Exists(_)
            | PoolError::NoSite(_)
            | PoolError::NoForeman(_)
            | PoolError::BadOption(_)
            | PoolError::NoJob { .. } => ExitCode::Usage,
        }
    }
}

/// How often to poll a pool's state.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);
