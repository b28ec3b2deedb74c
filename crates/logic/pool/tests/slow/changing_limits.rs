//! Tests a pool on a cluster that suspends jobs and never starts wide ones, while the user changes
//! the limits. The user wants as many tasks to run as the limits allow, and no task to be killed
//! (guarantee B1).

use std::collections::{BTreeMap, BTreeSet};

use muster_pool::{
    BatchSystem, Definition, JobListing, ListedJob, ListedState, Pool, SiteShare, WorkerUse,
};
use muster_proto::Resources;
use muster_proto::rng::Rng;
use muster_proto::wire::WaitingTasks;

#[test]
fn b1_a_pool_follows_its_limits_and_counts_only_jobs_that_work() {
    for seed in 0..100 {
        let rng = &mut Rng::new(seed);
        let mut cluster = Cluster::new();
        for phase in 0..8 {
            cluster.definition.max_workers = 2 + rng.below(11) as u32;
            let site_max = rng.permille(300).then(|| 2 + rng.below(6) as usize);
            cluster.pool.site_share = site_max.map(|jobs| SiteShare { free: jobs, kept: jobs });
            cluster.wide_tasks = *rng.pick(&[0, 3, 50]);
            cluster.narrow_tasks = *rng.pick(&[0, 1, 2, 100, 100]);
            cluster.jobs.values_mut().for_each(|job| job.is_suspended = false);
            cluster.run_for(600);
            let limit = site_max.unwrap_or(usize::MAX).min(cluster.definition.max_workers as usize);
            let suspended = cluster.jobs.values_mut().find(|job| job.task_end.is_some());
            let suspended = suspended.filter(|_| limit > 2 && rng.permille(400));
            let unusable = usize::from(cluster.wide_tasks > 0) + usize::from(suspended.is_some());
            if let Some(job) = suspended {
                (job.is_suspended, job.task_end) = (true, None);
            }
            cluster.run_for(300);
            let submitted = cluster.submitted;
            cluster.run_for(300);

            let situation =
                format!("seed {seed}, phase {phase}, limit {limit}: {:?}", cluster.jobs);
            assert!(cluster.jobs.len() <= limit, "too many jobs; {situation}");
            let possible = cluster.narrow_tasks.min(limit - unusable);
            assert!(cluster.running() >= possible, "{possible} tasks could run; {situation}");
            assert_eq!(cluster.submitted, submitted, "jobs are replaced in a circle; {situation}");
        }
    }
}

/// A cluster that starts one-core jobs after ten seconds, and wider jobs never.
struct Cluster {
    definition: Definition,
    pool: Pool,
    now: u64,
    jobs: BTreeMap<u64, ClusterJob>,
    submitted: u64,
    /// The number of four-core tasks, which are first in the queue.
    wide_tasks: u64,
    /// The number of unfinished one-core tasks. A new task replaces each one that ends.
    narrow_tasks: usize,
}

#[derive(Debug)]
struct ClusterJob {
    start: Option<u64>,
    task_end: Option<u64>,
    last_task_at: u64,
    is_suspended: bool,
}

impl Cluster {
    fn new() -> Cluster {
        Cluster {
            definition: Definition {
                idle_ms: 60_000,
                ..Definition::new("p", "0a", BatchSystem::Slurm)
            },
            pool: Pool::default(),
            now: 1_700_000_000_000,
            jobs: BTreeMap::new(),
            submitted: 0,
            wide_tasks: 0,
            narrow_tasks: 0,
        }
    }

    fn running(&self) -> usize {
        self.jobs.values().filter(|job| job.task_end.is_some()).count()
    }

    fn run_for(&mut self, seconds: u64) {
        for _ in 0..seconds / 2 {
            self.now += 2_000;
            let workers = self.run_tasks();
            self.pool.observe(self.now, &self.definition, &workers);
            self.follow_plan();
        }
    }

    /// Ends and starts tasks, and returns the connected workers.
    fn run_tasks(&mut self) -> BTreeMap<String, WorkerUse> {
        let now = self.now;
        let idle_ms = self.definition.idle_ms;
        for job in self.jobs.values_mut() {
            job.task_end.take_if(|end| *end <= now);
        }
        let mut waiting = self.narrow_tasks.saturating_sub(self.running());
        let retired = BTreeSet::from_iter(self.pool.retired_jobs());
        let mut workers = BTreeMap::new();
        self.jobs.retain(|number, job| {
            let Some(start) = job.start.filter(|start| *start <= now && !job.is_suspended) else {
                return true;
            };
            if job.task_end.is_none() && waiting > 0 && !retired.contains(number) {
                (job.task_end, waiting) = (Some(now + 40_000), waiting - 1);
            }
            job.last_task_at = job.task_end.unwrap_or(job.last_task_at.max(start));
            let tasks = job.task_end.is_some().into();
            workers.insert(self.definition.job_name(*number), WorkerUse { slots: 1, tasks });
            now < job.last_task_at + idle_ms
        });
        workers
    }

    fn follow_plan(&mut self) {
        let narrow_waiting = self.narrow_tasks.saturating_sub(self.running()) as u64;
        let waiting = [(4, self.wide_tasks), (1, narrow_waiting)].map(|(cores, count)| {
            WaitingTasks { resources: Resources::cores(cores), count, ..WaitingTasks::default() }
        });
        let plan = self.pool.plan(self.now, &self.definition, &waiting);
        for number in plan.submit {
            let is_allowed = self.pool.jobs[&number].shape.cores_milli <= 1_000;
            let start = is_allowed.then_some(self.now + 10_000);
            let job = ClusterJob { start, task_end: None, last_task_at: 0, is_suspended: false };
            self.jobs.insert(number, job);
            self.submitted += 1;
            self.pool.record_submission(number, Ok(number.to_string().into()));
        }
        for number in plan.cancel.iter().chain(&plan.kill) {
            let job = self.jobs.remove(number);
            assert!(job.is_none_or(|job| job.task_end.is_none()), "job {number} had a task");
        }
        if plan.list {
            let jobs = self.jobs.iter().map(|(number, job)| ListedJob {
                name: self.definition.job_name(*number),
                id: number.to_string(),
                cluster: None,
                state: match job.start {
                    Some(start) if start <= self.now => ListedState::Running,
                    _ => ListedState::Waiting,
                },
                reason: String::new(),
                granted: None,
            });
            let listing = JobListing { jobs: jobs.collect(), ..JobListing::default() };
            self.pool.apply_listing(self.now, &self.definition, Ok(listing));
        }
    }
}
