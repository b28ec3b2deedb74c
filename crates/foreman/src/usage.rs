//! Maintains the site's ledger of core time: meters the workers, logs each attempt, and sends
//! hourly totals to the parents.
//!
//! A *row* of the ledger is the usage of one account in one hour. An *account* says who used the
//! time: either a person in a project, or a pool of workers. A pool's usage is called *paid* time.
//! It covers the pool's batch jobs, whether or not they ran tasks.

use std::collections::BTreeMap;

use muster_bookkeeping::{Ledger, send_after};
use muster_proto::logs::site_task::SiteTask;
use muster_proto::machine::Output;
use muster_proto::usage::{RunCost, Usage, UsageAccount, UsageRow, UsageRows, hour_of};
use muster_proto::wire::{Activity, Frame, Pools};
use muster_proto::{AttemptId, LinkId, Span, TaskKey, Time};

use crate::links::projects::charged_project;
use crate::views::task_log::truncated_command;
use crate::{Effect, Foreman, LocalRequest, SpoolEvent};

impl Foreman {
    /// Enables the usage ledger. `link_timeout` is the time after which a silent worker is
    /// disconnected.
    ///
    /// `log` is the site's task log. If the ledger is empty, the usage of tasks that ran under
    /// earlier Muster releases is imported from that log.
    #[must_use]
    pub fn with_ledger(mut self, link_timeout: Span, log: impl Iterator<Item = SiteTask>) -> Self {
        let ledger = Ledger::new(self.config.name.clone(), link_timeout);
        // The imported usage, by account and hour.
        let mut sums: BTreeMap<(UsageAccount, u64), Usage> = BTreeMap::new();
        if self.spool().usage.rows().next().is_none() {
            // Import only the log entries that no ledger has counted. They have
            // neither the `master` nor the `paid` field.
            for mut entry in log.filter(|entry| entry.master.is_none() && entry.paid.is_none()) {
                entry.site = self.site_name().to_owned();
                let sum =
                    sums.entry((ledger.account_of(&entry), hour_of(entry.ended_ms))).or_default();
                *sum = sum.plus(entry.usage());
            }
        }
        self.imported_usage = sums
            .into_iter()
            .map(|((account, hour), usage)| UsageRow { account, hour, usage })
            .collect();
        self.ledger = Some(Box::new(ledger));
        self
    }

    /// Charges the attempts that a worker's frame reports as ended. Call this while their leases
    /// still exist.
    pub(crate) fn meter_frame(
        &mut self,
        now: Time,
        link: LinkId,
        frame: &Frame,
        out: &mut Vec<Effect>,
    ) {
        let leases = &self.leases;
        let children = &self.links.children;
        let Some(ledger) = &mut self.ledger else {
            return;
        };
        let Some((worker, child)) = children.worker_at(link).zip(children.child_at(link)) else {
            return;
        };
        let cost_of = |key| Some(RunCost::of(&leases.by_task.get(&key)?.assigned()?.template));
        let mut log_entries = Vec::new();
        if let Frame::Activity(Activity::Worker(activity)) = frame {
            log_entries = ledger.meter.note_activity(now, worker, activity, cost_of);
        } else if let Frame::Reports(frame) = frame {
            for report in &frame.reports {
                let attempt = AttemptId::new(frame.master, report.task, report.attempt_no);
                let lease_cost =
                    if leases.is_leased(attempt, child) { cost_of(attempt.key) } else { None };
                // Skip a repeated report, whose lease has ended and whose result is already stored.
                if lease_cost.is_some() || !self.journal.spool().results.contains_key(&attempt) {
                    log_entries.extend(ledger.meter.note_end(
                        now,
                        worker,
                        attempt,
                        &report.end,
                        lease_cost,
                    ));
                }
            }
        }
        self.charge(now, log_entries, out);
    }

    /// Charges the running attempts of a worker whose link is lost.
    pub(crate) fn meter_disconnect(&mut self, now: Time, link: LinkId, out: &mut Vec<Effect>) {
        // Charge nothing during shutdown, because the worker reports the whole run time again after
        // the restart.
        if let Some(ledger) = &mut self.ledger
            && !self.policy.is_draining
            && let Some(worker) = self.links.children.worker_at(link)
        {
            let log_entries = ledger.meter.disconnect(now, worker);
            self.charge(now, log_entries, out);
        }
    }

    /// Charges the time used by the batch jobs that the site's pools have submitted.
    pub(crate) fn meter_jobs(&mut self, now: Time, pools: &Pools, out: &mut Vec<Effect>) {
        let site = self.site_name().to_owned();
        let Some(ledger) = &mut self.ledger else {
            return;
        };
        for (pool, total) in &pools.paid {
            let paid = ledger.add_jobs(now, &self.journal.spool().usage, &site, pool, *total);
            if paid.is_some() && self.config.has_task_log {
                out.push(Output::Local(LocalRequest::Log(Box::new(SiteTask {
                    paid,
                    // This flag keeps the entry from being counted as a task.
                    is_interrupted: true,
                    ..SiteTask::default()
                }))));
            }
        }
    }

    /// Journals the site's pending charges if they are due or the foreman is shutting down.
    pub(crate) fn record_own_usage(&mut self, now: Time, out: &mut Vec<Effect>) {
        if let Some(ledger) = &mut self.ledger {
            let due_by = if self.policy.is_draining { Time(u64::MAX) } else { now };
            let mut rows =
                ledger.take_rows(due_by, self.config.wall.ms_at(now), &self.journal.spool().usage);
            rows.append(&mut self.imported_usage);
            self.record_usage(rows, out);
        }
    }

    /// Records the usage rows that a child foreman reports.
    pub(crate) fn accept_usage(
        &mut self,
        link: LinkId,
        mut rows: Vec<UsageRow>,
        out: &mut Vec<Effect>,
    ) {
        if self.links.children.child_at(link).is_some() {
            rows.retain(|row| {
                !self.is_own_account(&row.account) && self.spool().usage.accepts(row)
            });
            self.record_usage(rows, out);
        }
    }

    /// Sends a parent the usage rows for batch jobs and for that parent's projects. A parent must
    /// not see other projects (guarantee F6).
    pub(crate) fn send_usage(
        &self,
        link: LinkId,
        rows: impl Iterator<Item = UsageRow>,
        out: &mut Vec<Effect>,
    ) {
        let masters = Vec::from_iter(
            self.links
                .parents
                .routes()
                .filter(|(_, route)| *route == link)
                .map(|(master, _)| master),
        );
        // A row has no master if it belongs to a pool, or if it was imported from an earlier
        // release's task log. Match an imported row by its project name.
        let is_visible = |UsageRow { account, .. }: &UsageRow| match account.master {
            Some(master) => masters.contains(&master),
            None => {
                account.pool.is_some()
                    || masters
                        .iter()
                        .any(|master| charged_project(self.spool(), *master) == account.project)
            }
        };
        for rows in UsageRow::cut(rows.filter(is_visible)) {
            out.push(send_after(self.journal.last(), link, UsageRows { rows }));
        }
    }

    fn is_own_account(&self, account: &UsageAccount) -> bool {
        account.foreman == self.config.name && account.site == self.site_name()
    }

    fn site_name(&self) -> &str {
        self.links.site.as_ref().unwrap_or(&self.config.name)
    }

    fn record_usage(&mut self, rows: Vec<UsageRow>, out: &mut Vec<Effect>) {
        for rows in UsageRow::cut(rows) {
            self.budget_sums.add_rows(&rows, &self.journal.spool().usage);
            self.journal.record(SpoolEvent::Used(rows.clone()), out);
            for link in self.links.parents.links() {
                self.send_usage(link, rows.iter().cloned(), out);
            }
        }
    }

    /// Adds the usage of these attempts to the ledger, and writes them to the task log if it is
    /// enabled.
    fn charge(&mut self, now: Time, log_entries: Vec<SiteTask>, out: &mut Vec<Effect>) {
        for mut entry in log_entries {
            let key = TaskKey { master: entry.master.unwrap_or_default(), task: entry.task };
            entry.site = self.site_name().to_owned();
            entry.project = charged_project(self.spool(), key.master).to_owned();
            if let Some(ledger) = &mut self.ledger {
                ledger.add_attempt(now, &entry);
            }
            if self.config.has_task_log {
                if let Some(task) = self.leases.by_task.get(&key).and_then(|lease| lease.assigned())
                {
                    entry.command =
                        truncated_command(key.task, &task.template.command.listed(&task.body.argv));
                }
                out.push(Output::Local(LocalRequest::Log(Box::new(entry))));
            }
        }
    }
}
