//! Leases ahead: tasks that are leased to the site before their predecessors have finished. They
//! let the site continue a chain of tasks without the master (guarantee F8).
//!
//! For example, task B reads the output of task A. The master leases both tasks to the site at
//! once. B starts when A has succeeded here and A's result is in the spool. A's outputs then become
//! inputs of B. If A was assigned to a child foreman, B may be *forwarded* to wait there.
//!
//! If A does not succeed here, B is *orphaned* and goes back to the parent, so B never waits for a
//! task that has left the site. If B runs, the master decides whether to accept B's result.

use std::collections::{BTreeMap, BTreeSet};

use muster_bookkeeping::{Cache, ChildRegistry, RunClock};
use muster_proto::limits::BODY_BYTES_MAX;
use muster_proto::outcome::{Loss, RunResult};
use muster_proto::task::{MadeInput, TaskBody, Template};
use muster_proto::{AttemptId, AttemptNo, Epoch, Span, TaskId, TaskKey, Time};
use muster_sched::ChildId;

use crate::attempts::leases::{Lease, LeaseMap, LeaseStage, LeasedTask, SiteLeases};
use crate::attempts::placement;
use crate::durable::journal::SpoolJournal;
use crate::files::staging;
use crate::links::site_links::SiteLinks;
use crate::{Effect, Spool};

/// The leases that wait for the results of other leases.
#[derive(Debug, Default)]
pub(crate) struct Successors {
    /// `(predecessor, successor)` pairs. Both tasks belong to the same master.
    waiting: BTreeSet<(TaskKey, TaskId)>,
    /// For each predecessor whose result is spooled, the successors that have used the result. If a
    /// parent recalls a task that has already finished, the foreman recalls these successors
    /// instead.
    successors_by_result: BTreeMap<TaskKey, Vec<AttemptId>>,
    /// Attempts that still wait for a predecessor whose lease has ended.
    orphaned: Vec<AttemptId>,
    /// Waiting leases that may be forwarded to a child foreman.
    forwardable: Vec<TaskKey>,
    /// Whether a successor has used a result that is not in the journal yet.
    has_used_result: bool,
}

impl Successors {
    /// Returns the tasks that wait for `key`.
    fn successors_of(&self, key: TaskKey) -> impl Iterator<Item = TaskKey> {
        let range = (key, TaskId(0))..=(key, TaskId(u64::MAX));
        let waiting = self.waiting.range(range);
        waiting.map(move |&(_, task)| TaskKey { task, ..key })
    }

    /// Returns whether any task waits for `key`.
    pub fn has_successors(&self, key: TaskKey) -> bool {
        !self.waiting.is_empty() && self.successors_of(key).next().is_some()
    }

    /// Returns whether a successor has used a result since the last call.
    pub fn take_has_used_result(&mut self) -> bool {
        std::mem::take(&mut self.has_used_result)
    }

    /// Removes and returns the successors that have used the result of a task.
    pub fn take_successors(&mut self, key: TaskKey) -> Vec<AttemptId> {
        self.successors_by_result.remove(&key).unwrap_or_default()
    }

    /// Records that a lease is staged: its other inputs have arrived, so it waits only for its
    /// predecessors.
    pub fn note_staged(&mut self, key: TaskKey) {
        self.forwardable.push(key);
    }

    /// Records that a lease was placed at a child, so that its successors may be forwarded.
    pub fn note_placed(&mut self, key: TaskKey) {
        if !self.waiting.is_empty() {
            let successors: Vec<TaskKey> = self.successors_of(key).collect();
            self.forwardable.extend(successors);
        }
    }

    /// Removes an ended lease from the waiting set. Any successors that still wait for this lease
    /// are marked as orphaned, so that they go back to the parent.
    pub fn end_waits(&mut self, by_task: &LeaseMap, key: TaskKey, lease: &Lease) {
        if self.waiting.is_empty() {
            return;
        }
        for dependency in lease.dependencies() {
            let task = dependency.last;
            let pair = (TaskKey { task, ..key }, key.task);
            self.waiting.remove(&pair);
        }
        let attempt = |key| {
            let attempt_no = by_task.get(&key)?.attempt_no;
            Some(AttemptId { key, attempt_no })
        };
        let orphaned: Vec<AttemptId> = self.successors_of(key).filter_map(attempt).collect();
        self.orphaned.extend(orphaned);
    }

    /// Asserts that every awaited predecessor has a lease, unless its successor is marked as
    /// orphaned.
    pub fn check(&self, by_task: &LeaseMap) {
        for &(predecessor, task) in &self.waiting {
            let key = TaskKey { task, ..predecessor };
            assert!(
                predecessors(by_task, key).contains(&predecessor),
                "{key} has a lease that waits for {predecessor}"
            );
            let is_orphaned = self.orphaned.iter().any(|attempt| attempt.key == key);
            assert!(
                is_orphaned || by_task.contains_key(&predecessor),
                "{key} waits only for leases"
            );
        }
    }
}

/// The result of an attempt that leases may wait for.
#[derive(Clone, Copy)]
pub(crate) struct PredecessorResult<'a> {
    pub attempt: AttemptId,
    pub ran: &'a RunResult,
    /// The child that reported the result, or `None` if the result comes from the spool.
    pub source: Option<ChildId>,
}

/// Registers a new lease as waiting for its predecessors, and applies any of their results that are
/// already spooled.
pub(crate) fn await_predecessors(
    now: Time,
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    journal: &mut SpoolJournal,
    key: TaskKey,
    out: &mut Vec<Effect>,
) {
    let awaited = predecessors(&leases.by_task, key);
    let is_known = |predecessor: &TaskKey| {
        predecessor.task < key.task
            && (leases.by_task.contains_key(predecessor)
                || last_spooled_success(journal.spool(), *predecessor).is_some())
    };
    // Give the lease back if a predecessor is unknown. Also give it back if disk space is short:
    // the task's inputs could take the space that a predecessor needs, causing a deadlock
    // (guarantee X7).
    if leases.admission.is_limited() || !awaited.iter().all(is_known) {
        return leases.end_as_lost(cache, links, key, Loss::Returned);
    }
    let pairs = awaited.iter().map(|predecessor| (*predecessor, key.task));
    leases.successors.waiting.extend(pairs);
    staging::stage(leases, cache, &links.parents, key, out);
    for predecessor in awaited {
        if !leases.by_task.contains_key(&predecessor)
            && let Some(attempt) = last_spooled_success(journal.spool(), predecessor)
        {
            let run_result = journal.spool().results[&attempt].clone();
            let result = PredecessorResult { attempt, ran: &run_result, source: None };
            apply_predecessor_result(now, leases, cache, links, key, result, out);
            // Assign no tasks to children until the journal has synced, because the predecessor's
            // result may not be durable yet.
            journal.hold_assignments();
        }
    }
}

/// Gives a result that is about to be spooled to the leases that wait for it.
pub(crate) fn pass_result_to_successors(
    now: Time,
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    result: PredecessorResult<'_>,
    out: &mut Vec<Effect>,
) {
    let predecessor = result.attempt.key;
    if result.ran.result.is_ok() && leases.successors.has_successors(predecessor) {
        for key in Vec::from_iter(leases.successors.successors_of(predecessor)) {
            apply_predecessor_result(now, leases, cache, links, key, result, out);
        }
    }
}

/// Applies a predecessor's successful result to the lease of one successor: removes the dependency
/// and adds the predecessor's outputs as inputs.
fn apply_predecessor_result(
    now: Time,
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
    successor: TaskKey,
    result: PredecessorResult<'_>,
    out: &mut Vec<Effect>,
) {
    let PredecessorResult { attempt: predecessor, ran: run_result, source: reported_by } = result;
    let Some(lease) = leases.by_task.get_mut(&successor) else {
        return;
    };
    let attempt_no = lease.attempt_no;
    let forwarded_to = lease.holder();
    let LeasedTask::Assigned(task) = &mut lease.task else {
        return;
    };
    // Give the lease back if the outputs cannot be used as inputs. Also give it back if it was
    // forwarded to one child but the result came from elsewhere, because a child foreman can only
    // use results from its own site.
    let mut body = task.body.clone();
    let has_new_inputs = follow_predecessor(&task.template, &mut body, predecessor, run_result);
    let Some(has_new_inputs) =
        has_new_inputs.filter(|_| forwarded_to.is_none() || forwarded_to == reported_by)
    else {
        return leases.end_as_lost(cache, links, successor, Loss::Returned);
    };
    let child_with_outputs = reported_by.filter(|_| has_new_inputs);
    cache.release_inputs(successor, &task.template, &task.body);
    task.body = body;
    leases.successors.waiting.remove(&(predecessor.key, successor.task));
    let successors_entry = leases.successors.successors_by_result.entry(predecessor.key);
    successors_entry.or_default().push(AttemptId { key: successor, attempt_no });
    leases.successors.has_used_result = true;
    // The lease was forwarded, so the child foreman starts the task. Only track it here.
    if let Some(child) = forwarded_to {
        let link = links.parents.link_to(successor.master);
        cache.request_inputs(successor, &task.template, &task.body, link, out);
        if task.body.dependencies.is_empty() {
            start_forwarded(now, leases, &mut links.children, successor, child);
        }
        return;
    }
    // Prefer the child that ran the predecessor, because it already has the new inputs.
    if let Some(child) = child_with_outputs {
        leases.sched.prefer(successor, child);
    }
    staging::stage(leases, cache, &links.parents, successor, out);
}

/// Gives back the leases whose predecessors are gone, along with their own successors.
pub(crate) fn return_orphaned(leases: &mut SiteLeases, cache: &mut Cache, links: &mut SiteLinks) {
    while let Some(attempt) = leases.successors.orphaned.pop() {
        if leases.has_lease(attempt) && !leases.by_task[&attempt.key].dependencies().is_empty() {
            leases.end_as_lost(cache, links, attempt.key, Loss::Returned);
        }
    }
}

/// Gives back every lease that waits for a predecessor. Called when the disk is full.
pub(crate) fn return_all_waiting(
    leases: &mut SiteLeases,
    cache: &mut Cache,
    links: &mut SiteLinks,
) {
    let waiting = leases.successors.waiting.iter();
    let keys: BTreeSet<TaskKey> = waiting.map(|&(key, task)| TaskKey { task, ..key }).collect();
    for key in keys {
        leases.end_as_lost(cache, links, key, Loss::Returned);
    }
}

/// Forwards each waiting lease to the child foreman that holds all its predecessors, if there is
/// one.
pub(crate) fn forward_waiting(
    leases: &mut SiteLeases,
    links: &mut SiteLinks,
    journal: &mut SpoolJournal,
    out: &mut Vec<Effect>,
) {
    while let Some(key) = leases.successors.forwardable.pop() {
        let Some(child) = holder_of_predecessors(leases, key) else {
            continue;
        };
        let class = leases.class_of(key);
        if class.is_some_and(|class| leases.sched.may_start_without_master(class, child))
            && let Some(lease) = leases.by_task.get_mut(&key)
        {
            lease.stage = LeaseStage::Waiting { child: Some(child) };
            links.children.hold_without_slot(child, key);
            placement::assign(leases, links, journal, child, key.master, &[key], out);
            leases.successors.note_placed(key);
        }
    }
}

/// Returns the child foreman that holds all predecessors of `key`, if the lease may be forwarded to
/// it.
fn holder_of_predecessors(leases: &SiteLeases, key: TaskKey) -> Option<ChildId> {
    let lease = leases.by_task.get(&key)?;
    let mut holders = lease.dependencies().iter().map(|dependency| {
        let task = dependency.last;
        holder_of(leases, TaskKey { task, ..key })
    });
    let child = holders.next()??;
    let may_forward = lease.stage == LeaseStage::Waiting { child: None }
        && leases.sched.takes_leases_ahead(child)
        && holders.all(|other| other == Some(child));
    may_forward.then_some(child)
}

/// Returns the child that holds a lease or its result.
fn holder_of(leases: &SiteLeases, key: TaskKey) -> Option<ChildId> {
    let lease = leases.by_task.get(&key)?;
    let attempt_no = lease.attempt_no;
    let arriving = leases.arrivals.get(AttemptId { key, attempt_no });
    lease.holder().or(arriving.map(|result| result.child))
}

/// Marks a forwarded lease as running and occupying a slot. Its last predecessor has succeeded, so
/// the child foreman starts the task without a further assignment.
fn start_forwarded(
    now: Time,
    leases: &mut SiteLeases,
    children: &mut ChildRegistry,
    key: TaskKey,
    child: ChildId,
) {
    let class = leases.class_of(key);
    if let Some((class, lease)) = class.zip(leases.by_task.get_mut(&key)) {
        lease.stage = LeaseStage::Leased { child };
        lease.clock = RunClock::start(now, Span::ZERO);
        if !leases.arrivals.has_task_from(key, child) {
            children.release_without_slot(child, key);
        }
        leases.sched.adopt(key, class, child);
        leases.counts.add_lease();
    }
}

/// Returns the tasks that the lease `key` waits for. A `Dependency` is a range of tasks, but the
/// master splits the ranges of a lease ahead into single tasks, so `last` is the only task.
fn predecessors(by_task: &LeaseMap, key: TaskKey) -> BTreeSet<TaskKey> {
    let lease = by_task.get(&key).into_iter();
    let tasks = lease.flat_map(Lease::dependencies).map(|dependency| dependency.last);
    tasks.map(|task| TaskKey { task, ..key }).collect()
}

/// Returns the task's latest successful attempt in the spool.
pub(crate) fn last_spooled_success(spool: &Spool, key: TaskKey) -> Option<AttemptId> {
    let attempt = |epoch, n| AttemptId { key, attempt_no: AttemptNo { epoch, n } };
    let attempt_range = attempt(Epoch(0), 0)..=attempt(Epoch(u32::MAX), u32::MAX);
    let mut results = spool.results.range(attempt_range);
    let (attempt, _) = results.rfind(|(_, run_result)| run_result.result.is_ok())?;
    Some(*attempt)
}

/// Replaces a task's dependencies on `predecessor` with the outputs of its successful execution.
/// Returns whether the task has got inputs, or `None` if one is missing or they would make it too
/// large.
pub(crate) fn follow_predecessor(
    template: &Template,
    body: &mut TaskBody,
    predecessor: AttemptId,
    run_result: &RunResult,
) -> Option<bool> {
    let task = predecessor.key.task;
    let mut new_inputs = Vec::new();
    for dependency in body.dependencies.iter().filter(|dependency| dependency.last == task) {
        new_inputs.extend(MadeInput::from_outputs(task, &run_result.outputs, dependency).ok()?);
    }
    let encoded_bytes: usize = new_inputs.iter().map(MadeInput::weight).sum();
    if template.weight() + body.weight() + encoded_bytes >= BODY_BYTES_MAX / 2 {
        return None;
    }
    body.dependencies.retain(|dependency| dependency.last != task);
    let has_new_inputs = !new_inputs.is_empty();
    let progress = body.progress.get_or_insert_default();
    progress.made_inputs.extend(new_inputs);
    if let Some(lease_ahead) = &mut progress.lease_ahead {
        lease_ahead.follow(task, Some((predecessor.attempt_no, run_result)));
    }
    Some(has_new_inputs)
}
