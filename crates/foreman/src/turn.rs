//! Runs the foreman's deferred work at the end of a turn.
//!
//! The inputs are mainly frames from the foreman's parents and children. Their handlers defer most
//! work to the tick, which does it in a fixed order.

use muster_bookkeeping::send_now;
use muster_proto::Time;

use crate::attempts::{job_ends, leases_ahead, losses, placement, stragglers};
use crate::files::staging;
use crate::links::{masters, projects};
use crate::views::demand;
use crate::{Effect, Foreman};

impl Foreman {
    /// Finishes a turn by emitting the effects of its inputs.
    ///
    /// Each step runs after the steps that give it work, and frames are sent after the journal
    /// records that they depend on. A step that creates work for an earlier step requests another
    /// tick by setting `leases.needs_tick`.
    pub(crate) fn finish_turn(&mut self, now: Time, out: &mut Vec<Effect>) {
        self.leases.needs_tick = false;
        // Whether only the timer of the backlog report caused this tick. Step 7 needs to know.
        let is_backlog_tick =
            !self.needs_tick && self.backlog.deadline().is_some_and(|due| due.at <= now);

        // 1. Run the timers that change which children can run which tasks, and give back the
        //    leases that no child can run.
        self.expire_children(now, out);
        self.update_children(now);
        self.record_own_usage(now, out);
        self.check_budgets(now);

        // 2. Give free disk space to postponed results first, then to the inputs of waiting leases.
        self.use_free_space(out);
        self.writes.poll_fetches(&mut self.cache, out);

        // 3. Restart lost attempts, queue tasks from reserves, and assign ready leases to slots.
        self.restart_lost(out);
        self.update_reserves(now, out);
        if self.policy.is_open() && !self.offers.is_stalled() {
            self.fill_slots(now, out);
        }

        // 4. End leases. This follows step 3, so that a parent that asks for tasks back gets only
        //    the tasks that found no slot.
        self.end_leases(now, out);

        // 5. Send frames, which are held until the records from the earlier steps are durable.
        self.send_frames(out);

        // 6. Evict files, now that the steps above have pinned what they need. Then send the site's
        //    offer of resources, which says whether the disk is still full. The offer must also
        //    follow step 5, because a parent whose task was refused there waits for a later offer.
        self.disk.evict_files(&mut self.cache, &self.journal, out);
        self.stage_reserves(now, out);
        self.send_offer(out);

        // 7. Report the activity (what is running) and the backlog (what is queued). Each report is
        //    delayed by a timer. A tick normally starts both timers, and an expired timer causes a
        //    tick, so the two would wake each other forever. A tick caused only by the backlog
        //    timer therefore does not start the activity timer.
        if let Some(activity) = &mut self.activity
            && (!is_backlog_tick || activity.deadline().is_some())
        {
            activity.report_if_due(now, &self.leases, &self.links, out);
        }
        self.backlog.report_if_due(now, &mut self.leases, &self.links.parents, out);
        // After a restart, send the parents the list of attempts that the site holds. This comes
        // after step 5, so that the list can omit the attempts that were reported there.
        self.finish_restart(now, out);
        for (link, answer) in self.queries.take_answers(now, &self.links.children) {
            out.push(send_now(link, self.complete_answer(now, link, answer)));
        }
        self.needs_tick = self.leases.needs_tick;
    }

    /// Tells the scheduler the time. This may begin or end a drain.
    pub(crate) fn advance_time(&mut self, now: Time) {
        if self.leases.sched.advance_drains(now) {
            masters::note_changed_drains(&mut self.leases, &mut self.links.parents);
        }
    }

    /// Updates which children get no tasks, because of a drain or a quarantine after repeated
    /// failures. Then gives back the leases that no child can run.
    fn update_children(&mut self, now: Time) {
        self.advance_time(now);
        let Self { leases, links, .. } = self;
        leases.sched.set_has_own_pool(self.pools.total_spare_capacity() > 0);
        self.offers.end_quarantines(now, &mut leases.sched);
        losses::return_stranded(leases, &mut self.cache, links, &self.offers, self.journal.spool());
    }

    fn use_free_space(&mut self, out: &mut Vec<Effect>) {
        let Self { leases, cache, links, .. } = self;
        self.disk.update(leases, cache, &links.children, out);
        staging::admit_parked(leases, cache, &links.parents, &self.disk, out);
    }

    fn fill_slots(&mut self, now: Time, out: &mut Vec<Effect>) {
        let Self { leases, cache, links, journal, .. } = self;
        let awaited = self.awaited_inventories.as_ref();
        if !self.reserves.is_empty() {
            // Send cancellations first, because a restarted attempt may be assigned to the child at
            // which its previous execution is being cancelled.
            links.outbox.flush_cancels(journal.gates(), out);
        }
        projects::evict_replaced_projects(now, leases, cache, links, journal, awaited, out);
        placement::place_tasks(now, leases, links, journal, out);
        // Slots that are still free can run second copies of slow attempts.
        stragglers::handle_stragglers(now, leases, cache, links, journal, &self.policy, out);
        self.recalls.recall_tasks(now, leases, &links.children, journal, out);
    }

    fn end_leases(&mut self, now: Time, out: &mut Vec<Effect>) {
        self.recalls.return_recalled(
            &mut self.leases,
            &mut self.cache,
            &mut self.links,
            &self.journal,
            out,
        );
        self.spool_complete(now, out);
        self.restart_lost(out);
        let abandoned = self.abandoned_checkpoints();
        self.record_results(abandoned, out);
        // Give back the leases whose predecessors have just ended without a usable result, so that
        // they are not forwarded to a child foreman.
        leases_ahead::return_orphaned(&mut self.leases, &mut self.cache, &mut self.links);
        if self.policy.is_open() {
            leases_ahead::forward_waiting(
                &mut self.leases,
                &mut self.links,
                &mut self.journal,
                out,
            );
        }
    }

    fn send_frames(&mut self, out: &mut Vec<Effect>) {
        let Self { links, journal, .. } = self;
        demand::send_pools(
            &mut self.pools,
            &mut links.parents,
            &self.policy,
            &self.config.name,
            out,
        );
        // Report ended batch jobs before the attempts that were lost with them, so that a master
        // knows the cause when it requeues the tasks.
        for ended in self.job_ends.take_ready_reports() {
            job_ends::send_job_end(links, ended, out);
        }
        links.outbox.flush(journal.gates(), out);
        links.parents.note_reports_sent(journal.gates().recorded);
    }

    /// Sends the site's offer to the parents that do not have it.
    pub(crate) fn send_offer(&mut self, out: &mut Vec<Effect>) {
        self.offers.set_reserve(self.reserve_offer());
        self.offers.withhold_stalled(&self.leases.sched);
        self.offers.send(
            &mut self.links,
            &self.cache,
            &self.disk,
            &self.policy,
            &self.config.name,
            out,
        );
    }
}
