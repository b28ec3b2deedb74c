//! The pool keeper, which submits and cancels batch jobs so that there are enough workers for the
//! waiting tasks.
//!
//! The parent is the process to which the workers connect. It is normally a foreman in the same
//! process. In a factory (`work_queue_factory`), the keeper runs on its own, and the parent is a
//! master.
//!
//! One thread polls the parent for tasks and workers. Each pool has another thread, which runs the
//! pool's batch commands.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::{fs, thread};

use muster_host::clock::wall_ms;
use muster_host::runtime::limits::spawn_thread;
use muster_pool::systems::ListCommand;
use muster_pool::{
    BatchSystem, Definition, Desired, Job, JobListing, JobRequest, ListedJob, Pool, PoolPlan,
    TRIAL_JOB,
};
use muster_proto::Role;
use muster_proto::diagnostic::CommandError;
use muster_proto::sync::Locked as _;
use muster_proto::wire::Pools;
use muster_store::{DirLock, FileError, create_private};
use muster_transport::catalog::addresses::{addresses_for_nodes, same_host_address};

use super::job_output::{diagnose_start_failures, save_output};
use super::job_watch::JobWatch;
use super::pace::Pace;
use super::site_state::SiteLoad;
use super::{PoolDir, Ran, SiteAnswer, Submitter, excluded_nodes, run_command, trial};
use crate::runtime::runtime;
use crate::site_rules::RulesFile;

/// The foreman or master that the pools start workers for.
#[derive(Clone, Debug)]
pub struct PoolParent {
    /// The directory that contains one subdirectory per pool.
    pub pools: PathBuf,
    /// The site of the workers.
    pub site: String,
    pub role: Role,
    /// The directory of the federation's keys.
    pub keys: PathBuf,
    /// The listening address. If the port is 0, the actual port is in `port_file`.
    pub listen: SocketAddr,
    /// The file in which a foreman keeps its port.
    pub port_file: PathBuf,
}

impl PoolParent {
    /// Returns the listening address, with the port from `port_file` once that exists.
    fn address(&self) -> SocketAddr {
        let port = fs::read_to_string(&self.port_file);
        let port = port.ok().and_then(|text| text.trim().parse().ok());
        let mut address = self.listen;
        address.set_port(port.unwrap_or(self.listen.port()));
        address
    }

    /// Returns the address at which this host reaches the parent.
    pub fn local_address(&self) -> SocketAddr {
        same_host_address(self.address())
    }

    /// Returns the comma-separated addresses at which a pool's workers reach the parent.
    pub fn addresses_for_workers(&self, definition: &Definition) -> String {
        let address = self.address();
        let with_port = |given: &str| match given.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, address.port()).to_string(),
            Err(_) if given.contains(':') => given.to_owned(),
            Err(_) => format!("{given}:{}", address.port()),
        };
        match &definition.parent {
            Some(given) => Vec::from_iter(given.split(',').map(with_port)).join(","),
            None if definition.system == BatchSystem::Local => self.local_address().to_string(),
            None => addresses_for_nodes(address).join(","),
        }
    }
}

/// The connection from the pool keeper to its own foreman, or to the master of a factory.
pub trait ParentLink {
    /// Reports the state of the pools to the parent, connecting first if needed. The answer lists
    /// the parent's workers, and enough waiting tasks to occupy `room` more workers.
    fn ask(
        &mut self,
        parent: &PoolParent,
        room: u32,
        pools: Pools,
    ) -> impl Future<Output = Result<SiteAnswer, CommandError>>;

    /// Returns the polling timer through which the parent wakes the keeper when new tasks arrive.
    /// `None` means that the parent cannot do so, and even idle pools must poll at the full rate.
    fn pace(&self) -> Option<Arc<Pace>> {
        None
    }
}

type SharedSite = Arc<Mutex<SiteLoad>>;

/// Manages all pools in `parent.pools`, including pools defined later, until `should_stop` returns
/// `true`.
pub fn keep_pools(parent: &PoolParent, mut link: impl ParentLink, should_stop: impl Fn() -> bool) {
    let pace = link.pace().unwrap_or_default();
    let _lock = loop {
        // Retry, because `muster pool` briefly takes the lock to check for a running keeper.
        match create_private(&parent.pools).map(|()| DirLock::acquire(&parent.pools)) {
            Ok(Ok(lock)) => break lock,
            Ok(Err(error)) => tracing::debug!(%error, "the pools are managed by another process"),
            Err(error) => tracing::warn!(%error, "pools are not kept"),
        }
        if should_stop() {
            return;
        }
        pace.pause();
    };
    let site_state = SharedSite::default();
    site_state.locked().pace = Arc::clone(&pace);
    let mut pool_threads: BTreeMap<PathBuf, thread::JoinHandle<()>> = BTreeMap::new();
    let Ok(runtime) = runtime() else {
        return tracing::error!("pools start no workers: cannot create an async runtime");
    };
    let mut backoff = RequestBackoff::default();
    while !should_stop() {
        let had_pools = !pool_threads.is_empty();
        pool_threads.retain(|_, pool_thread| !pool_thread.is_finished());
        for dir in PoolDir::all(&parent.pools) {
            if !pool_threads.contains_key(dir.path()) {
                let path = dir.path().to_owned();
                let site_state = Arc::clone(&site_state);
                let parent = parent.clone();
                let pool_thread = spawn_thread(move || manage_pool(&parent, &dir, &site_state));
                pool_threads.insert(path, pool_thread);
            }
        }
        // Run one more round after the last pool is removed, so that the parent learns of the
        // removal.
        if !pool_threads.is_empty() || had_pools {
            let rules = parent.pools.parent().map(RulesFile::read);
            if let Some(Ok(rules)) = rules {
                site_state.locked().jobs_max = rules.jobs;
            }
            if backoff.is_due() {
                backoff.record(runtime.block_on(update(parent, &site_state, &mut link)));
            }
        }
        if link.pace().is_some() && site_state.locked().is_idle() {
            pace.record_idle_round();
        } else {
            pace.wake();
        }
        pace.pause();
    }
}

/// Fetches the parent's waiting tasks and workers into `site_state`.
async fn update(
    parent: &PoolParent,
    site_state: &SharedSite,
    link: &mut impl ParentLink,
) -> Result<(), CommandError> {
    let spare_capacity = site_state.locked().spare_workers(wall_ms());
    let pools = site_state.locked().summaries(wall_ms(), &parent.site);
    let answer = link.ask(parent, spare_capacity, pools).await?;
    site_state.locked().update(&parent.site, answer);
    Ok(())
}

/// Exponential back-off after failed requests to a factory's master.
#[derive(Default)]
struct RequestBackoff {
    consecutive_failures: u32,
    /// Rounds until the next request.
    rounds_to_wait: u32,
}

impl RequestBackoff {
    fn is_due(&mut self) -> bool {
        self.rounds_to_wait = self.rounds_to_wait.saturating_sub(1);
        self.rounds_to_wait == 0
    }

    fn record(&mut self, result: Result<(), CommandError>) {
        let Err(error) = result else {
            return *self = RequestBackoff::default();
        };
        self.consecutive_failures += 1;
        if self.consecutive_failures == QUICK_TRIES {
            tracing::warn!(%error,
                "pools start no workers: cannot ask which tasks are waiting; trying again"
            );
        }
        // After `QUICK_TRIES` failures, double the wait each time, up to 32 rounds.
        self.rounds_to_wait = 1 << self.consecutive_failures.saturating_sub(QUICK_TRIES).min(5);
    }
}

/// Manages one pool until it is removed.
fn manage_pool(parent: &PoolParent, dir: &PoolDir, site_state: &SharedSite) {
    let mut name = String::new();
    match try_manage_pool(parent, dir, site_state, &mut name) {
        Ok(()) => {}
        // Just log the error, because `keep_pools` restarts this thread in its next round.
        Err(error) => {
            tracing::warn!(pool = %dir.path().display(), %error, "cannot manage the pool; trying again")
        }
    }
    site_state.locked().remove(&name);
}

/// Runs a pool's polling rounds. Stores the pool's name in `name`, so that the caller can remove
/// the pool from `site_state` even after an error.
fn try_manage_pool(
    parent: &PoolParent,
    dir: &PoolDir,
    site_state: &SharedSite,
    name: &mut String,
) -> Result<(), FileError> {
    let mut pool = dir.state()?;
    pool.restart();
    let mut watch = JobWatch::default();
    let mut saved_ms = 0;
    let pace = Arc::clone(&site_state.locked().pace);
    let account_people = muster_transport::keys::account_people(&parent.keys);
    while dir.exists() {
        let definition = Definition { account_people: account_people.clone(), ..dir.definition()? };
        definition.name.clone_into(name);
        let before = pool.clone();
        let now = wall_ms();
        let plan = site_state.locked().plan(now, &definition, &mut pool);
        execute_plan(parent, dir, &definition, &mut pool, &plan)?;
        let events = pool.take_events();
        diagnose_start_failures(dir, &definition, &mut pool, &events);
        watch.check_jobs(dir, &definition, &mut pool, &events);
        dir.log(&definition, &events)?;
        let is_time_stale = !pool.jobs.is_empty() && now.abs_diff(saved_ms) >= SAVE_INTERVAL_MS;
        if is_time_stale || !pool.equals_ignoring_time(&before) {
            saved_ms = now;
            dir.save_state(&definition, &pool)?;
        }
        let should_delete = match definition.desired {
            Desired::Running | Desired::Paused => false,
            Desired::Removed => pool.is_gone(),
            Desired::RemovedWithoutJobs => true,
        };
        if should_delete {
            return dir.delete(&definition);
        }
        pace.pause();
    }
    Ok(())
}

/// Cancels the jobs of a pool that is being removed while no foreman runs. Returns once the batch
/// system lists none of its jobs.
pub fn finish_removal(parent: &PoolParent, dir: &PoolDir) -> Result<(), FileError> {
    try_manage_pool(parent, dir, &SharedSite::default(), &mut String::new())
}

/// Runs the submit, cancel and list commands in `plan`, and records their results in `pool`.
fn execute_plan(
    parent: &PoolParent,
    dir: &PoolDir,
    definition: &Definition,
    pool: &mut Pool,
    plan: &PoolPlan,
) -> Result<(), FileError> {
    if !plan.submit.is_empty() {
        // Record the jobs before submitting them, so that a crash cannot orphan them.
        dir.save_state(definition, pool)?;
    }
    // A job must avoid the hosts that its tasks have ruled out, and hosts that are drained. Their
    // names must be translated to the batch system's node names. Cache the last (hosts, nodes)
    // pair, because jobs for the same kind of task avoid the same hosts.
    let mut cached: Option<(BTreeSet<String>, Vec<String>)> = None;
    for number in &plan.submit {
        let excluded_by_tasks = pool.jobs.get(number).into_iter().flat_map(|job| &job.excluded);
        let excluded_hosts =
            BTreeSet::from_iter(excluded_by_tasks.chain(&pool.drained_hosts).cloned());
        cached.take_if(|(cached_hosts, _)| *cached_hosts != excluded_hosts);
        let (_, nodes) = cached.get_or_insert_with(|| {
            let nodes = excluded_nodes(definition, &excluded_hosts);
            (excluded_hosts, nodes)
        });
        let for_job = pool.jobs.get(number).map(|job| definition.for_job(job));
        let submitter = Submitter {
            parent,
            dir,
            definition: for_job.as_deref().unwrap_or(definition),
            excluded: nodes.clone(),
            unfinished: pool.jobs.keys().copied().collect(),
        };
        submit(&submitter, definition, pool, *number);
        dir.save_state(definition, pool)?;
    }
    for (numbers, should_kill) in [(&plan.cancel, false), (&plan.kill, true)] {
        let with_name = |number: &u64| Some((definition.job_name(*number), pool.jobs.get(number)?));
        let jobs: Vec<(String, &Job)> = numbers.iter().filter_map(with_name).collect();
        if jobs.is_empty() {
            continue;
        }
        for command in definition.system.cancel(definition, &jobs, should_kill) {
            let Ran { command, code, .. } = run_command(&command, &definition.environment);
            tracing::info!(pool = definition.name, command, code, "cancelled jobs");
        }
    }
    if plan.list {
        let listing = list_jobs(definition, pool);
        let names = listing.iter().flat_map(|listing| &listing.jobs).map(|job| &job.name);
        let listed = Vec::from_iter(names.filter_map(|name| definition.job_number(name)));
        pool.apply_listing(wall_ms(), definition, listing);
        if definition.system.keeps_ended_jobs() {
            remove_ended_jobs(dir, definition, pool, &listed);
        }
    }
    Ok(())
}

/// Saves the output of the `listed` jobs that have ended, and removes them from the batch system.
fn remove_ended_jobs(dir: &PoolDir, definition: &Definition, pool: &Pool, listed: &[u64]) {
    // The command that has submitted a test run may still be waiting for it.
    let is_needed = |number: &u64| {
        pool.jobs.contains_key(number)
            || *number == TRIAL_JOB && definition.desired != Desired::Removed
    };
    let job = Job::new(0, JobRequest::default(), None);
    let mut ended = Vec::new();
    for number in listed.iter().filter(|number| !is_needed(number)) {
        // Only the directories of the last jobs are kept.
        if pool.ended.iter().any(|ended| ended.number == *number) {
            save_output(dir, definition, *number, &job);
        }
        ended.push((definition.job_name(*number), &job));
    }
    for command in definition.system.cancel(definition, &ended, false) {
        // After a failure, the next listing shows the jobs again.
        run_command(&command, &definition.environment);
    }
}

/// Submits a job. The pool's first job, and any job with a non-default request, is first tested
/// with a trial, so that a rejection is noticed at once.
fn submit(submitter: &Submitter<'_>, definition: &Definition, pool: &mut Pool, number: u64) {
    let name = &submitter.definition.name;
    let Some(job) = pool.jobs.get(&number).cloned() else {
        return;
    };
    let is_default_request =
        job.request() == JobRequest::smallest(submitter.definition) && job.excluded.is_empty();
    if !submitter.dir.has_passed_trial()
        || submitter.definition.system.needs_trial(&job, is_default_request)
    {
        // `Ok(None)` means that no trial was run, and the inner result is the trial's verdict.
        match trial(submitter, &job).map(|command_result| {
            command_result.map(|command_result| command_result.result().map(drop))
        }) {
            Ok(Some(Err(refusal))) => {
                tracing::warn!(pool = name, %refusal, "the batch system refuses jobs");
                return pool.record_refusal(wall_ms(), definition, number, &refusal);
            }
            Ok(Some(Ok(())) | None) => submitter.dir.mark_trial_passed(),
            Err(error) => {
                tracing::warn!(pool = name, %error, "cannot test the job's options with the batch system")
            }
        }
    }
    let answer = submitter.submit(number, &job);
    tracing::info!(pool = name, job = number, ?answer, "submitted a job");
    pool.record_submission(number, answer);
}

/// Asks the batch system for the jobs of a pool.
pub(super) fn list_jobs(definition: &Definition, pool: &mut Pool) -> Result<JobListing, String> {
    let system = &definition.system;
    let mut listing = JobListing::default();
    for ListCommand { line, host, cluster } in
        system.list(definition, &pool.jobs, rustix::process::geteuid().as_raw())
    {
        let command_result = run_command(&line, &definition.environment);
        pool.warn_of_unused_nodes(definition, &command_result.stdout);
        let jobs = command_result
            .result()
            .and_then(|stdout| system.listed(definition, &pool.jobs, stdout));
        match (jobs, host) {
            (Ok(jobs), _) => listing
                .jobs
                .extend(jobs.into_iter().map(|job| ListedJob { cluster: cluster.clone(), ..job })),
            // An ssh or local pool is listed host by host, so the error affects only this host.
            (Err(_), Some(host)) => {
                listing.silent_hosts.insert(host);
            }
            (Err(error), None) => return Err(error),
        }
    }
    Ok(listing)
}

/// Number of retries before the back-off begins, because a starting master may not be listening
/// yet.
const QUICK_TRIES: u32 = 5;
/// How often a pool with jobs is saved if only its times have changed, for `muster pool show`.
const SAVE_INTERVAL_MS: u64 = 10_000;
