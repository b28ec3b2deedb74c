//! The end of a turn. Inputs defer most of their work to the tick, which runs it in a fixed order.

use muster_proto::limits::BATCH_MAX;
use muster_proto::{TaskId, Time};
use muster_sched::PlacementProgress;

use crate::attempts::Attempts;
use crate::attempts::recall::recall_tasks;
use crate::chains::dependents::{Released, fail_dependents, give_outputs};
use crate::chains::leases_ahead::lease_ahead;
use crate::files::site_data::insert_data_paths;
use crate::views::demand::announce_demand;
use crate::{Effect, Master, MasterEvent};

impl Master {
    /// Runs the deferred work and emits its effects.
    ///
    /// Each step runs after the steps that give it work, so that a task can be leased in the same
    /// turn in which its predecessor ends. A step that leaves work undone sets `needs_tick`.
    pub(super) fn finish_turn(&mut self, now: Time, out: &mut Vec<Effect>) {
        self.needs_tick = false;
        let first_effect = out.len();
        self.log_capacity(out);

        // 1. Run the timers that return tasks to their queues.
        if self.attempts.update_late_sites(now, self.journal.state()) {
            self.users.cancellations.spared.note_end_of_wait();
        }
        self.expire_children(now, out);
        self.release_delayed_tasks(now, out);

        // 2. Apply updates, and end tasks that are cancelled or cannot run, before step 5 could
        //    lease them.
        self.update_next_batch(out);
        self.cancel_next_batch(now, out);
        self.finish_stopping(now, out);
        self.fail_too_large(now, out);
        let pools = &self.views.pools;
        let failed_outcomes = self.attempts.handle_job_ends(now, &self.journal, pools, out);
        self.record_outcomes(now, failed_outcomes, out);
        self.needs_tick |= self.attempts.leases.resume_deferred(out);
        self.write_outputs(now, out);

        // 3. Release or fail the successors of finished tasks, and recompute lost outputs.
        let Attempts { leases, queues } = &mut self.attempts;
        leases.sched.set_has_unknown_leases(queues.recovery().is_some());
        self.start_successors(now, out);
        self.release_dependents(now, out);
        self.recompute_absent(now, out);
        // The dependents of tasks that ended in this step are checked in the next turn.
        self.needs_tick |= self.chains.dependents.needs_check();

        // 4. Expire cached files. The outputs that successors need are safe, because step 3 has
        //    made them inputs of those tasks.
        self.expire_kept_files(now, out);

        // 5. Lease ready tasks. Then lease their successors ahead to the same sites.
        if self.may_lease() {
            self.place_tasks(now, out);
            self.lease_ahead(now, out);
            // Use the slots that are still free to rerun stragglers.
            self.handle_stragglers(now, out);
            recall_tasks(now, &self.journal, &mut self.attempts.leases, out);
        }
        self.attempts.update_reserves(
            now,
            &mut self.journal,
            &self.chains.dependents,
            &self.views.pools,
            out,
        );

        // 6. Send frames, after the records above. Move the stdout and stderr of unsent outcomes to
        //    disk.
        let Master { journal, users, files, .. } = self;
        let Attempts { leases, queues } = &mut self.attempts;
        users.watchers.push_outcomes(journal, &mut users.streams, out);
        users.streams.pack(now, journal.state(), out);
        queues.retire_templates(journal, leases);
        leases.outbox.flush(journal.position().gates(), out);
        insert_data_paths(journal.state(), &leases.children, first_effect, out);

        // 7. Delete files, now that no later step can add a reference.
        let sites = &mut leases.sites();
        self.needs_tick |= files.delete_unreferenced(now, journal, sites, out);
        self.needs_tick |= files.move_outputs_to_master(now, journal.state(), sites, out);

        // 8. Report the resulting state.
        if self.views.announces_demand {
            announce_demand(&mut self.views.pools, &leases.sched, &leases.children, out);
        }
        self.record_own_usage(now, out);
        self.sample_load(now, out);
        self.send_answers(now, out);
        self.schedule_heartbeat(now);
    }

    /// Applies the oldest request to update task options to its next batch of tasks.
    fn update_next_batch(&mut self, out: &mut Vec<Effect>) {
        if !self.users.updates.is_empty() {
            self.users.updates.advance(&mut self.journal, &mut self.attempts, out);
            self.attempts.leases.reserves.request_plan();
            self.needs_tick = true;
        }
    }

    fn release_delayed_tasks(&mut self, now: Time, out: &mut Vec<Effect>) {
        let Attempts { leases, queues } = &mut self.attempts;
        let journal = &mut self.journal;
        let awaited_outputs = &self.chains.awaited_outputs;
        leases.sched.end_quarantines(now);
        self.needs_tick |= queues.release_recovered(now, journal, leases, awaited_outputs, out);
        queues.release_suspect(journal.state(), leases);
        queues.release_delayed(now, journal.state(), leases);
        queues.refit_second_tries(journal.state(), leases);
    }

    /// Gives slots to the tasks that were leased ahead and whose predecessors have now succeeded.
    fn start_successors(&mut self, now: Time, out: &mut Vec<Effect>) {
        if !self.attempts.leases.ahead.has_starting() {
            return;
        }
        // Give free slots to queued tasks first. Otherwise a long chain of successors could pass a
        // slot from one task to the next, and the queued tasks would never get it.
        if self.may_lease() {
            self.place_tasks(now, out);
        }
        self.attempts.start_successors(now, &self.journal, out);
    }

    /// Queues the tasks whose dependencies are met, and fails those whose dependencies never can
    /// be.
    fn release_dependents(&mut self, now: Time, out: &mut Vec<Effect>) {
        let Attempts { leases, queues } = &mut self.attempts;
        let journal = &mut self.journal;
        let dependents = &mut self.chains.dependents;
        let Released { mut ready, mut failed, met_outputs } =
            dependents.take_released(journal.state(), leases);
        let classes = &mut queues.classes;
        let intermediate = &mut self.files.intermediate_outputs;
        // Pass the outputs of finished predecessors to the tasks that take them as inputs.
        for (task, met_dependencies) in met_outputs {
            if !failed.contains_key(&task)
                && let Err(failure) =
                    give_outputs(journal, classes, intermediate, task, &met_dependencies, out)
            {
                failed.insert(task, failure);
            }
        }
        ready.retain(|task| !failed.contains_key(task));
        self.enqueue_ready(now, &ready, out);
        let outcomes = fail_dependents(self.journal.state(), &mut self.attempts.leases, failed);
        self.record_outcomes(now, outcomes, out);
    }

    fn enqueue_ready(&mut self, now: Time, ready: &[TaskId], out: &mut Vec<Effect>) {
        let mut outcomes = Vec::new();
        for tasks in ready.chunks(BATCH_MAX) {
            let event = MasterEvent::Ready(tasks.to_vec());
            self.journal.record_before_assignments(event, out);
            for &task in tasks {
                self.chains.dependents.note_ready(task);
                let Attempts { leases, queues } = &mut self.attempts;
                if leases.tasks().holder_of(task).is_some() {
                    // The task was leased ahead, so its result may already have arrived.
                    self.attempts.promote_lease_ahead(now, &self.journal, task, out);
                    outcomes.extend(self.accept_arrived(now, task, out));
                } else if !queues.is_recovering(task) {
                    // After a restart, a task is "recovering" while a child that has not
                    // reconnected may still be running it. Such a task is queued when the recovery
                    // ends.
                    queues.enqueue(self.journal.state(), leases, task, None);
                }
            }
        }
        self.record_outcomes(now, outcomes, out);
    }

    fn expire_kept_files(&mut self, now: Time, out: &mut Vec<Effect>) {
        let Master { journal, users, files, .. } = self;
        let arrivals = &self.attempts.leases.arrivals;
        if users.failed_timers.drop_due(now, journal, arrivals, out) {
            files.eviction.unpin(journal.state());
        }
        users.keys.expire(now, journal, &users.watchers, arrivals, out);
        files.evict_outputs(now, journal, arrivals, out);
    }

    fn place_tasks(&mut self, now: Time, out: &mut Vec<Effect>) {
        let Attempts { leases, queues } = &mut self.attempts;
        let journal = &mut self.journal;
        let dependents = &self.chains.dependents;
        let progress = leases.place_tasks(now, journal, &queues.variants, dependents, out);
        self.needs_tick |= progress == PlacementProgress::BudgetSpent;
    }

    fn lease_ahead(&mut self, now: Time, out: &mut Vec<Effect>) {
        let Attempts { leases, queues } = &mut self.attempts;
        let journal = &mut self.journal;
        let dependents = &self.chains.dependents;
        lease_ahead(now, journal, leases, queues, dependents, out);
        self.needs_tick |= leases.ahead.has_work();
    }

    /// Aborts slow attempts, or starts speculative copies of them at other children.
    fn handle_stragglers(&mut self, now: Time, out: &mut Vec<Effect>) {
        let stragglers = self.attempts.leases.sched.take_stragglers(now);
        // Aborted tasks are placed again in the next turn.
        self.needs_tick |= !stragglers.aborted.is_empty();
        for straggler in stragglers.aborted {
            let outcome = self.attempts.abort(now, &self.journal, straggler.key.task, out);
            self.record_outcome_if_any(now, outcome, out);
        }
        let Attempts { leases, queues } = &mut self.attempts;
        for placement in stragglers.speculative_copies {
            leases.assign_speculative_execution(
                now,
                &mut self.journal,
                &queues.variants,
                placement,
                out,
            );
        }
    }
}
