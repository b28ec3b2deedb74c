//! Pools that start workers only when tasks are waiting. They use the decision logic of `muster
//! pool` with a simulated batch system.
//!
//! Each worker runs in a batch job. The decision logic knows the job by its job number. The
//! simulated batch system calls the same job a "pilot" and knows it by an index.

use std::collections::BTreeMap;

use muster_pool::{
    BatchSystem, Definition, JobListing, JobTime, ListedJob, ListedState, Pool, PoolPlan, WorkerUse,
};
use muster_proto::counted::{Counted, CountedWorker};
use muster_proto::fit::{WorkerLimits, usable_time};
use muster_proto::nodes::OWNED_JOB_IDLE_MAX;
use muster_proto::rng::Rng;
use muster_proto::rng::to_unit_interval;
use muster_proto::wire::WaitingTasks;
use muster_proto::{Resources, Span, Time};

use crate::actor::ActorId;
use crate::scenario::{OnDemandSpec, PoolSpec};

/// A pool that starts workers on demand, as `muster pool` does.
#[derive(Debug)]
pub(super) struct OnDemandPool {
    /// The process that polls the foreman or masters for the number of waiting tasks.
    pub demand_reader: ActorId,
    definition: Definition,
    /// The resources of one node, which is the most that a job can get.
    node: Resources,
    /// The decision logic of `muster pool`.
    planner: Pool,
    /// The index of each job's pilot, by job number.
    pub pilot_indices: BTreeMap<u64, usize>,
    /// The probability that the batch system refuses a job.
    refusal_chance: f64,
    /// The probability that a request to the batch system, or its reply, is lost.
    message_loss_chance: f64,
    rng: Rng,
}

/// The state of a pilot, as the batch system knows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct PilotState {
    /// Whether the pilot's worker is running. Otherwise the pilot waits in the queue.
    pub is_up: bool,
    /// The number of tasks that the worker is running.
    pub tasks: u32,
    pub shape: Resources,
}

/// What the batch system is asked to do.
#[derive(Debug, Default)]
pub(super) struct Requests {
    /// The jobs to queue, each with its number and what its worker offers.
    pub submit: Vec<(u64, CountedWorker)>,
    /// Jobs to cancel.
    pub cancel: Vec<u64>,
}

impl OnDemandPool {
    pub fn new(
        spec: &PoolSpec,
        on_demand: &OnDemandSpec,
        reader: ActorId,
        rng: Rng,
    ) -> OnDemandPool {
        let to_ms = |time: crate::scenario::Duration| time.0.0 / 1_000;
        let fixed_shape = (!on_demand.sizes_jobs).then(|| spec.shape());
        let definition = Definition {
            min_workers: on_demand.min_workers,
            max_workers: on_demand.max_workers,
            backlog: on_demand.backlog,
            queue_time_ms: to_ms(on_demand.queue_time),
            time_limit_ms: spec.walltime.map(to_ms),
            idle_ms: to_ms(on_demand.idle),
            cores_milli: fixed_shape.map(|shape| shape.cores_milli),
            gpus: fixed_shape.map(|shape| shape.gpus),
            memory_bytes: fixed_shape.map(|shape| shape.memory_bytes),
            disk_bytes: Some(spec.disk.0),
            ..Definition::new(&spec.name, "sim", BatchSystem::Slurm)
        };
        OnDemandPool {
            demand_reader: reader,
            definition,
            node: spec.shape(),
            planner: Pool::default(),
            pilot_indices: BTreeMap::new(),
            refusal_chance: on_demand.refusal_chance,
            message_loss_chance: on_demand.silence_chance,
            rng,
        }
    }

    /// Returns how many more workers the pool can provide, including pending workers.
    pub fn remaining_capacity(&self, now: Time) -> u32 {
        // The pool may have suspended its submissions, for example after failures.
        if self.planner.hold.is_blocking(wall_ms(now)) {
            0
        } else {
            self.planner.startable_workers(wall_ms(now), &self.definition)
        }
    }

    /// Returns the size that the pool may reach.
    pub fn limit(&self) -> muster_proto::wire::PoolLimit {
        self.planner.limit(&self.definition, u32::MAX)
    }

    /// Returns the pilots that should get no more tasks.
    pub fn retired_pilots(&self) -> impl Iterator<Item = usize> {
        self.planner.retired_jobs().filter_map(|job| self.pilot_indices.get(&job).copied())
    }

    /// Returns whether a job's worker exits when it is idle.
    pub fn leaves_when_idle(&self, job: u64) -> bool {
        self.planner.jobs.get(&job).is_none_or(|job| !job.stays_when_idle)
    }

    /// Decides which jobs to submit and cancel. Some requests to the batch system, and some
    /// replies, are lost at random.
    ///
    /// # Panics
    /// Panics if there are more jobs than allowed, or if a job is submitted twice.
    pub fn decide(
        &mut self,
        now: Time,
        waiting: &[WaitingTasks],
        pilots_by_job: &BTreeMap<u64, PilotState>,
    ) -> Requests {
        let now = wall_ms(now);
        let running = pilots_by_job.iter().filter(|(_, pilot)| pilot.is_up);
        let workers = running.map(|(job, pilot)| {
            let slots = pilot.shape.cores_milli / 1_000;
            let tasks = pilot.tasks;
            (self.definition.job_name(*job), WorkerUse { slots, tasks })
        });
        let workers = workers.collect();
        self.planner.observe(now, &self.definition, &workers);
        self.report_new_workers(now, pilots_by_job);
        let plan = self.planner.plan(now, &self.definition, waiting);
        let requests = self.submit_and_cancel(now, &plan, pilots_by_job);
        if plan.list {
            let reply = self.list_jobs(pilots_by_job, &requests);
            self.planner.apply_listing(now, &self.definition, reply);
        }
        self.planner.take_events();
        let job_count = pilots_by_job.len() + requests.submit.len();
        let max_workers = self.definition.max_workers as usize;
        assert!(
            job_count <= max_workers,
            "pool {}: {job_count} jobs, and {max_workers} are allowed",
            self.definition.name
        );
        requests
    }

    /// Reports the resources and time limits of the workers that have just connected, as a real
    /// foreman does.
    fn report_new_workers(&mut self, now: u64, pilots_by_job: &BTreeMap<u64, PilotState>) {
        let time = self.definition.time_limit_ms.map(|ms| usable_time(Span::millis(ms)));
        let new = self.planner.jobs.iter().filter(|(_, job)| job.connected_ms == Some(now));
        let samples = Vec::from_iter(new.filter_map(|(number, job)| {
            let layout = job.request().layout();
            let limits = WorkerLimits {
                shape: pilots_by_job.get(number)?.shape,
                counted: layout
                    .map(|layout| layout.added_to(&Counted::NONE, true))
                    .unwrap_or_default(),
                time,
                ..WorkerLimits::default()
            };
            Some((self.definition.job_name(*number), limits))
        }));
        self.planner.record_samples(now, &self.definition, &samples);
    }

    /// Returns the resources that a job gets, or `None` if its request fits no node. A job that
    /// requests no memory gets memory in proportion to its cores.
    fn grant(&self, requested: Resources) -> Option<Resources> {
        let node = self.node;
        // Round the node's memory up to whole MiB, because requests are rounded up too.
        let fits = requested.cores_milli <= node.cores_milli
            && requested.gpus <= node.gpus
            && requested.memory_bytes <= node.memory_bytes.next_multiple_of(1 << 20);
        fits.then(|| Resources {
            memory_bytes: match requested.memory_bytes {
                0 => {
                    node.memory_bytes / u64::from(node.cores_milli)
                        * u64::from(requested.cores_milli)
                }
                bytes => bytes.min(node.memory_bytes),
            },
            disk_bytes: node.disk_bytes,
            ..requested
        })
    }

    fn submit_and_cancel(
        &mut self,
        now: u64,
        plan: &PoolPlan,
        pilots_by_job: &BTreeMap<u64, PilotState>,
    ) -> Requests {
        let mut requests = Requests::default();
        for job in &plan.submit {
            assert!(!pilots_by_job.contains_key(job), "job {job} is submitted twice");
            let Some(shape) = self.grant(self.planner.jobs[job].shape) else {
                self.planner.record_refusal(now, &self.definition, *job, "no node is large enough");
                continue;
            };
            let is_refused = self.draw_chance(self.refusal_chance);
            if !is_refused {
                let worker = match self.planner.jobs[job].request().layout() {
                    Some(layout) => CountedWorker {
                        shape: layout.total(&shape),
                        counted: layout.added_to(&Counted::NONE, true),
                    },
                    None => CountedWorker { shape, counted: Counted::NONE },
                };
                requests.submit.push((*job, worker));
            }
            // The planner sees the same error whether the job was refused, or was queued and the
            // reply was lost.
            let reply = if is_refused || self.draw_chance(self.message_loss_chance) {
                Err("no answer".to_owned())
            } else {
                Ok(job.to_string().into())
            };
            self.planner.record_submission(*job, reply);
        }
        for job in plan.cancel.iter().chain(&plan.kill) {
            if !self.draw_chance(self.message_loss_chance) {
                requests.cancel.push(*job);
            }
        }
        requests
    }

    /// Simulates asking the batch system for its jobs, as with `squeue`.
    fn list_jobs(
        &mut self,
        pilots_by_job: &BTreeMap<u64, PilotState>,
        requests: &Requests,
    ) -> Result<JobListing, String> {
        if self.draw_chance(self.message_loss_chance) {
            return Err("no answer".to_owned());
        }
        let queued = requests.submit.iter().map(|(job, _)| (*job, false));
        let existing = pilots_by_job.iter().map(|(job, pilot)| (*job, pilot.is_up));
        let jobs = existing.chain(queued).map(|(job, is_running)| ListedJob {
            granted: None,
            name: self.definition.job_name(job),
            id: job.to_string(),
            cluster: None,
            state: if is_running { ListedState::Running } else { ListedState::Waiting },
            reason: String::new(),
        });
        Ok(JobListing { jobs: jobs.collect(), ..JobListing::default() })
    }

    fn draw_chance(&mut self, chance: f64) -> bool {
        chance > 0.0 && to_unit_interval(self.rng.next()) < chance
    }

    /// Returns a breakdown of the time that the pool's jobs have used.
    pub fn time(&self) -> JobTime {
        self.planner.time()
    }

    /// Returns how long a job's worker may be idle before it leaves.
    pub fn idle_ms(&self, job: u64) -> u64 {
        let is_owned = self.planner.jobs.get(&job).is_some_and(|job| job.owned_nodes > 0);
        let limit_ms = if is_owned { OWNED_JOB_IDLE_MAX.0 / 1_000 } else { u64::MAX };
        self.definition.idle_ms.min(limit_ms)
    }
}

/// Converts virtual time to a pool's wall-clock time. Adds 1, because a pool treats 0 as unset.
fn wall_ms(now: Time) -> u64 {
    1 + now.0 / 1_000
}
