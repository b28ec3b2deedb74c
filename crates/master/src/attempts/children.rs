//! Handles children that disconnect and reconnect. If an attempt in a child's inventory is still
//! leased to that child, the master normally confirms the lease. Otherwise the master either
//! *refuses* (cancels) the attempt, or adopts it by making it the task's current lease.

use muster_bookkeeping::RunClock;
use muster_proto::wire::HeldAttempt;
use muster_proto::{AttemptId, LinkId, Peer, Span, TaskKey, Time};
use muster_sched::ChildId;

use crate::attempts::Attempts;
use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::TaskStage;
use crate::attempts::recovery::RecoveryWait;
use crate::attempts::returned_attempts::should_replace_lease;
use crate::journal::MasterJournal;
use crate::views::history::TaskEvent;
use crate::{DurableState, Effect, MasterEvent, OpenTask};

impl Attempts {
    /// Confirms, adopts or refuses an attempt from the inventory of the child at `link`.
    pub fn reconcile_attempt(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        link: LinkId,
        child: ChildId,
        reported: &HeldAttempt,
        out: &mut Vec<Effect>,
    ) {
        let state = journal.state();
        let leases = &mut self.leases;
        let attempt = reported.attempt;
        let task = reported.attempt.key.task;
        let is_leased = leases.tasks.is_leased(attempt, child);
        let is_leased_or_ahead = is_leased || leases.tasks.is_leased_ahead(attempt, child);
        if !is_leased_or_ahead && leases.refused.contains(link, attempt) {
            // The attempt was cancelled before. Cancel it again, because a foreman may since have
            // readopted it from a worker.
            return leases.refuse(state, link, attempt);
        }
        // A predecessor may have run more than once. `reported.basis` must match the results that
        // the master has accepted.
        if !state.accepts_basis(task, attempt.attempt_no, reported.basis) {
            if is_leased_or_ahead {
                return self.discard_attempt(now, journal, attempt, out);
            }
            return leases.refuse(state, link, attempt);
        }
        let is_plausible = leases.tasks.is_plausible(state, attempt);
        // A task that still waits for predecessors can only be leased ahead.
        if state.is_dependent(task) {
            if is_leased_or_ahead {
                leases.children.mark_held(child, attempt.key);
            } else if !is_plausible || !self.adopt_ahead(now, journal, child, reported, out) {
                self.leases.refuse(journal.state(), link, attempt);
            }
            return;
        }
        // An attempt is behind if it has made less progress than the task's checkpoint.
        let is_behind = |open_task: &OpenTask| {
            reported.run_time > Span::ZERO && reported.run_time < open_task.body.saved_time()
        };
        let is_unwanted = state.open.get(&task).is_none_or(is_behind) && !is_leased;
        if is_unwanted || !is_plausible {
            return leases.refuse(state, link, attempt);
        }
        let Some(live) = leases.tasks.get_mut(task) else {
            return self.adopt(now, journal, child, reported, out);
        };
        // The master has already ended this attempt, so it must not be adopted.
        if live.closed_attempt == Some(attempt.attempt_no) {
            return leases.refuse(state, link, attempt);
        }
        match live.stage {
            // The attempt was presumed lost, and the task is still queued.
            TaskStage::Ready => {
                live.worker_deaths.note_return();
                leases.sched.forget(attempt.key);
                self.adopt(now, journal, child, reported, out);
            }
            TaskStage::Leased { .. } if is_leased => {
                // The child holds the task's current attempt, so confirm the lease.
                leases.children.mark_held(child, attempt.key);
                if reported.run_time > Span::ZERO {
                    leases.sched.mark_started(now, attempt.key);
                }
            }
            // The task has since been leased again, so only one of the two attempts may continue.
            TaskStage::Leased { .. } => {
                live.worker_deaths.note_return();
                if should_replace_lease(now, state, leases, reported) {
                    self.switch_attempt(now, journal, child, reported, out);
                } else {
                    leases.refuse(state, link, attempt);
                }
            }
            TaskStage::Ahead { .. } | TaskStage::Arriving { .. } => {
                leases.refuse(state, link, attempt)
            }
        }
    }

    /// Notes that a child's inventory is complete, so that recovery stops waiting for the child.
    pub fn note_inventory_complete(&mut self, child: ChildId) {
        let peer = self.leases.children.peer_of(child);
        if let (Some(recovery), Some(peer)) = (self.queues.recovery.as_mut(), peer) {
            recovery.awaited.remove(peer);
        }
    }

    /// Leases an attempt to the child that already holds it.
    fn adopt(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        child: ChildId,
        reported: &HeldAttempt,
        out: &mut Vec<Effect>,
    ) {
        let AttemptId { key, attempt_no } = reported.attempt;
        let leases = &mut self.leases;
        let Some(class) = self.queues.class_for(journal.state(), leases, key.task) else {
            return;
        };
        // Journal again that the child is a lessee. After a long absence, `clear_lessee` may have
        // removed that record.
        leases.record_lessee(journal, child, out);
        leases.children.mark_held(child, key);
        leases.sched.adopt(key, class, child);
        self.queues.withheld.remove(key.task);
        if reported.run_time > Span::ZERO {
            leases.sched.mark_started(now, key);
        }
        let live = leases.tasks.or_default(key.task);
        live.stage = TaskStage::Leased { attempt_no, child };
        live.clock = RunClock::start(now, reported.run_time);
        leases.history.add(now, key.task, TaskEvent::Adopted(attempt_no, child));
        leases.note_predecessor_at(journal.state(), key.task, child);
        leases.ahead.check_successors_of(key.task);
    }

    /// Cancels a task's leased attempt, and adopts the attempt that `child` holds instead.
    fn switch_attempt(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        child: ChildId,
        reported: &HeldAttempt,
        out: &mut Vec<Effect>,
    ) {
        let key = reported.attempt.key;
        let leases = &mut self.leases;
        leases.end_speculative_execution(key);
        if let Some(holder) = leases.sched.forget(key)
            && let Some(link) = leases.children.link_of(holder)
            && let Some((attempt_no, _)) = leases.tasks.lease_of(key.task)
        {
            leases.refuse(journal.state(), link, AttemptId { key, attempt_no });
        }
        let event = TaskEvent::Overtaken(reported.attempt.attempt_no);
        leases.history.add(now, key.task, event);
        self.adopt(now, journal, child, reported, out);
    }

    /// Adopts an attempt whose predecessors have not finished, provided that the same child holds
    /// all of these predecessors. Returns whether the attempt was adopted.
    fn adopt_ahead(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        child: ChildId,
        reported: &HeldAttempt,
        out: &mut Vec<Effect>,
    ) -> bool {
        let AttemptId { key, attempt_no } = reported.attempt;
        let leases = &mut self.leases;
        let mut predecessors = journal.state().open_predecessors_of(key.task).iter();
        let live = leases.tasks.get(key.task);
        if live.is_some_and(|live| live.closed_attempt == Some(attempt_no))
            || leases.tasks.holder_of(key.task).is_some()
            || !predecessors.all(|predecessor| leases.tasks.holder_of(*predecessor) == Some(child))
        {
            return false;
        }
        leases.record_lessee(journal, child, out);
        leases.children.mark_held(child, key);
        leases.hold_ahead(journal.state(), key.task, attempt_no, child);
        leases.history.add(now, key.task, TaskEvent::Adopted(attempt_no, child));
        if reported.run_time > Span::ZERO {
            self.promote_lease_ahead(now, journal, key.task, out);
            self.leases.tasks.or_default(key.task).clock = RunClock::start(now, reported.run_time);
        }
        true
    }
}

/// Handles a lost link, and returns its child. The child keeps its leases for a grace period, whose
/// length depends on how long its tasks have run since their last checkpoints.
pub(crate) fn disconnect_child(
    now: Time,
    state: &DurableState,
    leases: &mut Leases,
    link: LinkId,
) -> Option<ChildId> {
    let unsaved_time_of = |key: TaskKey| {
        let saved = state.saved_time(key.task).0;
        let live = leases.tasks.get(key.task);
        Span(live.map_or(0, |live| live.clock.read(now).0.saturating_sub(saved)))
    };
    leases.children.disconnect(now, link, &mut leases.sched, unsaved_time_of)
}

/// Journals that a removed child holds no leases, so that the master does not wait for it after a
/// restart.
pub(crate) fn clear_lessee(
    journal: &mut MasterJournal,
    recovery: Option<&RecoveryWait>,
    peer: Peer,
    out: &mut Vec<Effect>,
) {
    // Keep the record while the master's recovery still waits for the child. The child may have
    // disconnected before listing the attempts that it got before the master restarted.
    let is_awaited = recovery.is_some_and(|recovery| recovery.awaited.contains(&peer));
    if !is_awaited && journal.state().lessees.contains(&peer) {
        journal.record(MasterEvent::Cleared(peer), out);
    }
}
