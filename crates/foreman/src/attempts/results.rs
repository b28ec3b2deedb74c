//! Handles the reports in which children announce finished or lost attempts.
//!
//! A result takes these steps:
//!
//! 1. `start_result_download` starts to fetch its files. Meanwhile, the result is *arriving*.
//! 2. `spool_complete` writes it to the spool.
//! 3. The foreman acknowledges the result to the child and reports it to the parent.
//!
//! Results are spooled in batches. If one frame has enough reports to fill a batch, its results
//! without files are spooled at once, instead of going through steps 1 and 2.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_bookkeeping::{ArrivingResult, Cache, Outbox};
use muster_proto::batch::cut;
use muster_proto::limits::RESULTS_HELD_MAX;
use muster_proto::machine::Urgency;
use muster_proto::outcome::{AttemptEnd, AttemptReport, Loss, RunResult};
use muster_proto::task::FileRef;
use muster_proto::wire::Ack;
use muster_proto::wire::Reports;
use muster_proto::{AttemptId, Digest, LinkId, Span, TaskKey, Time};
use muster_sched::{ChildId, Scheduler};

use crate::attempts::arrivals::SPOOL_BATCH;
use crate::attempts::host_faults::AttemptWithResult;
use crate::attempts::leases::{EarlyEnd, Lease, LeaseStage, SiteLeases, UnconfirmedEnd};
use crate::attempts::leases_ahead::PredecessorResult;
use crate::attempts::{arrivals, host_faults, leases_ahead, losses, placement, stragglers};
use crate::durable::event::SpooledResult;
use crate::files::full_disk;
use crate::links::offers::ChildOffers;
use crate::views::task_log;
use crate::{Effect, Foreman, Spool, SpoolEvent};

impl Foreman {
    /// Handles a child's reports of finished or lost attempts.
    pub(crate) fn accept_reports(
        &mut self,
        now: Time,
        link: LinkId,
        frame: Reports,
        out: &mut Vec<Effect>,
    ) {
        let Some(child) = self.links.children.child_at(link) else {
            return;
        };
        let known_masters = &self.journal.spool().parent_by_master;
        if !known_masters.contains_key(&frame.master) {
            self.end_unknown_leases(child, &frame);
            return refuse_reports(&mut self.links.outbox, link, &frame);
        }
        // If the frame fills a batch by itself, its results are spooled without the batching delay.
        let is_full_batch = frame.reports.len() >= SPOOL_BATCH;
        let mut to_spool_now = Vec::new();
        let child_site = self.links.site_below(child);
        for mut report in frame.reports {
            // Label a nested foreman's result with that foreman's site, unless it names a site.
            if let (AttemptEnd::Ran(run_result), Some(site)) = (&mut report.end, &child_site) {
                Arc::make_mut(run_result).site.get_or_insert_with(|| site.as_str().into());
            }
            let attempt = AttemptId::new(frame.master, report.task, report.attempt_no);
            if let AttemptEnd::Ran(run_result) = &report.end
                && self.is_outdated_interruption(attempt, child, run_result)
            {
                self.acknowledge_at_once(link, attempt, out);
                continue;
            }
            if let AttemptEnd::Ran(ran) = &mut report.end
                && self.requeue_on_host_fault(now, child, AttemptWithResult { attempt, ran })
            {
                // A cancellation makes the child drop the result. Send it now, because the next
                // tick may assign the same attempt to the same child again.
                self.links.outbox.cancel(link, attempt);
                self.links.outbox.flush_cancels(self.journal.gates(), out);
                continue;
            }
            if let AttemptEnd::Ran(run_result) = &report.end
                && run_result.result.is_err()
                && self.leases.is_leased(attempt, child)
            {
                self.count_failure(attempt.key, run_result, out);
            }
            match report.end {
                AttemptEnd::TooLarge(bytes) if self.leases.is_leased(attempt, child) => {
                    self.try_larger_disk(attempt.key, bytes)
                }
                AttemptEnd::TooLarge(_) => self.accept_loss(now, child, attempt, Loss::DiskFull),
                AttemptEnd::Lost(loss) => self.accept_loss(now, child, attempt, loss),
                AttemptEnd::Ran(run_result)
                    if is_full_batch
                        && can_spool_now(
                            &self.leases,
                            self.journal.spool(),
                            attempt,
                            child,
                            &run_result,
                        ) =>
                {
                    let result = SpooledResult { attempt, ran: run_result };
                    self.accept_without_files(now, link, child, &result, out);
                    to_spool_now.push(result);
                }
                AttemptEnd::Ran(run_result) => {
                    self.start_result_download(now, link, attempt, run_result, out)
                }
            }
        }
        self.spool_results(to_spool_now, out);
    }

    /// Acknowledges a result without waiting for a batch. The same attempt may be assigned to the
    /// child again, and the child must get the acknowledgement of the old execution before that
    /// assignment.
    fn acknowledge_at_once(&mut self, link: LinkId, attempt: AttemptId, out: &mut Vec<Effect>) {
        self.journal.hold_assignments();
        let master = attempt.key.master;
        let attempts = vec![(attempt.key.task, attempt.attempt_no)];
        out.push(muster_bookkeeping::send_after(
            self.journal.assign_after(),
            link,
            Ack { master, attempts },
        ));
    }

    /// Ends the leases of the reported attempts, whose master is unknown to this foreman. These
    /// leases were created when the child reconnected and listed the attempts as running.
    fn end_unknown_leases(&mut self, child: ChildId, frame: &Reports) {
        for report in &frame.reports {
            let attempt = AttemptId::new(frame.master, report.task, report.attempt_no);
            if self.leases.is_leased(attempt, child) {
                self.leases.end_as_lost(
                    &mut self.cache,
                    &mut self.links,
                    attempt.key,
                    Loss::Forgotten,
                );
            }
        }
    }

    /// Cancels any duplicate (speculative) execution of the attempt, and requeues the task if the
    /// host is suspected of causing a failure. Returns `true` if it was requeued, in which case the
    /// result must be dropped.
    fn requeue_on_host_fault(
        &mut self,
        now: Time,
        child: ChildId,
        reported: AttemptWithResult<'_>,
    ) -> bool {
        let Self { leases, cache, links, policy, .. } = self;
        stragglers::end_other_execution(leases, links, reported.attempt, child);
        leases.is_leased(reported.attempt, child)
            && host_faults::move_if_host_fails(now, leases, cache, policy, reported)
    }

    /// Handles a result that has no files to wait for. The caller spools it.
    fn accept_without_files(
        &mut self,
        now: Time,
        link: LinkId,
        child: ChildId,
        result: &SpooledResult,
        out: &mut Vec<Effect>,
    ) {
        let Self { leases, cache, links, .. } = self;
        let attempt = result.attempt;
        let run_result = &*result.ran;
        note_run(now, &mut leases.sched, &mut self.offers, child, attempt.key, run_result);
        free_slot(leases, cache, attempt.key, run_result);
        links.children.mark_held(child, attempt.key);
        links.outbox.acknowledge(link, attempt);
        let predecessor = PredecessorResult { attempt, ran: run_result, source: Some(child) };
        leases_ahead::pass_result_to_successors(now, leases, cache, links, predecessor, out);
    }

    fn try_larger_disk(&mut self, key: TaskKey, needed_bytes: u64) {
        full_disk::try_larger_disk(
            &mut self.leases,
            &mut self.cache,
            &mut self.links,
            &self.policy,
            key,
            needed_bytes,
        );
    }

    /// Handles a loss that a child reports.
    fn accept_loss(&mut self, now: Time, child: ChildId, attempt: AttemptId, loss: Loss) {
        let Self { leases, cache, links, policy, .. } = self;
        if leases.is_leased(attempt, child)
            && !self.recalls.requeue_if_recalled(leases, cache, policy, child, attempt.key, loss)
        {
            let loss = losses::cause_of_loss(leases, attempt.key, loss);
            if leases.sched.note_loss(now, attempt.key, loss) {
                self.offers.update_quarantine(&leases.sched, child);
            }
            losses::retry_or_return(leases, cache, links, policy, child, attempt.key, loss);
        } else if leases.is_forwarded(attempt, child) {
            // The task was waiting at a child foreman for the tasks that it depends on.
            leases.end_as_lost(cache, links, attempt.key, loss);
        } else if leases.sched.speculative_child_of(attempt.key) == Some(child) {
            // Only the second copy of a slow attempt was lost. The original keeps running.
            leases.end_speculative_execution(links, attempt.key);
            placement::report_paced_start(&leases.by_task, links, attempt.key);
        }
    }

    /// Registers an attempt's result and starts fetching its files.
    fn start_result_download(
        &mut self,
        now: Time,
        link: LinkId,
        attempt: AttemptId,
        run_result: Arc<RunResult>,
        out: &mut Vec<Effect>,
    ) {
        let Self { leases, cache, links, .. } = self;
        let Some(child) = links.children.child_at(link) else {
            return;
        };
        if self.journal.spool().results.contains_key(&attempt) {
            // The result is already spooled, so the child missed the acknowledgement. Resend it.
            return links.outbox.acknowledge(link, attempt);
        }
        let arriving = leases.arrivals.get(attempt);
        if arriving.is_some_and(|result| result.child != child) {
            // When an attempt runs twice, only the first result is accepted.
            return links.outbox.cancel(link, attempt);
        }
        // The report shows that the child has not lost the task. Record that, unless the task's
        // current lease is for a different attempt.
        if !leases.by_task.contains_key(&attempt.key) || leases.has_lease(attempt) {
            links.children.mark_held(child, attempt.key);
        }
        if leases.is_leased(attempt, child) {
            note_run(now, &mut leases.sched, &mut self.offers, child, attempt.key, &run_result);
            free_slot(leases, cache, attempt.key, &run_result);
            if let Some(lease) = leases.by_task.get_mut(&attempt.key) {
                lease.stage = LeaseStage::Arriving;
            }
        }
        let files: BTreeMap<Digest, u64> =
            run_result.files().map(|file| (file.digest, file.bytes)).collect();
        let result = ArrivingResult {
            child,
            link,
            ran: run_result,
            missing: files.keys().copied().collect(),
        };
        let task = leases.by_task.get(&attempt.key).and_then(Lease::assigned);
        let urgency = Urgency::of(task.map_or(0, |task| task.template.policy.priority));
        if let Some(replaced) = leases.arrivals.insert(attempt, result, files, urgency, out) {
            arrivals::unpin_arrived(cache, &replaced);
        }
        links.children.hold_without_slot(child, attempt.key);
    }

    /// Spools the results whose files have arrived, acknowledges them to children and reports them
    /// to parents. A busy site first waits briefly, to collect a larger batch.
    pub(crate) fn spool_complete(&mut self, now: Time, out: &mut Vec<Effect>) {
        let Self { leases, cache, links, journal, .. } = self;
        if !leases.arrivals.has_complete() || journal.spool().results.len() >= RESULTS_HELD_MAX {
            leases.arrivals.end_delay();
            return;
        }
        let counts = leases.sched.counts();
        let is_busy = counts.leased + counts.ready > 0 && !self.policy.is_draining;
        let has_dependents = { leases.arrivals.complete() }
            .any(|attempt| leases.successors.has_successors(attempt.key));
        // Wait for a larger batch only if more results are coming and no task depends on these.
        if !leases.arrivals.is_batch_due(now, counts) && is_busy && !has_dependents {
            return;
        }
        leases.arrivals.end_delay();
        // Take only as many results as fit in the spool. The rest stay unacknowledged until a
        // parent frees some capacity.
        let free_capacity = RESULTS_HELD_MAX.saturating_sub(journal.spool().results.len());
        let mut results = Vec::new();
        for attempt in leases.arrivals.take_batch(free_capacity) {
            let Some(result) = leases.arrivals.remove_complete(attempt) else {
                continue;
            };
            leases.arrivals.end_arrival(&mut links.children, result.child, attempt.key);
            // Cancel the attempt if another child is still running it. This happens when the result
            // comes from a worker that has reconnected.
            let lease = leases.by_task.get(&attempt.key);
            if let Some(LeaseStage::Leased { child }) = lease.map(|lease| &lease.stage)
                && leases.has_lease(attempt)
            {
                leases.cancel_at(links, *child, attempt.key);
            }
            let run_result = result.ran;
            let distinct_files: BTreeSet<FileRef> = run_result.files().collect();
            // Move the cache pins from the download to the spool. They count differently: if two
            // outputs have the same content, the download holds one pin on that file, and the spool
            // needs two.
            run_result.files().for_each(|file| cache.insert_pinned(file));
            distinct_files.iter().for_each(|file| cache.unpin(file.digest));
            links.outbox.acknowledge(result.link, attempt);
            let predecessor =
                PredecessorResult { attempt, ran: &run_result, source: Some(result.child) };
            leases_ahead::pass_result_to_successors(now, leases, cache, links, predecessor, out);
            results.push(SpooledResult { attempt, ran: run_result });
        }
        self.spool_results(results, out);
    }

    /// Spools results. An interrupted execution is left out if the site runs the task again itself
    /// instead of reporting the interruption to the master.
    fn spool_results(&mut self, results: Vec<SpooledResult>, out: &mut Vec<Effect>) {
        let total_count = results.len();
        let to_spool = self.resume_interrupted_attempts(results, out);
        let has_resumed_any = to_spool.len() < total_count;
        self.remove_finished_entries(&to_spool, out);
        self.record_results(to_spool, out);
        if self.leases.successors.take_has_used_result() {
            // A task that depends on one of these results may start only when the result is
            // durable. So send no assignments until the journal has synced.
            self.journal.hold_assignments();
            self.leases.needs_tick = true;
        }
        if has_resumed_any {
            // The worker must get the acknowledgement before it gets the same attempt again.
            self.journal.hold_assignments();
            self.links.outbox.flush_acknowledgements(self.journal.last(), out);
        }
    }

    /// Records results in the spool, and reports them to parents.
    pub(crate) fn record_results(&mut self, results: Vec<SpooledResult>, out: &mut Vec<Effect>) {
        for batch in cut(results, SpooledResult::weight) {
            for SpooledResult { attempt, ran: run_result } in &batch {
                let lease = self.end_finished_lease(*attempt, run_result, out);
                if run_result.interruption.is_some()
                    && let Some(lease) = lease
                {
                    self.leases.unconfirmed_ends.push(UnconfirmedEnd {
                        key: attempt.key,
                        lease,
                        end: EarlyEnd::Interrupted,
                    });
                }
                let end = AttemptEnd::Ran(Arc::clone(run_result));
                self.links.report(attempt.key, attempt.attempt_no, end);
            }
            let has_entries = !self.reserves.is_empty();
            let keys = Vec::from_iter(
                batch.iter().filter(|_| has_entries).map(|result| result.attempt.key),
            );
            self.journal.record(SpoolEvent::Spooled(batch), out);
            self.pass_results_to_entries(&keys, out);
        }
    }

    /// Ends and returns the attempt's lease, if it has one, and writes the execution to the task
    /// log.
    pub(crate) fn end_finished_lease(
        &mut self,
        attempt: AttemptId,
        run_result: &RunResult,
        out: &mut Vec<Effect>,
    ) -> Option<Lease> {
        if !self.leases.has_lease(attempt) {
            return None;
        }
        // If the site keeps a usage ledger, the accounting code has already logged the attempts of
        // this site's own workers. In that case, log only results from a nested site, which have
        // `run_result.site` set.
        if self.config.has_task_log && (self.ledger.is_none() || run_result.site.is_some()) {
            task_log::log_task(
                &self.leases.by_task,
                self.journal.spool(),
                attempt,
                run_result,
                out,
            );
        }
        self.leases.end(&mut self.cache, &mut self.links, attempt.key)
    }
}

/// Passes a result to the scheduler, which may quarantine a child whose tasks keep failing, or end
/// its quarantine.
fn note_run(
    now: Time,
    sched: &mut Scheduler,
    offers: &mut ChildOffers,
    child: ChildId,
    key: TaskKey,
    run_result: &RunResult,
) {
    if sched.note_run(now, key, run_result) {
        offers.update_quarantine(sched, child);
    }
}

/// Frees the slot of an ended attempt. The scheduler is told whether the task finished or was
/// interrupted, because an interrupted task may be assigned to this site again.
fn free_slot(leases: &mut SiteLeases, cache: &mut Cache, key: TaskKey, run_result: &RunResult) {
    let task = leases.by_task.get(&key).and_then(Lease::assigned);
    if let Some(task) = task {
        cache.mark_old_checkpoint_obsolete(&task.body, run_result);
    }
    if run_result.interruption.is_some() {
        leases.sched.interrupt(key, run_result.measured.wall);
    } else {
        let saved = task.map_or(Span::ZERO, |task| task.body.saved_time());
        leases.sched.complete(key, saved + run_result.measured.wall);
    }
}

/// Rejects the results of an unknown master. A master is unknown after this foreman has lost its
/// spool, which also records the parent that leads to each master. The cancellation lets the child
/// drop the results. The master later finds that the leases are gone, and retries the tasks.
fn refuse_reports(outbox: &mut Outbox, link: LinkId, frame: &Reports) {
    for AttemptReport { task, attempt_no, end } in &frame.reports {
        if let AttemptEnd::Ran(_) = end {
            let attempt = AttemptId::new(frame.master, *task, *attempt_no);
            outbox.cancel(link, attempt);
        }
    }
}

/// Returns whether a result can be spooled immediately: it belongs to a lease, has no files, and
/// fits in the spool.
fn can_spool_now(
    leases: &SiteLeases,
    spool: &Spool,
    attempt: AttemptId,
    child: ChildId,
    run_result: &RunResult,
) -> bool {
    let has_capacity = spool.results.len() + SPOOL_BATCH < RESULTS_HELD_MAX;
    has_capacity && leases.is_leased(attempt, child) && run_result.files().next().is_none()
}
