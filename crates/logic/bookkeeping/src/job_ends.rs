//! Determines why a worker's batch job ended, and reports the cause to the masters whose tasks were
//! interrupted. A master needs the cause to recognise a task that is too long or too large for any
//! batch job (guarantee S2).
//!
//! A worker reports its job's time limit in advance. If it leaves at that time, the end was
//! *foreseen* and the cause is obvious. Otherwise the cause comes from the worker's pool. The pool
//! asks the batch system, and reports the cause seconds or minutes later.

use std::collections::{BTreeMap, VecDeque};

use muster_proto::batch::cut;
use muster_proto::wire::{
    CutAttempt, GrowablePool, JobEnd, JobEndCause, JobEnded, Offer, Pools, job_of_worker,
    pool_of_worker,
};
use muster_proto::{LinkId, MasterId, Role, Span, TaskKey, Time};

use crate::ChildRegistry;
use muster_sched::{ChildId, Scheduler};

/// Tracks a parent's connected workers, and the workers that recently left while running tasks.
#[derive(Debug, Default)]
pub struct JobEnds {
    /// For each connected worker: when it first offered resources, and its memory in bytes.
    connected_workers: BTreeMap<ChildId, (Time, u64)>,
    /// Pool workers that have left, and whose pool has not reported the cause yet. Oldest first.
    awaiting_cause: VecDeque<DepartedWorker>,
    /// The pools that may request more time or memory for their jobs.
    growable_pools: Vec<GrowablePool>,
    /// Reports that are ready to be sent to masters.
    ready_reports: Vec<JobEnded>,
}

/// The way in which a worker leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// The worker announced its shutdown by offering no more resources.
    Announced,
    /// The link to the worker was lost.
    LinkLost,
}

#[derive(Debug)]
struct DepartedWorker {
    name: String,
    connected_at: Time,
    departure: Departure,
    job_duration: Span,
    memory_bytes: u64,
    /// The attempts that the departure interrupted, each with its master.
    attempts: Vec<(MasterId, CutAttempt)>,
}

impl JobEnds {
    /// Starts tracking a worker when it offers resources. Ignores foremen and empty offers.
    pub fn note_offer(&mut self, now: Time, link: LinkId, offer: &Offer, children: &ChildRegistry) {
        let (Some((child, name)), Some((shape, _))) =
            (worker_at(link, children), offer.shapes.first())
        else {
            return;
        };
        // A departed worker that reconnects had only lost its link, so drop its departure and keep
        // its original start time.
        let departed_index = self.awaiting_cause.iter().position(|departed| departed.name == name);
        let departed = departed_index.and_then(|index| self.awaiting_cause.remove(index));
        let since = departed.map_or(now, |departed| departed.connected_at);
        self.connected_workers.entry(child).or_insert((since, shape.memory_bytes));
    }

    /// Records that the child at `link` is leaving. Call this before the child's leases end. For
    /// each running task, `describe` returns the attempt that the departure interrupts.
    pub fn note_departure(
        &mut self,
        now: Time,
        link: LinkId,
        departure: Departure,
        children: &ChildRegistry,
        sched: &Scheduler,
        describe: impl Fn(TaskKey) -> Option<CutAttempt>,
    ) {
        let Some((child, name)) = worker_at(link, children) else {
            return;
        };
        let Some((since, memory_bytes)) = self.connected_workers.remove(&child) else {
            return;
        };
        let is_at_time_limit = (sched.end_of(child)).is_some_and(|ends| ends <= now + END_SLACK);
        // Without a pool, nothing can ask the batch system why the worker left early.
        if !is_at_time_limit && pool_of_worker(name).is_none() {
            return;
        }
        let running = sched.running_at(child).into_iter();
        let attempts = Vec::from_iter(running.filter_map(|key| Some((key.master, describe(key)?))));
        // The job lasted at least as long as its longest attempt. The time since the worker
        // connected can be shorter, if this master or foreman has restarted meanwhile.
        let Some(longest_run_time) = attempts.iter().map(|(_, attempt)| attempt.run_time).max()
        else {
            return;
        };
        let departed = DepartedWorker {
            name: name.to_owned(),
            connected_at: since,
            departure,
            job_duration: now.since(since).max(longest_run_time),
            memory_bytes,
            attempts,
        };
        if is_at_time_limit {
            return self.queue_reports(&departed, None);
        }
        if self.awaiting_cause.len() == AWAITING_CAUSE_MAX {
            self.awaiting_cause.pop_front();
        }
        self.awaiting_cause.push_back(departed);
    }

    /// Matches the ended jobs in a pool's report to departed workers.
    pub fn apply_pool_report(&mut self, frame: &Pools) {
        self.growable_pools.clone_from(&frame.growable);
        if frame.ended.is_empty() {
            return;
        }
        let causes =
            BTreeMap::from_iter(frame.ended.iter().map(|ended| (&*ended.job, ended.cause)));
        for departed in std::mem::take(&mut self.awaiting_cause) {
            match causes.get(job_of_worker(&departed.name)) {
                Some(cause) => self.queue_reports(&departed, Some(*cause)),
                None => self.awaiting_cause.push_back(departed),
            }
        }
    }

    /// Removes and returns the reports that are ready to be sent to masters.
    pub fn take_ready_reports(&mut self) -> Vec<JobEnded> {
        std::mem::take(&mut self.ready_reports)
    }

    /// Queues a `JobEnded` frame for each master. `cause_from_pool` is `None` if the worker left at
    /// the time limit that it had reported.
    fn queue_reports(&mut self, departed: &DepartedWorker, cause_from_pool: Option<JobEndCause>) {
        let cause = cause_from_pool.unwrap_or(JobEndCause::TimeLimit);
        let pool_name = pool_of_worker(&departed.name);
        let pool = self.growable_pools.iter().find(|growable| Some(&*growable.name) == pool_name);
        // Whether the pool's next job may request more of the resource that ran out.
        let may_grow = pool.is_some_and(|pool| match cause {
            JobEndCause::TimeLimit => pool.time,
            JobEndCause::Memory => pool.memory,
            JobEndCause::Preempted | JobEndCause::NodeFailure | JobEndCause::Disk => false,
        });
        let mut by_master: BTreeMap<MasterId, Vec<CutAttempt>> = BTreeMap::new();
        for (master, attempt) in &departed.attempts {
            by_master.entry(*master).or_default().push(*attempt);
        }
        for (master, attempts) in by_master {
            // `cut` splits the list into frames. With a size of 0 per entry, it splits by count.
            self.ready_reports.extend(cut(attempts, |_| 0).into_iter().map(|attempts| JobEnded {
                master,
                end: JobEnd {
                    cause,
                    // Round the microseconds up to whole seconds, because users see this value.
                    time: Span::secs(departed.job_duration.0.div_ceil(1_000_000)),
                    memory_bytes: departed.memory_bytes,
                },
                was_announced: departed.departure == Departure::Announced,
                was_foreseen: cause_from_pool.is_none(),
                may_grow,
                running: u32::try_from(departed.attempts.len()).unwrap_or(u32::MAX),
                attempts,
            }));
        }
    }
}

fn worker_at(link: LinkId, children: &ChildRegistry) -> Option<(ChildId, &str)> {
    let child = children.child_at(link)?;
    let peer = children.peer_of(child)?;
    (peer.role == Role::Worker).then_some((child, &*peer.name))
}

/// A worker that leaves this close to its reported time limit is assumed to have reached it.
/// The slack allows for clock drift.
const END_SLACK: Span = Span::secs(2);
/// The maximum length of `awaiting_cause`. Enough for all workers of a large job.
const AWAITING_CAUSE_MAX: usize = 1_024;
