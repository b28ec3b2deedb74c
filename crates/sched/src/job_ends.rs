//! Determines why a worker's batch job ended, so that the masters of its tasks can be told (S2).
//!
//! If a worker reaches the time limit that it announced, the reason is already known. Otherwise the
//! worker's pool asks the batch system, and reports the reason seconds or minutes later.

use std::collections::{BTreeMap, VecDeque};

use muster_proto::batch::cut;
use muster_proto::wire::{
    CutAttempt, GrowablePool, JobEnd, JobEndCause, JobEnded, Offer, Pools, job_of_worker,
    pool_of_worker,
};
use muster_proto::{LinkId, MasterId, Role, Span, TaskKey, Time};

use crate::{ChildId, ChildRegistry, Scheduler};

/// Tracks a parent's connected workers, and the workers that recently left while running tasks.
#[derive(Debug, Default)]
pub struct JobEnds {
    /// The connected workers, with the time of their first offer and their memory.
    present: BTreeMap<ChildId, (Time, u64)>,
    /// Pool workers that have left for a reason that is not known yet, oldest first.
    unexplained: VecDeque<LeftWorker>,
    growable: Vec<GrowablePool>,
    explained: Vec<JobEnded>,
}

/// The way in which a worker leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// The worker withdrew its offer.
    Announced,
    /// The link to the worker was lost.
    LinkLost,
}

#[derive(Debug)]
struct LeftWorker {
    name: String,
    since: Time,
    departure: Departure,
    time: Span,
    memory_bytes: u64,
    attempts: Vec<(MasterId, CutAttempt)>,
}

impl JobEnds {
    /// Notes a child's offer of at least one shape.
    pub fn note_offer(&mut self, now: Time, link: LinkId, offer: &Offer, children: &ChildRegistry) {
        let (Some((child, name)), Some((shape, _))) =
            (worker_at(link, children), offer.shapes.first())
        else {
            return;
        };
        // If a departed worker reconnects, it had only lost its link.
        let back = self.unexplained.iter().position(|left| left.name == name);
        let since = back.and_then(|at| self.unexplained.remove(at));
        let since = since.map_or(now, |left| left.since);
        self.present
            .entry(child)
            .or_insert((since, shape.memory_bytes));
    }

    /// Records that the child at `link` is leaving. Call this before its leases end. `describe`
    /// returns the attempt of a task that runs on the child.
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
        let Some((since, memory_bytes)) = self.present.remove(&child) else {
            return;
        };
        let is_at_limit = (sched.end_of(child)).is_some_and(|ends| ends <= now + END_SLACK);
        if !is_at_limit && pool_of_worker(name).is_none() {
            return;
        }
        let running = sched.running_at(child).into_iter();
        let attempts = Vec::from_iter(running.filter_map(|key| Some((key.master, describe(key)?))));
        // After a restart of this process, an adopted attempt is older than its worker's link.
        let Some(longest) = attempts.iter().map(|(_, attempt)| attempt.run_time).max() else {
            return;
        };
        let left = LeftWorker {
            name: name.to_owned(),
            since,
            departure,
            time: now.since(since).max(longest),
            memory_bytes,
            attempts,
        };
        if is_at_limit {
            return self.explain(&left, None);
        }
        if self.unexplained.len() == UNEXPLAINED_MAX {
            self.unexplained.pop_front();
        }
        self.unexplained.push_back(left);
    }

    /// Applies the causes of job ends that a pool has learned from its batch system.
    pub fn accept(&mut self, frame: &Pools) {
        self.growable.clone_from(&frame.growable);
        if frame.ended.is_empty() {
            return;
        }
        let causes =
            BTreeMap::from_iter(frame.ended.iter().map(|ended| (&*ended.job, ended.cause)));
        for left in std::mem::take(&mut self.unexplained) {
            match causes.get(job_of_worker(&left.name)) {
                Some(cause) => self.explain(&left, Some(*cause)),
                None => self.unexplained.push_back(left),
            }
        }
    }

    /// Removes and returns the job ends whose causes are known.
    pub fn take_explained(&mut self) -> Vec<JobEnded> {
        std::mem::take(&mut self.explained)
    }

    /// Makes a frame for each master. Without a `reported` cause, the worker has reached its limit.
    fn explain(&mut self, left: &LeftWorker, reported: Option<JobEndCause>) {
        let cause = reported.unwrap_or(JobEndCause::TimeLimit);
        let pool = pool_of_worker(&left.name);
        let pool = self
            .growable
            .iter()
            .find(|growable| Some(&*growable.name) == pool);
        let may_grow = pool.is_some_and(|pool| match cause {
            JobEndCause::TimeLimit => pool.time,
            JobEndCause::Memory => pool.memory,
            JobEndCause::Preempted | JobEndCause::NodeFailure => false,
        });
        let mut by_master: BTreeMap<MasterId, Vec<CutAttempt>> = BTreeMap::new();
        for (master, attempt) in &left.attempts {
            by_master.entry(*master).or_default().push(*attempt);
        }
        for (master, attempts) in by_master {
            self.explained
                .extend(cut(attempts, |_| 0).into_iter().map(|attempts| JobEnded {
                    master,
                    end: JobEnd {
                        cause,
                        // Round up to whole seconds, because users see this value.
                        time: Span::secs(left.time.0.div_ceil(1_000_000)),
                        memory_bytes: left.memory_bytes,
                    },
                    was_announced: left.departure == Departure::Announced,
                    was_foreseen: reported.is_none(),
                    may_grow,
                    running: u32::try_from(left.attempts.len()).unwrap_or(u32::MAX),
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

/// A worker that leaves this close to its announced end is assumed to have reached its time limit.
/// The slack allows for clock drift.
const END_SLACK: Span = Span::secs(2);
/// Maximum number of departed workers whose reason is still awaited. Enough for all workers of a
/// large job.
const UNEXPLAINED_MAX: usize = 1_024;
