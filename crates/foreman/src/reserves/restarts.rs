//! Restarts tasks that lose their worker or are interrupted while their master is disconnected.
//! Such a task is added as an entry to the site's reserve for that master.
//!
//! Only the master can create attempts, so a restart at the site is another execution of the same
//! attempt.
//!
//! For example, a worker's batch job ends and its task saves a checkpoint. The site resumes the
//! task on another worker. The master expects one result per attempt, so the checkpoint does not go
//! into the spool. It is kept as a `SavedExecution`, and later merged into the result of the last
//! execution.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::outcome::{Loss, RunResult};
use muster_proto::wire::{Assigned, ReserveBatch};
use muster_proto::{AttemptId, MasterId, Span, TaskKey};

use crate::SpoolEvent;
use crate::attempts::leases::{EarlyEnd, Lease, UnconfirmedEnd};
use crate::durable::reserves::{ReserveEntry, ReserveEvent, SavedExecution};
use crate::links::parent_links::ParentLinks;
use crate::{Effect, Foreman, Spool, SpooledResult};

/// Returns whether the site must find a worker for a lease itself, instead of giving it back.
///
/// The master must be disconnected and have a reserve here, and the task must be safe to run
/// without the master. That rules out a task that uses a project-wide resource (`is_counted`),
/// which only the master tracks.
pub(crate) fn is_kept_at_site(
    spool: &Spool,
    parents: &ParentLinks,
    key: TaskKey,
    lease: &Lease,
) -> bool {
    let is_suitable = || {
        lease.assigned().is_none_or(|task| {
            task.template.suits_reserve()
                && task.body.progress.as_ref().is_none_or(|progress| !progress.is_counted)
        })
    };
    spool.reserves.by_master.contains_key(&key.master)
        && parents.link_to(key.master).is_none()
        && !lease.is_revoked
        && is_suitable()
}

impl Foreman {
    /// Requeues lost or interrupted tasks that their master may not know about. The site reports
    /// each such execution, but if the master disconnects before confirming, the report may be
    /// lost.
    pub(crate) fn restart_lost(&mut self, out: &mut Vec<Effect>) {
        for UnconfirmedEnd { key, lease, end } in std::mem::take(&mut self.leases.unconfirmed_ends)
        {
            let attempt = AttemptId { key, attempt_no: lease.attempt_no };
            let spooled = self.journal.spool().results.get(&attempt).cloned();
            // An interrupted execution's result leaves the spool when the master acknowledges it.
            let is_confirmed = end == EarlyEnd::Interrupted && spooled.is_none();
            let has_later_entry = self
                .stored_reserves()
                .entry(key)
                .is_some_and(|entry| entry.assigned.attempt_no > attempt.attempt_no);
            if is_confirmed
                || has_later_entry
                || self.leases.by_task.contains_key(&key)
                || !self.reserves.by_master.contains_key(&key.master)
            {
                continue;
            }
            if self.links.parents.link_to(key.master).is_some() {
                // The master may still confirm the report, so keep waiting.
                self.leases.unconfirmed_ends.push(UnconfirmedEnd { key, lease, end });
            } else if let Some(entry) = self.entry_to_restart(attempt, Some(&lease)) {
                if let EarlyEnd::Lost(loss) = end {
                    self.restart(key.master, entry, Some(loss), out);
                } else if let Some(run_result) = spooled
                    && self.requeue_with_checkpoint(
                        &SpooledResult { attempt, ran: run_result },
                        entry,
                        out,
                    )
                {
                    self.journal.record(SpoolEvent::Released(vec![attempt]), out);
                }
            }
        }
    }

    /// Stops tracking the lost executions that were reported to `master`. Called for each `Reserve`
    /// frame, because the master answers every loss report with such a frame.
    pub(super) fn confirm_losses(&mut self, master: MasterId) {
        self.leases.unconfirmed_ends.retain(|UnconfirmedEnd { key, end, .. }| {
            key.master != master || *end == EarlyEnd::Interrupted
        });
    }

    /// Resumes the interrupted tasks whose masters are disconnected. Returns the remaining results,
    /// for the caller to spool.
    pub(crate) fn resume_interrupted_attempts(
        &mut self,
        mut results: Vec<SpooledResult>,
        out: &mut Vec<Effect>,
    ) -> Vec<SpooledResult> {
        if !self.reserves.is_empty() || !self.stored_reserves().saved.is_empty() {
            results.retain(|result| {
                let entry = self
                    .entry_to_restart(result.attempt, self.leases.by_task.get(&result.attempt.key));
                !entry.is_some_and(|entry| self.requeue_with_checkpoint(result, entry, out))
            });
            results.iter_mut().for_each(|result| self.merge_saved(result));
        }
        results
    }

    /// Removes the entries of tasks whose results are about to be spooled.
    pub(crate) fn remove_finished_entries(
        &mut self,
        results: &[SpooledResult],
        out: &mut Vec<Effect>,
    ) {
        for master in self.masters_with_reserve() {
            let attempts = results.iter().map(|result| result.attempt);
            let finished = attempts.filter(|attempt| {
                attempt.key.master == master && self.entry_of(*attempt).is_some()
            });
            self.remove_entries(master, finished.map(|attempt| attempt.key.task).collect(), out);
        }
    }

    /// Returns whether a child's report of an interrupted execution is outdated. There are two
    /// cases:
    ///
    /// - The child holds the lease, and repeats a report whose checkpoint the site has already
    ///   saved.
    /// - The child no longer holds the lease, because the site restarts the attempt itself, and the
    ///   reported checkpoint has no more progress than the site already has.
    pub(crate) fn is_outdated_interruption(
        &self,
        attempt: AttemptId,
        child: muster_sched::ChildId,
        run_result: &RunResult,
    ) -> bool {
        let stored = self.stored_reserves();
        if !run_result.is_interrupted()
            || run_result.interruption.is_none()
            || self.leases.arrivals.contains(attempt)
        {
            return false;
        }
        let saved = stored.saved.get(&attempt).map(|saved| &*saved.ran);
        if self.leases.is_leased(attempt, child) || self.leases.is_forwarded(attempt, child) {
            saved.is_some_and(|saved| {
                saved.worker == run_result.worker && saved.checkpoint() == run_result.checkpoint()
            })
        } else {
            (stored.has_run(attempt) || self.entry_of(attempt).is_some())
                && run_result.saved_time() <= saved.map_or(Span::ZERO, RunResult::saved_time)
        }
    }

    /// Returns the checkpoints that the site will no longer resume from, as results for their
    /// masters. Returns none while a restarted foreman waits for its workers, which may still be
    /// running these attempts.
    pub(crate) fn abandoned_checkpoints(&self) -> Vec<SpooledResult> {
        let saved = self.stored_reserves().saved.iter().filter(|(attempt, _)| {
            self.awaited_inventories.is_none()
                && !self.leases.has_lease(**attempt)
                && self.entry_of(**attempt).is_none()
                && !self.has_result(**attempt)
        });
        saved
            .map(|(attempt, saved)| SpooledResult {
                attempt: *attempt,
                ran: Arc::clone(&saved.ran),
            })
            .collect()
    }

    /// Requeues an interrupted task with its new checkpoint. Returns whether the task was requeued.
    fn requeue_with_checkpoint(
        &mut self,
        result: &SpooledResult,
        mut entry: ReserveEntry,
        out: &mut Vec<Effect>,
    ) -> bool {
        let attempt = result.attempt;
        let key = result.attempt.key;
        let run_result = &result.ran;
        if !run_result.is_interrupted()
            || run_result.interruption.is_none()
            || !entry.template.checkpoint
        {
            return false;
        }
        let entry_checkpoint = entry.assigned.body.checkpoint().cloned().unwrap_or_default();
        let gained_time = run_result.saved_time() - entry_checkpoint.run_time;
        let interval = entry.template.checkpoint_interval;
        // A stop is no loss if the task has saved progress, or was due for a periodic checkpoint.
        let is_planned =
            gained_time > Span::ZERO || entry_checkpoint.is_periodic_stop(interval, run_result);
        entry.assigned.body.progress.get_or_insert_default().checkpoint =
            Some(entry_checkpoint.after_interruption(interval, run_result));
        self.end_finished_lease(attempt, run_result, out);
        self.restart(key.master, entry, (!is_planned).then_some(Loss::Evicted), out);
        // Of this execution and the old `SavedExecution`, keep the one with more progress, and
        // unpin the files of the other.
        let mut superseded_result = Some(Arc::clone(run_result));
        let old_saved_execution = self.stored_reserves().saved.get(&attempt);
        // Testing `gained_time` would be wrong here. The entry is journaled before the
        // `SavedExecution`, so after a crash the entry may already have this checkpoint.
        // `gained_time` is then zero, although the execution must still be saved.
        if run_result.saved_time()
            > old_saved_execution.map_or(Span::ZERO, |old| old.ran.saved_time())
        {
            let unreported_time =
                old_saved_execution.map_or(gained_time, |old| old.unreported_time + gained_time);
            superseded_result = old_saved_execution.map(|old| Arc::clone(&old.ran));
            let new_saved_execution =
                SavedExecution { ran: Arc::clone(run_result), unreported_time };
            self.record_reserve(
                key.master,
                ReserveEvent::Saved(key.task, attempt.attempt_no, new_saved_execution),
                out,
            );
        }

        superseded_result
            .iter()
            .flat_map(|run_result| run_result.files())
            .for_each(|file| self.cache.unpin(file.digest));
        true
    }

    /// Merges the earlier executions of an attempt at this site into the result of its last
    /// execution.
    ///
    /// For example, the first execution saved a checkpoint after 50 minutes. If the second
    /// execution finishes in 10 minutes, the result says 60. If the second execution is interrupted
    /// too, the execution whose checkpoint has more progress becomes the result.
    fn merge_saved(&mut self, result: &mut SpooledResult) {
        let Some(mut saved) = self.stored_reserves().saved.get(&result.attempt).cloned() else {
            return;
        };
        if !result.ran.is_interrupted() {
            Arc::make_mut(&mut result.ran).measured.wall += saved.unreported_time;
        } else if result.ran.saved_time() < saved.ran.saved_time() {
            std::mem::swap(&mut result.ran, &mut saved.ran);
        }
        saved.ran.files().for_each(|file| self.cache.unpin(file.digest));
    }

    /// Returns a reserve entry for the attempt, or `None` if the site may not restart it on its
    /// own.
    fn entry_to_restart(&self, attempt: AttemptId, lease: Option<&Lease>) -> Option<ReserveEntry> {
        let AttemptId { key, attempt_no } = attempt;
        let parents = &self.links.parents;
        let may_restart = parents.link_to(key.master).is_none()
            && lease.is_none_or(|lease| {
                lease.attempt_no == attempt_no
                    && is_kept_at_site(self.journal.spool(), parents, key, lease)
            });
        if !may_restart {
            return None;
        }
        let entry_from_lease = lease.and_then(Lease::assigned).map(|task| ReserveEntry {
            assigned: Assigned {
                task: key.task,
                attempt_no,
                template: task.template_id,
                body: task.body.clone(),
            },
            template: Arc::clone(&task.template),
        });
        let entry =
            self.entry_of(attempt).filter(|entry| entry.assigned.body.dependencies.is_empty());
        entry.cloned().or(entry_from_lease)
    }

    fn entry_of(&self, attempt: AttemptId) -> Option<&ReserveEntry> {
        self.stored_reserves()
            .entry(attempt.key)
            .filter(|entry| entry.assigned.attempt_no == attempt.attempt_no)
    }

    /// Puts a task back in the reserve, so that the next tick queues it. `loss` says why its last
    /// execution ended, and is `None` for a planned stop.
    fn restart(
        &mut self,
        master: MasterId,
        entry: ReserveEntry,
        loss: Option<Loss>,
        out: &mut Vec<Effect>,
    ) {
        let Assigned { task, attempt_no, template, .. } = entry.assigned;
        if let Some(loss) = loss {
            self.record_reserve(master, ReserveEvent::Lost(task, attempt_no, loss), out);
        }
        let batch = ReserveBatch {
            templates: BTreeMap::from([(template, entry.template)]),
            tasks: vec![entry.assigned],
        };
        self.add_entries(master, batch, out);
        if let Some(reserve) = self.reserves.by_master.get_mut(&master) {
            reserve.pending.push(task);
        }
        self.leases.needs_tick = true;
    }
}
