//! State shared by the threads that manage a site's worker pools: the site's waiting tasks and
//! workers, and each pool's batch jobs. Sharing it keeps two pools from submitting jobs for the
//! same tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_foreman::SiteAnswer;
use muster_host::clock::Clock;
use muster_host::machine::host_name;
use muster_pool::{BatchSystem, Definition, Desired, Pool, PoolPlan, SiteShare, WallMs, WorkerUse};
use muster_proto::fit::WorkerLimits;
use muster_proto::limits::{BATCH_MAX, POOL_NOTES_MAX, POOLS_MAX};
use muster_proto::reason::{IdlePool, NoteKind};
use muster_proto::wire::{
    PendingJobs, PoolLimit, PoolNote, PoolSummary, PoolTime, Pools, WaitingTasks,
};
use muster_proto::{Span, Time};

#[derive(Debug, Default)]
pub struct SiteLoad {
    /// Measures the age of the foreman's last report. The clock is monotonic, so a wall clock jump
    /// cannot make the report look stale.
    report_age: Option<Clock>,
    workers: BTreeMap<String, WorkerUse>,
    waiting: Vec<WaitingTasks>,
    /// Hosts that have been taken out of service, and that new jobs must avoid.
    drained_hosts: BTreeSet<String>,
    /// The limits of some recently started workers, each with the name of the worker's batch job.
    worker_limits: Vec<(String, WorkerLimits)>,
    /// Each pool's settings and latest state, keyed by pool name.
    pools: BTreeMap<String, (Definition, Pool)>,
    /// The site's limit on the total number of jobs across all pools.
    pub jobs_max: Option<u32>,
    /// Whether the site has used up its core-hour budget.
    is_budget_spent: bool,
    /// The pace at which the pools' threads poll.
    pub(super) pace: Arc<super::pace::Pace>,
}

impl SiteLoad {
    /// Returns whether no pool has a job or a reason to submit one. A pool that is backing off
    /// after a refused submission (`hold`) is not idle.
    pub fn is_idle(&self) -> bool {
        let is_pool_idle = |(definition, pool): &(Definition, Pool)| {
            pool.jobs.is_empty()
                && !pool.hold.is_blocking(muster_host::clock::wall_ms())
                && definition.min_workers == 0
                && matches!(definition.desired, Desired::Running | Desired::Paused)
        };
        self.waiting.is_empty() && self.pools.values().all(is_pool_idle)
    }

    /// Decides which jobs a pool submits and cancels. Tasks that other pools' jobs will run are
    /// left out.
    ///
    /// If the foreman's last report is stale, a running pool does nothing. A paused or removed pool
    /// still cancels its jobs.
    pub fn plan(&mut self, now: WallMs, definition: &Definition, pool: &mut Pool) -> PoolPlan {
        let is_fresh = (self.report_age.as_ref())
            .is_some_and(|clock| clock.now().since(Time(0)) < REPORT_MAX_AGE);
        if !is_fresh {
            // Without reports, a job's worker may connect and leave unnoticed.
            pool.jobs.values_mut().for_each(|job| job.was_unobserved = true);
        }
        if !is_fresh && definition.desired == Desired::Running {
            return PoolPlan::default();
        }
        if is_fresh {
            pool.observe(now, definition, &self.workers);
            pool.record_samples(now, definition, &self.worker_limits);
            pool.drained_hosts.clone_from(&self.drained_hosts);
        }
        pool.own_host = host_name();
        // Subtract the tasks that the jobs of other pools will run.
        let mut waiting = self.waiting.clone();
        let other_pools = self.pools.iter();
        for (_, (other_definition, other_pool)) in
            other_pools.filter(|(name, _)| **name != definition.name)
        {
            other_pool.subtract_covered_tasks(now, other_definition, &mut waiting);
        }
        let other_pools = self.pools.iter().filter(|(name, _)| **name != definition.name);
        let other_pools = other_pools.map(|(_, (_, other))| other);
        pool.site_share = self.jobs_max.map(|jobs_max| {
            let left_by = |count: fn(&Pool) -> usize| {
                (jobs_max as usize).saturating_sub(other_pools.clone().map(count).sum())
            };
            SiteShare { free: left_by(|other| other.jobs.len()), kept: left_by(Pool::kept_jobs) }
        });
        pool.is_spent = self.is_budget_spent;
        let plan = pool.plan(now, definition, &waiting);
        let snapshot = (definition.clone(), pool.clone());
        self.pools.insert(definition.name.clone(), snapshot);
        plan
    }

    pub fn remove(&mut self, name: &str) {
        self.pools.remove(name);
    }

    /// Returns how many more workers all pools can provide, including pending workers.
    pub fn spare_workers(&self, now: WallMs) -> u32 {
        let spare_capacity = |(definition, pool): &(Definition, Pool)| {
            if definition.desired == Desired::Running && !pool.hold.is_blocking(now) {
                pool.startable_workers(now, definition)
            } else {
                0
            }
        };
        self.pools.values().map(spare_capacity).fold(0, u32::saturating_add)
    }

    /// Builds the pools' report for the foreman, including queued jobs, time usage, and the reasons
    /// why any pool is not starting workers.
    pub fn summaries(&self, now: WallMs, site: &str) -> Pools {
        let pools = self.pools.iter().take(POOLS_MAX).map(|(name, (_, pool))| {
            let time = pool.time();
            let queued = pool.jobs.values().filter(|job| job.is_queued());
            PoolSummary {
                site: site.to_owned(),
                name: name.clone(),
                queued_jobs: queued.count().try_into().unwrap_or(u32::MAX),
                time: PoolTime {
                    queued_s: time.queued / 1_000,
                    used_s: time.used / 1_000,
                    idle_s: time.idle / 1_000,
                    lost_s: time.lost / 1_000,
                },
                ..PoolSummary::default()
            }
        });
        let paused = (self.pools.iter())
            .filter(|(_, (definition, _))| definition.desired == Desired::Paused);
        Pools {
            pools: pools.collect(),
            limits: self.limits(),
            // The core time and GPU time that each pool's jobs have cost so far, used or not.
            paid: self
                .batch_pools()
                .map(|(definition, pool)| (definition.id.clone(), pool.paid))
                .collect(),
            pending: self
                .batch_pools()
                .filter_map(|(definition, pool)| pending_jobs(now, definition, pool))
                .collect(),
            notes: self.notes(now, site),
            paused: paused.map(|(name, _)| name.clone()).take(POOLS_MAX).collect(),
            ended: (self.pools.values())
                .flat_map(|(definition, pool)| pool.explained_ends(definition))
                .take(BATCH_MAX)
                .collect(),
            // The jobs whose workers should get no more tasks.
            retiring: (self.pools.values())
                .flat_map(|(definition, pool)| {
                    pool.retired_jobs().map(|job| definition.job_name(job))
                })
                .take(BATCH_MAX)
                .collect(),
            // The pools that may request more time or memory.
            growable: (self.pools.values())
                .filter_map(|(definition, _)| definition.growable())
                .take(POOLS_MAX)
                .collect(),
        }
    }

    /// Returns the pools that submit batch jobs, that is, all but local and SSH pools.
    fn batch_pools(&self) -> impl Iterator<Item = &(Definition, Pool)> {
        let pools = self.pools.values().take(POOLS_MAX);
        pools.filter(|(definition, _)| {
            !matches!(definition.system, BatchSystem::Local | BatchSystem::Ssh { .. })
        })
    }

    /// Returns the size that each running pool may reach within the site's limit on jobs.
    fn limits(&self) -> Vec<PoolLimit> {
        let mut jobs_left = self.jobs_max.unwrap_or(u32::MAX);
        let running =
            self.pools.values().filter(|(definition, _)| definition.desired == Desired::Running);
        let limits = running.take(POOLS_MAX).map(|(definition, pool)| {
            let limit = pool.limit(definition, jobs_left);
            jobs_left -= limit.workers / definition.workers_per_job();
            limit
        });
        limits.collect()
    }

    /// Returns a status note for each pool that cannot start any workers, and for each group of
    /// waiting tasks that no pool can serve.
    fn notes(&self, now: WallMs, site: &str) -> Vec<PoolNote> {
        let idle = |name: &str, reason: String| IdlePool {
            name: name.to_owned(),
            reason: reason.trim().replace(char::is_control, " "),
        };
        let make_note = |pools| NoteKind::PoolsIdle { site: site.to_owned(), pools };
        let mut notes = Vec::new();
        for (name, (definition, pool)) in &self.pools {
            notes.extend(
                pool.obstacle(now, definition)
                    .map(|reason| PoolNote::new(None, make_note(vec![idle(name, reason)]))),
            );
        }
        for tasks in &self.waiting {
            let has_note = notes.iter().any(|note| note.tasks.is_some() && note.concerns(tasks));
            let is_active = |(definition, pool): &&(Definition, Pool)| {
                definition.desired == Desired::Running && !pool.hold.is_blocking(now)
            };
            let active_pools = self.pools.values().filter(is_active);
            // `None` if at least one active pool can serve these tasks.
            let reasons: Option<Vec<IdlePool>> = active_pools
                .map(|(definition, pool)| {
                    Some(idle(&definition.name, pool.refusal(now, definition, tasks)?))
                })
                .collect();
            if let Some(reasons) = reasons.filter(|reasons| !has_note && !reasons.is_empty()) {
                notes.push(PoolNote::new(Some(tasks), make_note(reasons)));
            }
        }
        notes.truncate(POOL_NOTES_MAX);
        notes
    }

    /// Stores the foreman's latest report of its workers and waiting tasks.
    pub fn update(&mut self, site: &str, answer: SiteAnswer) {
        self.report_age = Some(Clock::start());
        let SiteAnswer { demand, children, is_spent } = answer;
        self.is_budget_spent = is_spent;
        let workers = children
            .into_iter()
            .map(|link| (link.peer.name, WorkerUse { slots: link.slots, tasks: link.leased }));
        self.workers = workers.collect();
        self.waiting = demand.tasks;
        // Ignore tasks that exclude this site.
        (self.waiting).retain(|tasks| tasks.excluded.iter().all(|name| name != site));
        self.drained_hosts = demand.drained.into_iter().collect();
        self.worker_limits = demand.samples;
    }
}

/// Describes a pool's queued jobs. Returns `None` until the oldest job has waited for
/// `PENDING_MIN`, because shorter waits are normal even on an idle cluster.
fn pending_jobs(now: WallMs, definition: &Definition, pool: &Pool) -> Option<PendingJobs> {
    let jobs = pool.jobs.values().filter(|job| job.is_queued() && job.cancelled_ms.is_none());
    let age = Span::millis(jobs.clone().filter_map(|job| job.pending_ms(now)).max()?);
    let reasons = BTreeSet::from_iter(
        jobs.clone().map(|job| job.reason.trim()).filter(|reason| !reason.is_empty()),
    );
    let reason = Vec::from_iter(reasons)
        .join(", ")
        .replace(char::is_control, " ")
        .chars()
        .take(REASON_CHARS_MAX)
        .collect();
    (age >= PENDING_MIN).then(|| PendingJobs {
        pool: definition.name.clone(),
        jobs: jobs.count() as u64,
        age,
        reason,
    })
}

const PENDING_MIN: Span = Span::secs(30);
const REASON_CHARS_MAX: usize = 200;
/// How long the foreman's report stays valid.
const REPORT_MAX_AGE: Span = Span::secs(10);
