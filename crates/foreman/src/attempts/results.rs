//! Reports from children: fetches the files of results, spools the results, acknowledges them, and passes them on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_proto::batch::cut;
use muster_proto::limits::RESULTS_HELD_MAX;
use muster_proto::machine::{FetchResult, Urgency};
use muster_proto::outcome::{AttemptEnd, AttemptReport, Loss, RunResult};
use muster_proto::task::FileRef;
use muster_proto::wire::{DataUnavailable, Reports, Started};
use muster_proto::{AttemptId, Digest, LinkId, Role, Span, TaskKey, Time};
use muster_sched::{ArrivingResult, ChildId, QueueEnd, ResultFetchEnd};

use crate::attempts::arrivals::SPOOL_BATCH;
use crate::attempts::leases::{Lease, LeaseStage};
use crate::durable::event::{SpoolEvent, SpooledResult};
use crate::{Effect, Foreman};

impl Foreman {
    pub(crate) fn accept_reports(
        &mut self,
        now: Time,
        link: LinkId,
        frame: Reports,
        out: &mut Vec<Effect>,
    ) {
        let Some(child) = self.children.child_at(link) else {
            return;
        };
        if !self.spool.masters.contains_key(&frame.master) {
            return self.refuse_reports(link, &frame);
        }
        let is_batch = frame.reports.len() >= SPOOL_BATCH;
        let mut results = Vec::new();
        let lower_site = self
            .children
            .peer_of(child)
            .filter(|peer| peer.role == Role::Foreman);
        let lower_site = lower_site
            .map(|peer| peer.site.clone())
            .filter(|_| self.site.is_some());
        for mut report in frame.reports {
            if let (AttemptEnd::Ran(ran), Some(site)) = (&mut report.end, &lower_site) {
                Arc::make_mut(ran)
                    .site
                    .get_or_insert_with(|| site.as_str().into());
            }
            let attempt = AttemptId::new(frame.master, report.task, report.attempt_no);
            if let AttemptEnd::Ran(_) = report.end {
                self.end_other_run(attempt, child);
            }
            match report.end {
                AttemptEnd::TooLarge(bytes) if self.is_leased(attempt, child) => {
                    self.try_larger_disk(attempt.key, bytes)
                }
                AttemptEnd::TooLarge(_) => self.accept_loss(now, child, attempt, Loss::DiskFull),
                AttemptEnd::Lost(loss) => self.accept_loss(now, child, attempt, loss),
                AttemptEnd::Ran(ran) if is_batch && self.is_complete(attempt, child, &ran) => {
                    self.note_run(now, child, attempt.key, &ran);
                    self.free_slot(attempt.key, &ran);
                    self.children.mark_held(child, attempt.key);
                    self.outbox.acknowledge(link, attempt);
                    self.follow_result(now, child, attempt, &ran, out);
                    results.push(SpooledResult { attempt, ran });
                }
                AttemptEnd::Ran(ran) => self.accept_run(now, link, attempt, ran, out),
            }
        }
        self.spool_results(results, out);
    }

    /// Handles a loss that a child reports.
    fn accept_loss(&mut self, now: Time, child: ChildId, attempt: AttemptId, loss: Loss) {
        if self.is_leased(attempt, child) && !self.take_back(child, attempt.key, loss) {
            self.handle_loss(now, child, attempt.key, loss);
        } else if self.is_forwarded(attempt, child) {
            self.lose_lease(attempt.key, loss);
        } else if self.sched.second_child_of(attempt.key) == Some(child) {
            self.end_speculative_run(attempt.key);
            self.report_paced_start(attempt.key);
        }
    }

    /// Handles the loss of a leased attempt. Another child of the site tries it if that is the host's fault and not the task's;
    /// otherwise the parent decides.
    fn handle_loss(&mut self, now: Time, child: ChildId, key: TaskKey, loss: Loss) {
        // Neither the task nor the child is to blame for inputs that a full disk has dropped here.
        let has_dropped_inputs = self
            .leases
            .get(&key)
            .is_some_and(|it| !it.pins_inputs && it.assigned().is_some());
        let loss = if loss == Loss::NotStaged && has_dropped_inputs {
            Loss::Evicted
        } else {
            loss
        };
        let is_aborted = loss == Loss::Evicted && self.sched.is_aborted(key);
        let loss = if is_aborted { Loss::FastAbort } else { loss };
        if self.sched.note_loss(now, key, loss) {
            self.update_quarantine(child);
        }
        if self.promote_speculative_run(key) {
            self.attempts.add_loss(loss);
            return;
        }
        // With `--delay`, only the master can permit another start after one that was reported.
        let is_paced = self.leases.get(&key).is_some_and(Lease::is_paced);
        let is_tried_here = match loss {
            // It is stranded if no other child takes it.
            Loss::NotServed => {
                self.sched.exclude(child, key);
                self.may_have_stranded = true;
                !(is_paced && self.sched.is_running(key))
            }
            Loss::HostFault | Loss::DiskFull => self.sched.can_run_elsewhere(key) && !is_paced,
            Loss::Evicted
            | Loss::LinkLost
            | Loss::Forgotten
            | Loss::FastAbort
            | Loss::WorkerFault
            | Loss::NoSpace
            | Loss::NotStaged
            | Loss::Returned => false,
        };
        if is_tried_here && self.may_place_again(key) {
            self.attempts.add_loss(loss);
            self.sched.remove(key);
            self.enqueue(key, QueueEnd::Front, Some(child));
        } else if loss == Loss::NotServed {
            // The parent must not conclude that the whole site refuses it.
            self.lose_lease(key, Loss::Evicted);
        } else {
            self.lose_lease(key, loss);
        }
    }

    /// Notes the result of a leased attempt, which may end the quarantine of its child or begin one.
    fn note_run(&mut self, now: Time, child: ChildId, key: TaskKey, ran: &RunResult) {
        if self.sched.note_run(now, key, ran) {
            self.update_quarantine(child);
        }
    }

    /// Ends the lease of an attempt in the scheduler. An interrupted task may come back.
    fn free_slot(&mut self, key: TaskKey, ran: &RunResult) {
        let task = self.leases.get(&key).and_then(Lease::assigned);
        if let Some(task) = task {
            self.cache.drop_superseded(&task.body, ran);
        }
        if ran.interruption.is_some() {
            self.sched.interrupt(key, ran.measured.wall);
        } else {
            let saved = task.map_or(Span::ZERO, |task| task.body.saved_time());
            self.sched.complete(key, saved + ran.measured.wall);
        }
    }

    /// Refuses the results of a master that no parent has brought: this foreman has lost its spool, and cannot pass them on.
    /// The child may drop them; their master finds the leases gone and tries again.
    fn refuse_reports(&mut self, link: LinkId, frame: &Reports) {
        for AttemptReport {
            task,
            attempt_no,
            end,
        } in &frame.reports
        {
            if let AttemptEnd::Ran(_) = end {
                let attempt = AttemptId::new(frame.master, *task, *attempt_no);
                self.outbox.cancel(link, attempt);
            }
        }
    }

    /// Whether a result belongs to a lease and has no files, so that it can be spooled at once.
    fn is_complete(&self, attempt: AttemptId, child: ChildId, ran: &RunResult) -> bool {
        let has_room = self.spool.results.len() + SPOOL_BATCH < RESULTS_HELD_MAX;
        has_room && self.is_leased(attempt, child) && ran.files().next().is_none()
    }

    /// Passes on to the scheduler which attempts have started.
    pub(crate) fn mark_started(&mut self, now: Time, link: LinkId, frame: &Started) {
        let Some(child) = self.children.child_at(link) else {
            return;
        };
        for (task, attempt_no) in &frame.attempts {
            let attempt = AttemptId::new(frame.master, *task, *attempt_no);
            if self.is_leased(attempt, child) {
                self.note_start(now, attempt);
            } else if self.sched.second_child_of(attempt.key) == Some(child) {
                self.report_paced_start(attempt.key);
            }
        }
    }

    /// Notes that a leased attempt runs, and tells a parent that waits for that.
    pub(crate) fn note_start(&mut self, now: Time, attempt: AttemptId) {
        self.sched.mark_started(now, attempt.key);
        self.report_paced_start(attempt.key);
    }

    /// Tells a master that spaces the starts of a task's submit that it need not wait any longer.
    pub(crate) fn report_paced_start(&mut self, key: TaskKey) {
        if let Some(&Lease { attempt_no, .. }) = self.leases.get(&key).filter(|it| it.is_paced()) {
            self.report_started(AttemptId { key, attempt_no });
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
        let Some(child) = self.children.child_at(link) else {
            return;
        };
        if self.spool.results.contains_key(&attempt) {
            return self.outbox.acknowledge(link, attempt);
        }
        let arriving = self.arrivals.get(attempt);
        if arriving.is_some_and(|result| result.child != child) {
            // Of two runs of an attempt the first result counts.
            return self.outbox.cancel(link, attempt);
        }
        // The report of another attempt says nothing about the one that is leased.
        if !self.leases.contains_key(&attempt.key) || self.has_lease(attempt) {
            self.children.mark_held(child, attempt.key);
        }
        if self.is_leased(attempt, child) {
            self.note_run(now, child, attempt.key, &ran);
            self.free_slot(attempt.key, &ran);
            if let Some(lease) = self.leases.get_mut(&attempt.key) {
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
        let task = self.leases.get(&attempt.key).and_then(Lease::assigned);
        let urgency = Urgency::of(task.map_or(0, |task| task.template.policy.priority));
        if let Some(before) = self.arrivals.insert(attempt, result, files, urgency, out) {
            self.unpin_arrived(&before);
        }
        self.children.hold_without_slot(child, attempt.key);
    }

    /// Makes complete results durable, acknowledges them to children and reports them to parents: at once if there is no
    /// other work, otherwise after a delay in which more may come.
    pub(crate) fn spool_complete(&mut self, now: Time, out: &mut Vec<Effect>) {
        if !self.arrivals.has_complete() || self.spool.results.len() >= RESULTS_HELD_MAX {
            self.arrivals.end_delay();
            return;
        }
        let counts = self.sched.counts();
        let is_busy = counts.leased + counts.ready > 0 && !self.is_draining;
        let is_awaited = { self.arrivals.complete() }.any(|it| self.successors.is_awaited(it.key));
        if !self.arrivals.is_batch_due(now) && is_busy && !is_awaited {
            return;
        }
        self.arrivals.end_delay();
        // Results beyond the limit of the spool stay at their workers, unacknowledged, until a parent takes some.
        let room = RESULTS_HELD_MAX.saturating_sub(self.spool.results.len());
        let mut results = Vec::new();
        for attempt in self.arrivals.take_batch(room) {
            let Some(result) = self.arrivals.remove_complete(attempt) else {
                continue;
            };
            self.end_arrival(result.child, attempt.key);
            // A worker that was away may bring what runs elsewhere, too.
            let lease = self.leases.get(&attempt.key);
            if let Some(LeaseStage::Leased { child }) = lease.map(|lease| &lease.stage)
                && self.has_lease(attempt)
            {
                self.cancel_at(*child, attempt.key);
            }
            let ran = result.ran;
            let files: BTreeSet<FileRef> = ran.files().collect();
            ran.files().for_each(|file| self.cache.insert_pinned(file));
            files.iter().for_each(|file| self.cache.unpin(file.digest));
            self.outbox.acknowledge(result.link, attempt);
            self.follow_result(now, result.child, attempt, &ran, out);
            results.push(SpooledResult { attempt, ran });
        }
        self.spool_results(results, out);
    }

    /// Records results in the spool, and reports them to parents.
    fn spool_results(&mut self, results: Vec<SpooledResult>, out: &mut Vec<Effect>) {
        for results in cut(results, SpooledResult::weight) {
            for SpooledResult { attempt, ran } in &results {
                if self.has_lease(*attempt) {
                    self.log_task(*attempt, ran, out);
                    self.end_lease(attempt.key);
                }
                let end = AttemptEnd::Ran(Arc::clone(ran));
                self.report(attempt.key, attempt.attempt_no, end);
            }
            self.record(SpoolEvent::Spooled(results), out);
        }
        if self.successors.take_has_followed() {
            self.journal.hold_assignments();
            self.needs_tick = true;
        }
    }

    /// Handles the end of a fetch from a child.
    pub(crate) fn finish_output_fetch(
        &mut self,
        link: LinkId,
        digest: Digest,
        result: FetchResult,
        out: &mut Vec<Effect>,
    ) {
        match self.arrivals.finish_fetch(link, digest, result, out) {
            ResultFetchEnd::Stored(file, waiting) => {
                for attempt in waiting {
                    if self.arrivals.add_file(link, attempt, digest) {
                        self.cache.insert_pinned(file);
                    }
                }
                // If no result needs the file any more, the cache may evict it.
                self.cache.insert_pinned(file);
                self.finish_data_fetch(link, digest, Ok(file), out);
                self.cache.unpin(digest);
            }

            ResultFetchEnd::Failed(waiting) => {
                // The site below has found the file, so another request may succeed.
                self.finish_data_fetch(link, digest, Err(DataUnavailable::NoSite), out);
                for attempt in waiting {
                    self.give_up_result(link, attempt);
                }
            }
            ResultFetchEnd::Retried | ResultFetchEnd::Ignored => {}
        }
    }

    /// Notes that no result of a task arrives from a child any more, unless one of another attempt does.
    pub(crate) fn end_arrival(&mut self, child: ChildId, key: TaskKey) {
        if !self.arrivals.has_task_from(key, child) {
            self.children.release_without_slot(child, key);
        }
    }

    /// Unpins the files of a result that is not arriving any more.
    pub(crate) fn unpin_arrived(&mut self, result: &ArrivingResult) {
        let files: BTreeSet<Digest> = result.ran.files().map(|file| file.digest).collect();
        for digest in files.difference(&result.missing) {
            self.cache.unpin(*digest);
        }
    }

    /// Gives up a result because one of its files cannot be had: the child may drop it, and its master tries again.
    fn give_up_result(&mut self, link: LinkId, attempt: AttemptId) {
        let result = self.arrivals.get(attempt);
        if result.is_none_or(|result| result.link != link) {
            return;
        }
        self.cancel_arriving(attempt);
        if self.has_lease(attempt) {
            self.lose_lease(attempt.key, Loss::NotStaged);
        } else {
            let end = AttemptEnd::Lost(Loss::NotStaged);
            self.report(attempt.key, attempt.attempt_no, end);
        }
    }

    /// Drops an arriving result, and cancels the attempt at the child that holds it.
    pub(crate) fn cancel_arriving(&mut self, attempt: AttemptId) {
        if let Some(result) = self.arrivals.remove(attempt) {
            self.unpin_arrived(&result);
            self.end_arrival(result.child, attempt.key);
            if self.children.link_of(result.child) == Some(result.link) {
                self.outbox.cancel(result.link, attempt);
            }
        }
    }
}
