//! Accounts for the core time that the project uses. The master measures its directly connected
//! workers itself, and collects their time in its `ledger` until it is journaled. Sites measure
//! their own workers and send the totals as `UsageRow`s.

use std::collections::BTreeSet;

use muster_proto::logs::site_task::SiteTask;
use muster_proto::usage::{RunCost, UsageRow};
use muster_proto::wire::{Activity, Frame};
use muster_proto::{LinkId, Span, TaskKey, Time};

use crate::views::status::ledger_times;
use crate::{Effect, LogEvent, Master, MasterEvent};

impl Master {
    /// Adds the time of the attempts and batch jobs that `frame` reports to the ledger. Call this
    /// before handling the frame, because handling a report ends the lease that is looked up here.
    pub(super) fn meter_frame(&mut self, now: Time, link: LinkId, frame: &Frame) {
        let Some(ledger) = &mut self.ledger else {
            return;
        };
        let state = self.journal.state();
        let leases = &self.attempts.leases;
        if let Frame::Pools(frame) = frame
            && self.views.pools.is_operator(link)
            && let Some(first_pool) = frame.pools.first()
        {
            // `paid` has the total batch job time of each pool.
            for (pool, total) in &frame.paid {
                ledger.add_jobs(now, &state.usage, &first_pool.site, pool, *total);
            }
        }
        let Some((worker, child)) =
            leases.children.worker_at(link).zip(leases.children.child_at(link))
        else {
            return;
        };
        // `.0` is the task's template.
        let cost_of = |key: TaskKey| Some(RunCost::of(state.task_with_template(key.task)?.0));
        let mut charges = Vec::new();
        if let Frame::Activity(Activity::Worker(activity)) = frame {
            charges = ledger.meter.note_activity(now, worker, activity, cost_of);
        } else if let Frame::Reports(frame) = frame
            && frame.master == state.master
        {
            for report in
                frame.reports.iter().filter(|report| state.open.contains_key(&report.task))
            {
                let attempt = state.attempt(report.task, report.attempt_no);
                // The meter falls back on this cost if no activity report has listed the attempt.
                let lease_cost = if leases.tasks().is_leased(attempt, child) {
                    cost_of(attempt.key)
                } else {
                    None
                };
                charges.extend(ledger.meter.note_end(
                    now,
                    worker,
                    attempt,
                    &report.end,
                    lease_cost,
                ));
            }
        }
        self.charge(now, link, charges);
    }

    /// Charges the running attempts of a worker whose link is lost.
    pub(super) fn meter_disconnect(&mut self, now: Time, link: LinkId) {
        if let Some(ledger) = &mut self.ledger
            && !self.is_draining
            && let Some(worker) = self.attempts.leases.children.worker_at(link)
        {
            let charges = ledger.meter.disconnect(now, worker);
            self.charge(now, link, charges);
        }
    }

    /// Journals the pending charges for the master's own workers, if they are due or the master is
    /// shutting down.
    pub(super) fn record_own_usage(&mut self, now: Time, out: &mut Vec<Effect>) {
        if let Some(ledger) = &mut self.ledger {
            // At shutdown, also take the rows that are not due yet.
            let due_by = if self.is_draining { Time(u64::MAX) } else { now };
            let rows =
                ledger.take_rows(due_by, self.config.wall.ms_at(now), &self.journal.state().usage);
            self.record_usage(rows, out);
        }
    }

    /// Records the rows that are new to the master.
    pub(super) fn record_usage(&mut self, mut rows: Vec<UsageRow>, out: &mut Vec<Effect>) {
        rows.retain(|row| {
            row.account.master.is_none_or(|master| master == self.id())
                && self.state().usage.accepts(row)
        });
        if rows.is_empty() {
            return;
        }
        let people = BTreeSet::from_iter(rows.iter().map(|row| row.account.person.clone()));
        for rows in UsageRow::cut(rows) {
            self.journal.record(MasterEvent::Used(rows), out);
        }
        // The event log counts only each task's final attempt, while the ledger counts all
        // attempts. If a task was evicted after 40 s and then ran for 60 s, the log has 60 s and
        // the ledger 100 s. Log a person's ledger total when it is more than a second higher.
        for (person, time) in
            ledger_times(self.state()).iter().filter(|(person, _)| people.contains(*person))
        {
            if time > self.journal.core_times.of(person) + Span::secs(1) {
                self.journal.log(LogEvent::CoreTimeUsed(person.to_owned(), time), out);
            }
        }
    }

    fn charge(&mut self, now: Time, link: LinkId, charges: Vec<SiteTask>) {
        if let Some(ledger) = &mut self.ledger
            && let Some(worker) = self.attempts.leases.children.worker_at(link)
        {
            for charge in charges {
                let project =
                    self.project.as_ref().map(|project| project.name.clone()).unwrap_or_default();
                ledger.add_attempt(now, &SiteTask { site: worker.site.clone(), project, ..charge });
            }
        }
    }
}
