//! Checks that a task is not leased to a second child while the first may still hold it (M7 and F3
//! in `docs/reference/guarantees.md`).
//!
//! A parent must assume that a child still holds an attempt:
//!
//! - while the link is up,
//! - during the grace period after a disconnect, and
//! - after a master's restart, until the child's inventory has arrived.
//!
//! The checker rebuilds each parent's table of leases from the frames that it observes. A parent
//! may queue a frame (at `queued_at`) and send it only after a journal sync. So a second lease of a
//! held task is at first only a suspected conflict: the cancellation of the first lease may still
//! be queued.
//!
//! A task may be leased ahead. The parent may withdraw such a lease, for example if a predecessor
//! runs at another child.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::limits::{FOREMAN_GRACE, WORKER_GRACE};
use muster_proto::outcome::{AttemptEnd, AttemptReport};
use muster_proto::wire::{Assign, Cancel, Frame, Inventory};
use muster_proto::{AttemptId, AttemptNo, MasterId, Span, TaskKey, TemplateId, Time};

use crate::checkers::{ActorsByRole, Findings};
use muster_sim::actor::{ActorId, Observation, OperatorAction};

/// Mirrors each parent's view of the attempts that its children hold.
#[derive(Debug)]
pub struct LeaseChecker {
    masters: BTreeSet<ActorId>,
    foremen: BTreeSet<ActorId>,
    /// Grace periods that override `FOREMAN_GRACE`, by parent and foreman.
    site_graces: BTreeMap<(ActorId, ActorId), Span>,
    /// The current leases, by parent and task.
    held: BTreeMap<(ActorId, TaskKey), HeldAttempt>,
    /// Attempts listed so far by an incomplete inventory, by parent and child.
    partial_inventories: BTreeMap<(ActorId, ActorId), BTreeSet<AttemptId>>,
    /// When each link came up, by parent and child.
    linked_since: BTreeMap<(ActorId, ActorId), Time>,
    /// For each `(parent, predecessor)`, the leased-ahead tasks that depend on that predecessor.
    successors: BTreeMap<(ActorId, TaskKey), BTreeSet<TaskKey>>,
    suspected_conflicts: Vec<SuspectedConflict>,
    /// The templates that allow stragglers to be aborted. Their tasks are not checked, because they
    /// may be aborted and leased again at any time.
    fast_abort_templates: BTreeSet<(MasterId, TemplateId)>,
}

/// An attempt held by a child.
#[derive(Debug)]
struct HeldAttempt {
    child: ActorId,
    attempt_no: AttemptNo,
    leased_at: Time,
    /// After the child's link is lost, the earliest time at which the task may be leased again.
    grace_ends_at: Option<Time>,
    /// When the parent *adopted* the attempt, that is, learnt of it from an inventory. If the
    /// parent crashes before that is in its journal, it forgets the attempt again.
    adopted_at: Option<Time>,
    /// Whether another child's inventory shows the same task as started. The parent may then
    /// already be cancelling this attempt.
    is_contested: bool,
    /// Whether the attempt was leased before a predecessor had finished.
    is_leased_ahead: bool,
}

impl HeldAttempt {
    fn new(child: ActorId, attempt_no: AttemptNo, leased_at: Time) -> Self {
        Self {
            child,
            attempt_no,
            leased_at,
            grace_ends_at: None,
            adopted_at: None,
            is_contested: false,
            is_leased_ahead: false,
        }
    }
}

/// A task was leased again while an earlier attempt may still be held. This is a violation unless
/// the earlier attempt is cancelled soon.
#[derive(Debug)]
struct SuspectedConflict {
    parent: ActorId,
    child: ActorId,
    earlier: AttemptId,
    later: AttemptNo,
    at: Time,
}

/// How soon the cancellation that clears a `SuspectedConflict` must be sent. Longer than any fsync.
const CANCEL_SENT_WITHIN: Span = Span::secs(30);
/// The maximum time until a record is durable: the fsync in progress, plus the record's own.
const SYNC_MAX: Span = Span::secs(10);

impl LeaseChecker {
    pub(super) fn new(actors: &ActorsByRole) -> Self {
        Self {
            masters: actors.masters.iter().map(|(master, _)| *master).collect(),
            foremen: actors.foremen.iter().copied().collect(),
            site_graces: actors.site_graces.clone(),
            held: BTreeMap::new(),
            partial_inventories: BTreeMap::new(),
            linked_since: BTreeMap::new(),
            successors: BTreeMap::new(),
            suspected_conflicts: Vec::new(),
            fast_abort_templates: BTreeSet::new(),
        }
    }

    pub(super) fn observe(&mut self, observation: &Observation<'_>, findings: &mut Findings<'_>) {
        let now = findings.now;
        match observation {
            Observation::FrameSent {
                from, to, frame: Frame::Assign(assign), queued_at, ..
            } => self.tasks_assigned(*from, *to, assign, *queued_at, now),
            Observation::FrameSent { from, frame: Frame::Cancel(cancel), .. } => {
                self.attempts_cancelled(*from, cancel)
            }
            Observation::FrameReceived { from, to, frame: Frame::Inventory(inventory), .. } => {
                self.inventory_received(*to, *from, inventory, now)
            }
            Observation::FrameReceived { to, frame: Frame::Cancel(cancel), .. } => {
                self.attempts_cancelled(*to, cancel)
            }
            Observation::FrameReceived { to, frame: Frame::Assign(assign), .. } => {
                self.attempts_replaced(*to, assign)
            }
            Observation::FrameReceived { from, to, frame: Frame::Reports(reports), .. } => {
                for report in &reports.reports {
                    self.attempt_reported(*to, *from, reports.master, report);
                }
            }
            Observation::LinkUp { actor, peer } => {
                self.linked_since.insert((*actor, *peer), now);
                self.partial_inventories.remove(&(*actor, *peer));
            }
            Observation::LinkDown { actor, peer } => self.link_lost(*actor, *peer, now),
            // Drop suspicions about a renamed worker, because its parent may have confused it with
            // another worker of the same name.
            Observation::Operated { actor, action: OperatorAction::Rename } => {
                self.suspected_conflicts.retain(|suspect| suspect.child != *actor)
            }
            // Forget a restored master's leases, because its backup lacks the newer ones.
            Observation::Operated { actor, action: OperatorAction::Restore } => {
                self.held.retain(|(parent, _), _| parent != actor)
            }
            Observation::ProcessKilled { actor } => self.process_died(*actor, now),
            _ => {}
        }
        self.check_suspects(findings);
    }

    fn tasks_assigned(
        &mut self,
        parent: ActorId,
        child: ActorId,
        assign: &Assign,
        queued_at: Time,
        now: Time,
    ) {
        let master = assign.master;
        for (id, template) in &assign.templates {
            if template.policy.fast_abort_percent.is_some() {
                self.fast_abort_templates.insert((master, *id));
            }
        }
        for assigned in &assign.tasks {
            let key = TaskKey { master, task: assigned.task };
            if self.fast_abort_templates.contains(&(master, assigned.template)) {
                continue;
            }
            let previous = self.held.get(&(parent, key)).filter(|previous| {
                let is_protected = previous.grace_ends_at.is_none_or(|until| queued_at < until);
                // Allow a new attempt to replace a leased-ahead attempt at the same child. If the
                // parent withdrew the old attempt while the link was down, it could not send a
                // cancellation.
                let is_replaced = previous.is_leased_ahead
                    && previous.grace_ends_at.is_some()
                    && previous.child == child;
                previous.attempt_no != assigned.attempt_no
                    && previous.leased_at <= queued_at
                    && is_protected
                    && !is_replaced
            });
            if let Some(previous) = previous {
                self.suspected_conflicts.push(SuspectedConflict {
                    parent,
                    child: previous.child,
                    earlier: AttemptId { key, attempt_no: previous.attempt_no },
                    later: assigned.attempt_no,
                    at: now,
                });
            }
            for task in assigned.body.dependencies.iter().map(|dependency| dependency.last) {
                let successors = self.successors.entry((parent, TaskKey { task, ..key }));
                successors.or_default().insert(key);
            }
            let lease = HeldAttempt {
                is_leased_ahead: !assigned.body.dependencies.is_empty(),
                ..HeldAttempt::new(child, assigned.attempt_no, queued_at)
            };
            self.held.insert((parent, key), lease);
        }
    }

    /// Forgets a foreman's leases to its children when it receives new attempts of the same tasks.
    fn attempts_replaced(&mut self, foreman: ActorId, assign: &Assign) {
        for assigned in &assign.tasks {
            let key = TaskKey { master: assign.master, task: assigned.task };
            let held = self.held.get(&(foreman, key));
            if held.is_some_and(|held| held.attempt_no != assigned.attempt_no) {
                self.held.remove(&(foreman, key));
            }
        }
    }

    /// Handles a cancellation that a parent sends or a foreman receives. A received cancellation
    /// also ends the lease, because the foreman may be unable to forward it to a disconnected
    /// child.
    fn attempts_cancelled(&mut self, parent: ActorId, cancel: &Cancel) {
        for (task, attempt_no) in &cancel.attempts {
            let key = TaskKey { master: cancel.master, task: *task };
            let earlier = AttemptId { key, attempt_no: *attempt_no };
            self.suspected_conflicts
                .retain(|conflict| (conflict.parent, conflict.earlier) != (parent, earlier));
            self.attempt_ended(parent, earlier);
        }
    }

    /// Handles the news that `child` has run the task `key`. Successors of the task that were
    /// leased ahead to other children may now be invalid, so their leases are forgotten,
    /// recursively.
    fn release_successors(&mut self, parent: ActorId, child: ActorId, key: TaskKey) {
        let mut to_visit = vec![key];
        while let Some(key) = to_visit.pop() {
            for &successor in self.successors.get(&(parent, key)).into_iter().flatten() {
                let held = self.held.get(&(parent, successor));
                if held.is_some_and(|held| held.child != child) {
                    self.held.remove(&(parent, successor));
                    to_visit.push(successor);
                }
            }
        }
    }

    fn attempt_ended(&mut self, parent: ActorId, attempt: AttemptId) {
        let lease_key = (parent, attempt.key);
        if self.held.get(&lease_key).is_some_and(|held| held.attempt_no == attempt.attempt_no) {
            self.held.remove(&lease_key);
        }
    }

    fn attempt_reported(
        &mut self,
        parent: ActorId,
        child: ActorId,
        master: MasterId,
        report: &AttemptReport,
    ) {
        let key = TaskKey { master, task: report.task };
        match report.end {
            // The result of any attempt ends the task's other attempts, even if their children
            // cannot be notified.
            AttemptEnd::Ran(_) => {
                self.held.remove(&(parent, key));
                self.release_successors(parent, child, key);
            }
            AttemptEnd::TooLarge(_) | AttemptEnd::Lost(_) => {
                self.attempt_ended(parent, AttemptId { key, attempt_no: report.attempt_no })
            }
        }
    }

    fn inventory_received(
        &mut self,
        parent: ActorId,
        child: ActorId,
        inventory: &Inventory,
        now: Time,
    ) {
        for held in inventory.held.iter().filter(|held| held.run_time > Span::ZERO) {
            self.release_successors(parent, child, held.attempt.key);
        }
        let listing = self.partial_inventories.entry((parent, child)).or_default();
        for held in &inventory.held {
            let AttemptId { key, attempt_no } = held.attempt;
            listing.insert(held.attempt);
            let adopted = || HeldAttempt {
                adopted_at: Some(now),
                ..HeldAttempt::new(child, attempt_no, now)
            };
            let lease = self.held.entry((parent, key)).or_insert_with(adopted);
            if lease.child != child && held.run_time > Span::ZERO {
                lease.is_contested = true;
                if lease.grace_ends_at.is_some() {
                    // The current holder is disconnected, so the parent may have adopted the listed
                    // attempt instead.
                    *lease = adopted();
                }
            }
            if (lease.child, lease.attempt_no) == (child, attempt_no) {
                // If the grace period has expired, treat the attempt as newly adopted. The parent
                // may have leased the task again, in a frame that is still waiting for its journal.
                if lease.grace_ends_at.take().is_some_and(|until| until <= now) {
                    (lease.leased_at, lease.adopted_at) = (now, Some(now));
                }
            }
        }
        if !inventory.last {
            return;
        }
        let listed = self.partial_inventories.remove(&(parent, child)).unwrap_or_default();
        let Some(linked_at) = self.linked_since.get(&(parent, child)).copied() else {
            return;
        };
        // `settled` means that the inventory lists everything that the child holds. A lease from
        // before the reconnect that it omits has therefore ended.
        if inventory.settled {
            self.held.retain(|(lease_parent, key), lease| {
                let predates_link =
                    *lease_parent == parent && lease.child == child && lease.leased_at < linked_at;
                !predates_link
                    || listed.contains(&AttemptId { key: *key, attempt_no: lease.attempt_no })
            });
        }
    }

    fn link_lost(&mut self, parent: ActorId, child: ActorId, now: Time) {
        self.partial_inventories.remove(&(parent, child));
        self.linked_since.remove(&(parent, child));
        // A cancellation that was still queued for this child can no longer be observed, so assume
        // that there was one for each suspected conflict and each contested attempt.
        self.suspected_conflicts
            .retain(|conflict| (conflict.parent, conflict.child) != (parent, child));
        self.held.retain(|(lease_parent, _), held| {
            (*lease_parent, held.child) != (parent, child) || !held.is_contested
        });
        let grace = if self.foremen.contains(&child) {
            self.site_graces.get(&(parent, child)).copied().unwrap_or(FOREMAN_GRACE)
        } else {
            WORKER_GRACE
        };
        for ((lease_parent, _), lease) in &mut self.held {
            if *lease_parent == parent && lease.child == child {
                lease.grace_ends_at.get_or_insert(now + shortest_real_duration(grace));
            }
        }
    }

    /// Handles the death of a process. A restarted foreman has no leases. A restarted master waits
    /// for the inventories of all possible holders.
    fn process_died(&mut self, dead_actor: ActorId, now: Time) {
        self.suspected_conflicts.retain(|conflict| conflict.parent != dead_actor);
        self.partial_inventories.retain(|(lease_parent, _), _| *lease_parent != dead_actor);
        self.linked_since.retain(|(lease_parent, _), _| *lease_parent != dead_actor);
        let is_durable = |lease: &HeldAttempt| {
            self.masters.contains(&dead_actor)
                && lease.adopted_at.is_none_or(|at| at + SYNC_MAX < now)
        };
        self.held
            .retain(|(lease_parent, _), lease| *lease_parent != dead_actor || is_durable(lease));
        if !self.masters.contains(&dead_actor) && !self.foremen.contains(&dead_actor) {
            // Drop a dead worker's leases now, although its parent may only notice the death when a
            // worker of the same name connects.
            self.held.retain(|_, lease| lease.child != dead_actor);
        }
        for ((lease_parent, _), lease) in &mut self.held {
            if *lease_parent == dead_actor {
                lease.grace_ends_at.get_or_insert(now + shortest_real_duration(FOREMAN_GRACE));
            }
        }
    }

    fn check_suspects(&mut self, findings: &mut Findings<'_>) {
        let now = findings.now;
        let is_confirmed = |conflict: &&SuspectedConflict| now > conflict.at + CANCEL_SENT_WITHIN;
        let Some(conflict) = self.suspected_conflicts.first().filter(is_confirmed) else {
            return;
        };
        let child = conflict.child.0;
        let parent = conflict.parent.0;
        let description = format!(
            "{} is leased as {} while {child} holds it of {parent}",
            conflict.earlier, conflict.later
        );
        findings.add("leases", description, vec![conflict.earlier.key]);
        self.suspected_conflicts.clear();
    }
}

/// Returns how long a grace period really lasts if the parent's clock runs 10% fast.
fn shortest_real_duration(grace: Span) -> Span {
    Span(grace.0 * 10 / 11)
}
