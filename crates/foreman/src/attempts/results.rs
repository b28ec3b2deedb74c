//! Reports from children: fetches the files of results, spools the results, acknowledges them, and
//! passes them on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_proto::batch::cut;
use muster_proto::limits::RESULTS_HELD_MAX;
use muster_proto::machine::Urgency;
use muster_proto::outcome::{AttemptEnd, AttemptReport, Loss, RunResult};
use muster_proto::task::FileRef;
use muster_proto::wire::Ack;
use muster_proto::wire::Reports;
use muster_proto::{AttemptId, Digest, LinkId, Span, TaskKey, Time};
use muster_sched::{ArrivingResult, Cache, ChildId, Outbox, Scheduler};

use crate::attempts::arrivals::SPOOL_BATCH;
use crate::attempts::host_faults::LeasedRun;
use crate::attempts::leases::{EarlyEnd, Lease, LeaseStage, SiteLeases};
use crate::attempts::leases_ahead::PredecessorResult;
use crate::attempts::{arrivals, host_faults, leases_ahead, losses, placement, stragglers};
use crate::durable::event::SpooledResult;
use crate::files::full_disk;
use crate::links::offers::ChildOffers;
use crate::views::task_log;
use crate::{Effect, Foreman, Spool, SpoolEvent};

impl Foreman {
    /// Handles the ends of attempts that a child reports.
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
        if !self.journal.spool().masters.contains_key(&frame.master) {
            self.end_unknown_leases(child, &frame);
            return refuse_reports(&mut self.links.outbox, link, &frame);
        }
        // A frame that fills a batch by itself gains nothing from waiting for more results.
        let is_batch = frame.reports.len() >= SPOOL_BATCH;
        let mut results = Vec::new();
        let lower_site = self.links.site_below(child);
        for mut report in frame.reports {
            if let (AttemptEnd::Ran(ran), Some(site)) = (&mut report.end, &lower_site) {
                Arc::make_mut(ran)
                    .site
                    .get_or_insert_with(|| site.as_str().into());
            }
            let attempt = AttemptId::new(frame.master, report.task, report.attempt_no);
            if let AttemptEnd::Ran(ran) = &report.end
                && self.is_outdated_interruption(attempt, child, ran)
            {
                self.acknowledge_at_once(link, attempt, out);
                continue;
            }
            if let AttemptEnd::Ran(ran) = &mut report.end
                && self.is_moved(now, child, LeasedRun { attempt, ran })
            {
                // Cancel immediately, because this turn may assign the attempt again to this child
                // or to the child that had its other run.
                self.links.outbox.cancel(link, attempt);
                self.links.outbox.flush_cancels(self.journal.gates(), out);
                continue;
            }
            if let AttemptEnd::Ran(ran) = &report.end
                && ran.result.is_err()
                && self.leases.is_leased(attempt, child)
            {
                self.count_failure(attempt.key, ran, out);
            }
            match report.end {
                AttemptEnd::TooLarge(bytes) if self.leases.is_leased(attempt, child) => {
                    full_disk::try_larger_disk(
                        &mut self.leases,
                        &mut self.cache,
                        &mut self.links,
                        &self.policy,
                        attempt.key,
                        bytes,
                    )
                }
                AttemptEnd::TooLarge(_) => self.accept_loss(now, child, attempt, Loss::DiskFull),
                AttemptEnd::Lost(loss) => self.accept_loss(now, child, attempt, loss),
                AttemptEnd::Ran(ran)
                    if is_batch
                        && is_complete(
                            &self.leases,
                            self.journal.spool(),
                            attempt,
                            child,
                            &ran,
                        ) =>
                {
                    let result = SpooledResult { attempt, ran };
                    self.accept_complete(now, link, child, &result, out);
                    results.push(result);
                }
                AttemptEnd::Ran(ran) => self.accept_run(now, link, attempt, ran, out),
            }
        }
        self.spool_results(results, out);
    }

    /// Acknowledges a report ahead of the assignments of this turn, which may repeat its attempt.
    fn acknowledge_at_once(&mut self, link: LinkId, attempt: AttemptId, out: &mut Vec<Effect>) {
        self.journal.hold_assignments();
        let (master, attempts) = (
            attempt.key.master,
            vec![(attempt.key.task, attempt.attempt_no)],
        );
        out.push(muster_sched::send_after(
            self.journal.assign_after(),
            link,
            Ack { master, attempts },
        ));
    }

    /// Ends the leases of an unknown master, which the inventory before these reports has listed as running.
    fn end_unknown_leases(&mut self, child: ChildId, frame: &Reports) {
        for report in &frame.reports {
            let attempt = AttemptId::new(frame.master, report.task, report.attempt_no);
            if self.leases.is_leased(attempt, child) {
                self.leases.lose(
                    &mut self.cache,
                    &mut self.links,
                    attempt.key,
                    Loss::Forgotten,
                );
            }
        }
    }

    /// Ends the other run of an attempt that has a result. Returns whether the result is dropped,
    /// because its task moves to another host.
    fn is_moved(&mut self, now: Time, child: ChildId, run: LeasedRun<'_>) -> bool {
        let Self {
            leases,
            cache,
            links,
            policy,
            ..
        } = self;
        stragglers::end_other_run(leases, links, run.attempt, child);
        leases.is_leased(run.attempt, child)
            && host_faults::move_if_host_fails(now, leases, cache, policy, run)
    }

    /// Handles a result that has no files to wait for. The caller spools it.
    fn accept_complete(
        &mut self,
        now: Time,
        link: LinkId,
        child: ChildId,
        result: &SpooledResult,
        out: &mut Vec<Effect>,
    ) {
        let Self {
            leases,
            cache,
            links,
            ..
        } = self;
        let (attempt, ran) = (result.attempt, &*result.ran);
        note_run(
            now,
            &mut leases.sched,
            &mut self.offers,
            child,
            attempt.key,
            ran,
        );
        free_slot(leases, cache, attempt.key, ran);
        links.children.mark_held(child, attempt.key);
        links.outbox.acknowledge(link, attempt);
        let followed = PredecessorResult {
            attempt,
            ran,
            source: Some(child),
        };
        leases_ahead::follow_result(now, leases, cache, links, followed, out);
    }

    /// Handles a loss that a child reports.
    fn accept_loss(&mut self, now: Time, child: ChildId, attempt: AttemptId, loss: Loss) {
        let Self {
            leases,
            cache,
            links,
            policy,
            ..
        } = self;
        if leases.is_leased(attempt, child)
            && !self
                .recalls
                .take_back(leases, cache, policy, child, attempt.key, loss)
        {
            let loss = losses::cause_of_loss(leases, attempt.key, loss);
            if leases.sched.note_loss(now, attempt.key, loss) {
                self.offers.update_quarantine(&leases.sched, child);
            }
            losses::retry_or_return(leases, cache, links, policy, child, attempt.key, loss);
        } else if leases.is_forwarded(attempt, child) {
            leases.lose(cache, links, attempt.key, loss);
        } else if leases.sched.speculative_child_of(attempt.key) == Some(child) {
            leases.end_speculative_run(links, attempt.key);
            placement::report_paced_start(&leases.by_task, links, attempt.key);
        }
    }

    /// Handles the result of an attempt: fetches its files.
    fn accept_run(
        &mut self,
        now: Time,
        link: LinkId,
        attempt: AttemptId,
        ran: Arc<RunResult>,
        out: &mut Vec<Effect>,
    ) {
        let Self {
            leases,
            cache,
            links,
            ..
        } = self;
        let Some(child) = links.children.child_at(link) else {
            return;
        };
        if self.journal.spool().results.contains_key(&attempt) {
            // The child has missed the acknowledgement.
            return links.outbox.acknowledge(link, attempt);
        }
        let arriving = leases.arrivals.get(attempt);
        if arriving.is_some_and(|result| result.child != child) {
            // When an attempt runs twice, only the first result is accepted.
            return links.outbox.cancel(link, attempt);
        }
        // The report of another attempt says nothing about the one that is leased.
        if !leases.by_task.contains_key(&attempt.key) || leases.has_lease(attempt) {
            links.children.mark_held(child, attempt.key);
        }
        if leases.is_leased(attempt, child) {
            note_run(
                now,
                &mut leases.sched,
                &mut self.offers,
                child,
                attempt.key,
                &ran,
            );
            free_slot(leases, cache, attempt.key, &ran);
            if let Some(lease) = leases.by_task.get_mut(&attempt.key) {
                lease.stage = LeaseStage::Arriving;
            }
        }
        let files: BTreeMap<Digest, u64> =
            ran.files().map(|file| (file.digest, file.bytes)).collect();
        let result = ArrivingResult {
            child,
            link,
            ran,
            missing: files.keys().copied().collect(),
        };
        let task = leases.by_task.get(&attempt.key).and_then(Lease::assigned);
        let urgency = Urgency::of(task.map_or(0, |task| task.template.policy.priority));
        if let Some(before) = leases.arrivals.insert(attempt, result, files, urgency, out) {
            arrivals::unpin_arrived(cache, &before);
        }
        links.children.hold_without_slot(child, attempt.key);
    }

    /// Makes complete results durable, acknowledges them to children and reports them to parents: at once if there is no
    /// other work, otherwise after a delay in which more may come.
    pub(crate) fn spool_complete(&mut self, now: Time, out: &mut Vec<Effect>) {
        let Self {
            leases,
            cache,
            links,
            journal,
            ..
        } = self;
        if !leases.arrivals.has_complete() || journal.spool().results.len() >= RESULTS_HELD_MAX {
            leases.arrivals.end_delay();
            return;
        }
        let counts = leases.sched.counts();
        let is_busy = counts.leased + counts.ready > 0 && !self.policy.is_draining;
        let is_awaited =
            { leases.arrivals.complete() }.any(|attempt| leases.successors.is_awaited(attempt.key));
        if !leases.arrivals.is_batch_due(now, counts) && is_busy && !is_awaited {
            return;
        }
        leases.arrivals.end_delay();
        // Results beyond the limit of the spool stay at their workers, unacknowledged, until a parent takes some.
        let room = RESULTS_HELD_MAX.saturating_sub(journal.spool().results.len());
        let mut results = Vec::new();
        for attempt in leases.arrivals.take_batch(room) {
            let Some(result) = leases.arrivals.remove_complete(attempt) else {
                continue;
            };
            leases
                .arrivals
                .end_arrival(&mut links.children, result.child, attempt.key);
            // A reconnected worker may report an attempt that is also running on another child.
            let lease = leases.by_task.get(&attempt.key);
            if let Some(LeaseStage::Leased { child }) = lease.map(|lease| &lease.stage)
                && leases.has_lease(attempt)
            {
                leases.cancel_at(links, *child, attempt.key);
            }
            let ran = result.ran;
            let files: BTreeSet<FileRef> = ran.files().collect();
            // The spool pins a file once per mention; its arrival has pinned it once.
            ran.files().for_each(|file| cache.insert_pinned(file));
            files.iter().for_each(|file| cache.unpin(file.digest));
            links.outbox.acknowledge(result.link, attempt);
            let followed = PredecessorResult {
                attempt,
                ran: &ran,
                source: Some(result.child),
            };
            leases_ahead::follow_result(now, leases, cache, links, followed, out);
            results.push(SpooledResult { attempt, ran });
        }
        self.spool_results(results, out);
    }

    /// Spools results, except for the interruptions from which the site continues by itself.
    fn spool_results(&mut self, results: Vec<SpooledResult>, out: &mut Vec<Effect>) {
        let count = results.len();
        let results = self.settle_reserved(results, out);
        let has_continued = results.len() < count;
        self.remove_finished_entries(&results, out);
        self.record_results(results, out);
        if self.leases.successors.take_has_followed() {
            // A successor starts only when the results of its predecessors are durable.
            self.journal.hold_assignments();
            self.leases.needs_turn = true;
        }
        if has_continued {
            // The worker must get the acknowledgement before it gets the same attempt again.
            self.journal.hold_assignments();
            self.links
                .outbox
                .flush_acknowledgements(self.journal.last(), out);
        }
    }

    /// Records results in the spool, and reports them to parents.
    pub(crate) fn record_results(&mut self, results: Vec<SpooledResult>, out: &mut Vec<Effect>) {
        for results in cut(results, SpooledResult::weight) {
            for SpooledResult { attempt, ran } in &results {
                let lease = self.end_finished_lease(*attempt, ran, out);
                if ran.interruption.is_some()
                    && let Some(lease) = lease
                {
                    self.leases
                        .unconfirmed
                        .push((attempt.key, lease, EarlyEnd::Interrupted));
                }
                let end = AttemptEnd::Ran(Arc::clone(ran));
                self.links.report(attempt.key, attempt.attempt_no, end);
            }
            self.journal.record(SpoolEvent::Spooled(results), out);
        }
    }

    /// Logs a run, and ends and returns its lease if it has one.
    pub(crate) fn end_finished_lease(
        &mut self,
        attempt: AttemptId,
        ran: &RunResult,
        out: &mut Vec<Effect>,
    ) -> Option<Lease> {
        if !self.leases.has_lease(attempt) {
            return None;
        }
        // The ledger has already logged the attempts of this site's own workers.
        if self.config.has_task_log && (self.ledger.is_none() || ran.site.is_some()) {
            task_log::log_task(
                &self.leases.by_task,
                self.journal.spool(),
                attempt,
                ran,
                out,
            );
        }
        self.leases
            .end(&mut self.cache, &mut self.links, attempt.key)
    }
}

/// Notes the result of a leased attempt, which may end the quarantine of its child or begin one.
fn note_run(
    now: Time,
    sched: &mut Scheduler,
    offers: &mut ChildOffers,
    child: ChildId,
    key: TaskKey,
    ran: &RunResult,
) {
    if sched.note_run(now, key, ran) {
        offers.update_quarantine(sched, child);
    }
}

/// Ends the lease of an attempt in the scheduler. An interrupted task may be assigned to this site
/// again.
fn free_slot(leases: &mut SiteLeases, cache: &mut Cache, key: TaskKey, ran: &RunResult) {
    let task = leases.by_task.get(&key).and_then(Lease::assigned);
    if let Some(task) = task {
        cache.drop_superseded(&task.body, ran);
    }
    if ran.interruption.is_some() {
        leases.sched.interrupt(key, ran.measured.wall);
    } else {
        let saved = task.map_or(Span::ZERO, |task| task.body.saved_time());
        leases.sched.complete(key, saved + ran.measured.wall);
    }
}

/// Rejects the results of an unknown master. This foreman has lost its spool, so it does not know
/// which parent to forward them to. The child may drop the results; the master finds that the
/// leases are gone and retries the tasks.
fn refuse_reports(outbox: &mut Outbox, link: LinkId, frame: &Reports) {
    for AttemptReport {
        task,
        attempt_no,
        end,
    } in &frame.reports
    {
        if let AttemptEnd::Ran(_) = end {
            let attempt = AttemptId::new(frame.master, *task, *attempt_no);
            outbox.cancel(link, attempt);
        }
    }
}

/// Whether a result belongs to a lease and has no files, so that it can be spooled at once.
fn is_complete(
    leases: &SiteLeases,
    spool: &Spool,
    attempt: AttemptId,
    child: ChildId,
    ran: &RunResult,
) -> bool {
    let has_room = spool.results.len() + SPOOL_BATCH < RESULTS_HELD_MAX;
    has_room && leases.is_leased(attempt, child) && ran.files().next().is_none()
}
