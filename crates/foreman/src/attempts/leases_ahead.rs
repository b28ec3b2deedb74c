//! Leases ahead: tasks that wait here for the results of other leases (F8).
//!
//! Such a lease starts when its predecessors have succeeded at this site and their results are
//! durable. It is returned when one of them ends in another way. So a waiting lease always has a
//! lease of each missing predecessor beside it. Whether its result counts is for its master to say.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::limits::BODY_BYTES_MAX;
use muster_proto::outcome::{Loss, RunResult};
use muster_proto::task::{Dependency, MadeInput};
use muster_proto::{AttemptId, AttemptNo, Epoch, Span, TaskId, TaskKey, Time};
use muster_sched::{ChildId, RunClock};

use crate::attempts::leases::{AssignedTask, Lease, LeaseStage, LeasedTask};
use crate::{Effect, Foreman};

/// The leases that wait for others.
#[derive(Debug, Default)]
pub(crate) struct Successors {
    /// Each predecessor with a task of the same master that waits for it.
    waiting: BTreeSet<(TaskKey, TaskId)>,
    /// The attempts that have followed each spooled result, for recalls that come too late for it.
    followed: BTreeMap<TaskKey, Vec<AttemptId>>,
    /// Attempts whose predecessor has gone.
    orphaned: Vec<AttemptId>,
    /// Leases that a foreman below may take ahead.
    forwardable: Vec<TaskKey>,
    /// Whether a result was followed that is not recorded yet.
    has_followed: bool,
}

impl Successors {
    /// Returns the tasks that wait for a task.
    fn of(&self, key: TaskKey) -> impl Iterator<Item = TaskKey> {
        let range = (key, TaskId(0))..=(key, TaskId(u64::MAX));
        let waiting = self.waiting.range(range);
        waiting.map(move |&(_, task)| TaskKey { task, ..key })
    }

    /// Whether a task waits for this one.
    pub fn is_awaited(&self, key: TaskKey) -> bool {
        !self.waiting.is_empty() && self.of(key).next().is_some()
    }

    /// Returns whether a result was followed since the last call.
    pub fn take_has_followed(&mut self) -> bool {
        std::mem::take(&mut self.has_followed)
    }

    /// Takes the attempts that have followed the result of a task.
    pub fn take_followers(&mut self, key: TaskKey) -> Vec<AttemptId> {
        self.followed.remove(&key).unwrap_or_default()
    }

    /// Notes that a lease waits, and has its own inputs.
    pub fn note_staged(&mut self, key: TaskKey) {
        self.forwardable.push(key);
    }

    /// Notes that a child has got a lease.
    pub fn note_placed(&mut self, key: TaskKey) {
        if !self.waiting.is_empty() {
            let successors: Vec<TaskKey> = self.of(key).collect();
            self.forwardable.extend(successors);
        }
    }
}

impl Foreman {
    /// Makes a new lease wait for its predecessors, and gives it the results that are here.
    pub(crate) fn await_predecessors(&mut self, now: Time, key: TaskKey, out: &mut Vec<Effect>) {
        let predecessors = self.predecessors(key);
        let is_known = |it: &TaskKey| {
            it.task < key.task && (self.leases.contains_key(it) || self.spooled(*it).is_some())
        };
        // Its inputs must not take the space that a predecessor needs (X7).
        if self.admission.is_limited() || !predecessors.iter().all(is_known) {
            return self.lose_lease(key, Loss::Returned);
        }
        let pairs = predecessors.iter().map(|it| (*it, key.task));
        self.successors.waiting.extend(pairs);
        self.stage(key, out);
        for predecessor in predecessors {
            if !self.leases.contains_key(&predecessor)
                && let Some(attempt) = self.spooled(predecessor)
            {
                let ran = self.spool.results[&attempt].clone();
                self.follow(now, key, attempt, &ran, None, out);
                self.journal.hold_assignments();
            }
        }
    }

    /// Gives a result of `child` that is about to be spooled to the leases that wait for it.
    pub(crate) fn follow_result(
        &mut self,
        now: Time,
        child: ChildId,
        attempt: AttemptId,
        ran: &RunResult,
        out: &mut Vec<Effect>,
    ) {
        if ran.result.is_ok() && self.successors.is_awaited(attempt.key) {
            for key in Vec::from_iter(self.successors.of(attempt.key)) {
                self.follow(now, key, attempt, ran, Some(child), out);
            }
        }
    }

    /// Ends the wait of a lease for one predecessor, which has succeeded at `source`.
    fn follow(
        &mut self,
        now: Time,
        key: TaskKey,
        predecessor: AttemptId,
        ran: &RunResult,
        source: Option<ChildId>,
        out: &mut Vec<Effect>,
    ) {
        let Some(lease) = self.leases.get_mut(&key) else {
            return;
        };
        let (attempt_no, holder) = (lease.attempt_no, lease.holder());
        let LeasedTask::Assigned(task) = &mut lease.task else {
            return;
        };
        // A foreman below follows the results of its own site.
        let made = made_inputs(task, predecessor.key.task, ran);
        let Some(made) = made.filter(|_| holder.is_none() || holder == source) else {
            return self.lose_lease(key, Loss::Returned);
        };
        let reader = source.filter(|_| !made.is_empty());
        self.cache.release_inputs(key, &task.template, &task.body);
        let producer = predecessor.key.task;
        task.body.dependencies.retain(|it| it.last != producer);
        let progress = task.body.progress.get_or_insert_default();
        progress.made_inputs.extend(made);
        if let Some(lease) = &mut progress.lease_ahead {
            lease.follow(producer, Some((predecessor.attempt_no, ran)));
        }
        self.successors.waiting.remove(&(predecessor.key, key.task));
        let followers = self.successors.followed.entry(predecessor.key);
        followers.or_default().push(AttemptId { key, attempt_no });
        self.successors.has_followed = true;
        if let Some(child) = holder {
            let link = self.parents.link_to(key.master);
            self.cache
                .request_inputs(key, &task.template, &task.body, link, out);
            if task.body.dependencies.is_empty() {
                self.start_forwarded(now, key, child);
            }
            return;
        }
        if let Some(child) = reader {
            self.sched.prefer(key, child);
        }
        self.stage(key, out);
    }

    /// Notes that a lease has ended: it waits no longer, and those that still wait for it are returned.
    pub(crate) fn end_waits(&mut self, key: TaskKey, lease: &Lease) {
        if self.successors.waiting.is_empty() {
            return;
        }
        for dependency in lease.dependencies() {
            let task = dependency.last;
            let pair = (TaskKey { task, ..key }, key.task);
            self.successors.waiting.remove(&pair);
        }
        let attempt = |key| {
            let attempt_no = self.leases.get(&key)?.attempt_no;
            Some(AttemptId { key, attempt_no })
        };
        let orphaned: Vec<AttemptId> = self.successors.of(key).filter_map(attempt).collect();
        self.successors.orphaned.extend(orphaned);
    }

    /// Returns the leases whose predecessors have gone, and those that wait for them.
    pub(crate) fn return_orphaned(&mut self) {
        while let Some(attempt) = self.successors.orphaned.pop() {
            if self.has_lease(attempt) && !self.leases[&attempt.key].dependencies().is_empty() {
                self.lose_lease(attempt.key, Loss::Returned);
            }
        }
    }

    /// Returns all leases that wait for others, because the disk is full.
    pub(crate) fn return_all_waiting(&mut self) {
        let waiting = self.successors.waiting.iter();
        let keys: BTreeSet<TaskKey> = waiting
            .map(|&(key, task)| TaskKey { task, ..key })
            .collect();
        for key in keys {
            self.lose_lease(key, Loss::Returned);
        }
    }

    /// Passes waiting leases on to the foreman below that holds all their predecessors.
    pub(crate) fn forward_waiting(&mut self, out: &mut Vec<Effect>) {
        while let Some(key) = self.successors.forwardable.pop() {
            let Some(child) = self.holder_of_predecessors(key) else {
                continue;
            };
            let class = self.class_of(key);
            if class.is_some_and(|class| self.sched.may_start_alone(class, child))
                && let Some(lease) = self.leases.get_mut(&key)
            {
                lease.stage = LeaseStage::Waiting { child: Some(child) };
                self.children.hold_without_slot(child, key);
                self.assign(child, key.master, &[key], out);
                self.successors.note_placed(key);
            }
        }
    }

    /// Returns the foreman below that holds all predecessors of a lease that waits here.
    fn holder_of_predecessors(&self, key: TaskKey) -> Option<ChildId> {
        let lease = self.leases.get(&key)?;
        let mut holders = lease.dependencies().iter().map(|dependency| {
            let task = dependency.last;
            self.holder_of(TaskKey { task, ..key })
        });
        let child = holders.next()??;
        let may_forward = lease.stage == LeaseStage::Waiting { child: None }
            && self.sched.takes_leases_ahead(child)
            && holders.all(|other| other == Some(child));
        may_forward.then_some(child)
    }

    /// Returns the child that holds a lease or its result.
    fn holder_of(&self, key: TaskKey) -> Option<ChildId> {
        let lease = self.leases.get(&key)?;
        let attempt_no = lease.attempt_no;
        let arriving = self.arrivals.get(AttemptId { key, attempt_no });
        lease.holder().or(arriving.map(|result| result.child))
    }

    /// Gives a slot to a lease that a foreman below has taken ahead, and may start now.
    fn start_forwarded(&mut self, now: Time, key: TaskKey, child: ChildId) {
        let class = self.class_of(key);
        if let Some((class, lease)) = class.zip(self.leases.get_mut(&key)) {
            lease.stage = LeaseStage::Leased { child };
            lease.clock = RunClock::start(now, Span::ZERO);
            if !self.arrivals.has_task_from(key, child) {
                self.children.release_without_slot(child, key);
            }
            self.children.mark_held(child, key);
            self.sched.adopt(key, class, child);
            self.sched.note_start_ahead(child);
            self.attempts.add_lease();
        }
    }

    /// Whether a foreman below holds this attempt ahead.
    pub(crate) fn is_forwarded(&self, attempt: AttemptId, child: ChildId) -> bool {
        let stage = LeaseStage::Waiting { child: Some(child) };
        self.has_lease(attempt) && self.leases[&attempt.key].stage == stage
    }

    /// Returns the tasks for which a lease waits, each once.
    fn predecessors(&self, key: TaskKey) -> BTreeSet<TaskKey> {
        let lease = self.leases.get(&key).into_iter();
        let tasks = lease.flat_map(Lease::dependencies).map(|it| it.last);
        tasks.map(|task| TaskKey { task, ..key }).collect()
    }

    /// Returns the last attempt at a task whose success is in the spool.
    fn spooled(&self, key: TaskKey) -> Option<AttemptId> {
        let attempt = |epoch, n| AttemptId {
            key,
            attempt_no: AttemptNo { epoch, n },
        };
        let all = attempt(Epoch(0), 0)..=attempt(Epoch(u32::MAX), u32::MAX);
        let mut results = self.spool.results.range(all);
        let (attempt, _) = results.rfind(|(_, ran)| ran.result.is_ok())?;
        Some(*attempt)
    }

    pub(crate) fn check_successors(&self) {
        for &(predecessor, task) in &self.successors.waiting {
            let key = TaskKey {
                task,
                ..predecessor
            };
            assert!(
                self.predecessors(key).contains(&predecessor),
                "{key} has a lease that waits for {predecessor}"
            );
            let is_orphaned = self.successors.orphaned.iter().any(|it| it.key == key);
            assert!(
                is_orphaned || self.leases.contains_key(&predecessor),
                "{key} waits only for leases"
            );
        }
    }
}

/// Returns the inputs that a task gets of a result; none if one is missing, or they are too many.
fn made_inputs(task: &AssignedTask, producer: TaskId, ran: &RunResult) -> Option<Vec<MadeInput>> {
    let is_met = |it: &&Dependency| it.last == producer;
    let met = task.body.dependencies.iter().filter(is_met);
    let mut made = Vec::new();
    for (output, name) in met.filter_map(|it| it.output().zip(it.input_name())) {
        made.extend(MadeInput::from_outputs(producer, &ran.outputs, output, name).ok()?);
    }
    let weight: usize = made.iter().map(MadeInput::weight).sum();
    (task.template.weight() + task.body.weight() + weight < BODY_BYTES_MAX / 2).then_some(made)
}
