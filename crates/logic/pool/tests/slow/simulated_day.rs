//! Simulates a pool for a day against a batch system that answers late, wrongly or not at all. Also
//! tests host selection and job sizing.

use std::collections::{BTreeMap, BTreeSet};

use muster_pool::{
    BatchSystem, Definition, Desired, JobEvent, JobId, JobListing, JobTime, ListedJob, ListedState,
    Pool, PoolPlan, WorkerUse,
};
use muster_proto::rng::Rng;
use muster_proto::wire::WaitingTasks;
use muster_proto::{Resources, Span};

fn definition() -> Definition {
    Definition {
        max_workers: 40,
        queue_time_ms: 3_600_000,
        time_limit_ms: Some(2_400_000),
        ..Definition::new("slurm", "0a1b2c", BatchSystem::Slurm)
    }
}

/// The true state of a job in the simulated batch system.
struct SimulatedJob {
    starts_ms: u64,
    ends_ms: u64,
    /// When the worker's current task ends, or 0 if the worker is idle.
    task_until_ms: u64,
    idle_since_ms: u64,
}

struct FakeBatchSystem {
    rng: Rng,
    jobs: BTreeMap<u64, SimulatedJob>,
    submitted: BTreeSet<u64>,
    waiting_tasks: u64,
    completed_tasks: u64,
}

impl FakeBatchSystem {
    fn one_in(&mut self, n: u64) -> bool {
        self.rng.below(n) == 0
    }

    /// Usually accepts the job. Occasionally returns an error, either with or without having
    /// accepted it.
    fn submit(&mut self, now: u64, number: u64) -> Result<String, String> {
        assert!(self.submitted.insert(number), "job {number} is submitted twice");
        if self.one_in(100) {
            return Err("no answer".to_owned());
        }
        // A job is queued for up to 5 minutes, and then runs until its 40-minute time limit.
        let starts_ms = now + 1_000 * self.rng.below(300);
        let ends_ms = starts_ms + 2_400_000;
        let job = SimulatedJob {
            starts_ms,
            // Some jobs are preempted, possibly before their worker starts.
            ends_ms: match self.rng.below(20) {
                0 => starts_ms + 1_000 * self.rng.below(2_400),
                _ => ends_ms,
            },
            task_until_ms: 0,
            idle_since_ms: starts_ms,
        };
        self.jobs.insert(number, job);
        if self.one_in(50) { Err("no answer".to_owned()) } else { Ok(number.to_string()) }
    }

    fn list(&mut self, now: u64, definition: &Definition) -> Result<JobListing, String> {
        if self.one_in(50) {
            return Err("no answer".to_owned());
        }
        let omits_a_job = self.one_in(50);
        let jobs = self.jobs.iter().map(|(number, job)| ListedJob {
            granted: None,
            name: definition.job_name(*number),
            id: number.to_string(),
            state: if job.starts_ms > now { ListedState::Waiting } else { ListedState::Running },
            cluster: None,
            reason: String::new(),
        });
        let mut jobs: Vec<ListedJob> = jobs.collect();
        if omits_a_job && !jobs.is_empty() {
            let missing = self.rng.below(jobs.len() as u64) as usize;
            jobs.remove(missing);
        }
        Ok(JobListing { jobs, ..JobListing::default() })
    }

    /// Ends due jobs and tasks, and assigns waiting tasks. Returns the connected workers.
    fn advance(&mut self, now: u64, definition: &Definition) -> BTreeMap<String, WorkerUse> {
        self.jobs.retain(|_, job| now < job.ends_ms);
        let mut workers = BTreeMap::new();
        for (number, job) in &mut self.jobs {
            // A worker takes 2 s to connect.
            if now < job.starts_ms + 2_000 {
                continue;
            }
            if job.task_until_ms != 0 && now >= job.task_until_ms {
                self.completed_tasks += 1;
                job.task_until_ms = 0;
                job.idle_since_ms = now;
            }
            if job.task_until_ms == 0 && self.waiting_tasks > 0 {
                self.waiting_tasks -= 1;
                job.task_until_ms = now + 120_000;
            }
            if job.task_until_ms == 0 && now >= job.idle_since_ms + definition.idle_ms {
                job.ends_ms = now;
                continue;
            }
            let tasks = u32::from(job.task_until_ms != 0);
            workers.insert(definition.job_name(*number), WorkerUse { slots: 1, tasks });
        }
        workers
    }

    fn cancel(&mut self, now: u64, plan: &PoolPlan) {
        for number in plan.cancel.iter().chain(&plan.kill) {
            // Lose some cancel requests.
            if !self.one_in(50)
                && let Some(job) = self.jobs.get_mut(number)
            {
                job.ends_ms = now;
            }
        }
    }
}

fn check_invariants(pool: &Pool, batch: &FakeBatchSystem, definition: &Definition, now: u64) {
    let max_jobs = definition.max_workers as usize;
    assert!(batch.jobs.len() <= max_jobs, "{} jobs at {now}", batch.jobs.len());
    let time = pool.time();
    assert_eq!(time.total, time.queued + time.used + time.idle + time.lost);
}

fn simulate_day(seed: u64) -> (Pool, FakeBatchSystem) {
    let mut definition = definition();
    let mut pool = Pool::default();
    let mut batch = FakeBatchSystem {
        rng: Rng::new(seed),
        jobs: BTreeMap::new(),
        submitted: BTreeSet::new(),
        waiting_tasks: 0,
        completed_tasks: 0,
    };
    let mut logged = JobTime::default();
    let mut now = 1_700_000_000_000;
    let end = now + 86_400_000;
    // Run for a day in steps of 2 s, and then allow an hour for removing the pool.
    while now < end + 3_600_000 {
        now += 2_000;
        // 200 tasks arrive about every 15 minutes.
        if now < end && batch.one_in(450) {
            batch.waiting_tasks += 200;
        }
        if now >= end {
            definition.desired = Desired::Removed;
        }
        // Occasionally simulate a restart of the process that manages the pool.
        if batch.one_in(5_000) {
            pool.restart();
        }
        let workers = batch.advance(now, &definition);
        pool.observe(now, &definition, &workers);
        let waiting = WaitingTasks {
            resources: Resources::cores(1),
            span: Span::secs(120),
            count: batch.waiting_tasks,
            ..WaitingTasks::default()
        };
        let plan = pool.plan(now, &definition, std::slice::from_ref(&waiting));
        for number in &plan.submit {
            let answer = batch.submit(now, *number);
            pool.record_submission(*number, answer.map(JobId::from));
        }
        batch.cancel(now, &plan);
        if plan.list {
            let answer = batch.list(now, &definition);
            pool.apply_listing(now, &definition, answer);
        }
        for event in pool.take_events() {
            // Round-trip the event through the log format.
            let line = serde_json::to_string(&event).expect("the event serialises");
            let event: JobEvent = serde_json::from_str(&line).expect("an event");
            logged.apply(&event.change);
        }
        check_invariants(&pool, &batch, &definition, now);
        if now > end && pool.is_gone() {
            break;
        }
    }
    assert_eq!(pool.time(), logged, "the logged events add up to the pool's job time");
    (pool, batch)
}

#[test]
fn unreliable_batch_system_causes_no_lost_or_duplicate_jobs() {
    for seed in 1..=5 {
        let (pool, batch) = simulate_day(seed);
        let remaining = batch.jobs.len();
        assert!(pool.is_gone() && remaining == 0, "seed {seed}: {remaining} jobs are left");
        let time = pool.time();
        println!(
            "seed {seed}: {} jobs, {} tasks, {} waiting, {time:?} {:?}",
            batch.submitted.len(),
            batch.completed_tasks,
            batch.waiting_tasks,
            pool.hold
        );
        assert!(
            batch.submitted.len() > 800
                && batch.completed_tasks > 10_000
                && batch.waiting_tasks < 5_000
        );
        assert!(time.used > time.idle, "{time:?}");
    }
}

#[test]
fn unreachable_host_is_avoided_and_does_not_block_pool_removal() {
    let hosts = ["up", "down"].map(str::to_owned).into();
    let mut definition =
        Definition { system: BatchSystem::Ssh { hosts }, max_workers: 2, ..definition() };
    let mut pool = Pool::default();
    let waiting = WaitingTasks {
        resources: Resources::cores(1),
        span: Span::ZERO,
        count: 9,
        ..WaitingTasks::default()
    };
    let mut submitted = Vec::new();
    let mut now = 1_700_000_000_000;
    for round in 0..200 {
        now += 1_000;
        if round == 100 {
            definition.desired = Desired::Removed;
        }
        let plan = pool.plan(now, &definition, std::slice::from_ref(&waiting));
        for number in &plan.submit {
            let host = pool.jobs[number].host.clone().expect("one of the hosts");
            let answer = match host.as_str() {
                "up" => Ok("7".to_owned()),
                _ => Err("connection refused".to_owned()),
            };
            pool.record_submission(*number, answer.map(JobId::from));
            submitted.push(host);
        }
        if plan.list {
            let is_up = |number: &&u64| pool.jobs[number].host.as_deref() == Some("up");
            let up = pool.jobs.keys().find(is_up).filter(|_| round < 100);
            let jobs = up.map(|number| ListedJob {
                granted: None,
                name: definition.job_name(*number),
                id: "7".to_owned(),
                state: ListedState::Running,
                cluster: None,
                reason: String::new(),
            });
            let listing = JobListing {
                jobs: jobs.into_iter().collect(),
                silent_hosts: BTreeSet::from(["down".to_owned()]),
            };
            pool.apply_listing(now, &definition, Ok(listing));
        }
    }
    assert_eq!(submitted, ["up", "down"], "the unreachable host is tried only once");
    assert!(pool.is_gone());
}

#[test]
fn local_worker_takes_the_whole_host_regardless_of_task_size() {
    let mut definition = Definition { system: BatchSystem::Local, max_workers: 1, ..definition() };
    let task = WaitingTasks {
        resources: Resources { memory_bytes: 1 << 30, gpus: 1, ..Resources::cores(1) },
        span: Span::ZERO,
        count: u64::MAX,
        ..WaitingTasks::default()
    };
    let shape = |definition: &Definition| {
        let mut pool = Pool::default();
        let plan = pool.plan(1, definition, std::slice::from_ref(&task));
        pool.jobs[&plan.submit[0]].shape
    };
    // An empty request means that the worker takes the whole host.
    assert_eq!(shape(&definition), Resources::default());
    definition.system = BatchSystem::Slurm;
    assert_eq!(shape(&definition), task.resources);
}

#[test]
fn jobs_are_submitted_only_if_workers_may_have_the_required_features() {
    let definition = Definition {
        system: BatchSystem::Slurm,
        features: vec!["matlab".to_owned()],
        ..definition()
    };
    let starts_for = |features: &str| {
        let task = WaitingTasks {
            resources: Resources::cores(1),
            span: Span::ZERO,
            count: 1,
            features: features.to_owned(),
            ..WaitingTasks::default()
        };
        let plan = Pool::default().plan(1, &definition, &[task]);
        !plan.submit.is_empty()
    };
    assert!(starts_for("") && starts_for("matlab"));
    // The pool need not declare a CPU feature, because a node may turn out to have it.
    assert!(starts_for("x86-64-v3 matlab"));
    assert!(!starts_for("gaussian") && !starts_for("matlab gaussian"));
}
