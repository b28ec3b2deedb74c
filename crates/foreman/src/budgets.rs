//! Enforces the site's budgets, which limit the core time that tasks use or batch jobs cost.
//! Budgets are checked against the site's own ledger, so they apply even when no master is connected.

use std::collections::BTreeMap;

use muster_bookkeeping::UnchargedRun;
use muster_proto::machine::Deadline;
use muster_proto::reason::NoteKind;
use muster_proto::usage::{Budget, Usage, UsageRow, UsageTable, hour_of};
use muster_proto::{LinkId, Span, Time};

use crate::Foreman;
use crate::attempts::releases::return_unstarted;
use crate::links::projects::charged_project;

/// Rate-limits budget checks, because each check visits every running attempt.
#[derive(Debug, Default)]
pub(crate) struct BudgetTimer {
    next_check_allowed: Time,
    due: Option<Time>,
}

impl BudgetTimer {
    pub fn deadline(&self) -> Option<Deadline> {
        self.due.map(|at| Deadline { at, why: "a budget may be spent" })
    }
}

/// Each budget with the core time that the ledger has recorded for it. A ledger of a year is too
/// long to walk for every check.
#[derive(Debug, Default)]
pub(crate) struct BudgetSums(Vec<(Budget, Span)>);

impl BudgetSums {
    /// Keeps the sums of the budgets that remain, and computes those of new budgets.
    pub fn set_budgets(&mut self, budgets: &[Budget], ledger: &UsageTable) {
        let sum_of = |budget: &Budget| {
            let known = self.0.iter().find(|(known, _)| known == budget);
            known.map_or_else(|| budget.recorded_in(ledger), |(_, sum)| *sum)
        };
        self.0 = budgets.iter().map(|budget| (budget.clone(), sum_of(budget))).collect();
    }

    /// Counts the rows that are about to be applied to `ledger`.
    pub fn add_rows(&mut self, rows: &[UsageRow], ledger: &UsageTable) {
        // Of several versions of a row, the ledger keeps the last.
        let rows =
            BTreeMap::from_iter(rows.iter().map(|row| ((&row.account, row.hour), row.usage)));
        for ((account, hour), usage) in rows {
            let old = ledger.get(account, hour).unwrap_or_default();
            for (budget, sum) in &mut self.0 {
                if hour >= hour_of(budget.since_ms) && budget.counts(account) {
                    *sum = *sum + usage.core_time - old.core_time;
                }
            }
        }
    }
}

/// The core time charged to a budget so far, and the millicores in use by its running attempts.
struct Spending {
    used: Span,
    running_cores_milli: u64,
}

impl Foreman {
    /// Finds the budgets that are spent. Unstarted tasks under those budgets go back to the
    /// parents. Schedules the next check for when another budget could run out.
    pub(crate) fn check_budgets(&mut self, now: Time) {
        if self.policy.rules.budgets.is_empty() && self.policy.spent_budgets.is_empty() {
            return;
        }
        if now < self.budget_timer.next_check_allowed {
            // It is too soon to check again. If a check is needed, schedule it for the earliest
            // allowed time.
            if !self.leases.by_task.is_empty() || self.budget_timer.due.is_some() {
                self.budget_timer.due = Some(self.budget_timer.next_check_allowed);
            }
            return;
        }
        let mut spent_budgets = Vec::new();
        let mut times_until_spent = Vec::new();
        for (budget, recorded) in &self.budget_sums.0 {
            let Some(Spending { used, running_cores_milli }) =
                self.spending(now, budget, *recorded)
            else {
                continue;
            };
            if used >= budget.core_time {
                spent_budgets.push(budget.clone());
            } else {
                // For example, 8 remaining core hours last 2 hours at 4,000 millicores. If nothing
                // runs, the division yields `None`.
                times_until_spent.extend(
                    (budget.core_time - used)
                        .0
                        .saturating_mul(1_000)
                        .checked_div(running_cores_milli),
                );
            }
        }
        let wait = times_until_spent
            .into_iter()
            .min()
            .map(|wait| Span(wait).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX));
        self.budget_timer = BudgetTimer {
            next_check_allowed: now + CHECK_INTERVAL_MIN,
            due: wait.map(|wait| now + wait),
        };
        if spent_budgets != self.policy.spent_budgets {
            self.policy.spent_budgets = spent_budgets;
            // The set of tasks that may run here has changed. Tell the parents, let them retry the
            // tasks that this site refused, and recheck the tasks that the site already has.
            self.links.parents.request_update();
            self.links.parents.withdraw_refusals();
            self.apply_reserve_rule();
            let policy = &self.policy;
            let spool = self.journal.spool();
            return_unstarted(
                &mut self.leases,
                &mut self.cache,
                &mut self.links,
                |master, template| !policy.may_start(spool, master, template),
            );
        }
    }

    /// Returns a warning for each budget that is at least 90% spent, for the peer at `link`. A
    /// parent is not shown other projects' budgets (guarantee F6).
    pub(crate) fn budget_warnings(
        &self,
        now: Time,
        link: LinkId,
    ) -> impl Iterator<Item = NoteKind> {
        self.budget_sums.0.iter().filter_map(move |(budget, recorded)| {
            let used = self.spending(now, budget, *recorded)?.used;
            let mut routes = self.links.parents.routes().filter(|(_, route)| *route == link);
            // A parent sees a project's budget only if it is that project's master or relays its
            // tasks.
            let is_visible =
                budget.project.as_ref().zip(self.links.parents.peer_at(link)).is_none_or(
                    |(project, parent)| {
                        parent.name == *project
                            || routes
                                .any(|(master, _)| charged_project(self.spool(), master) == project)
                    },
                );
            (is_visible && used.0 >= budget.core_time.0 / 10 * 9).then(|| {
                let budget = budget.clone();
                let contact = self.policy.rules.contact.clone();
                if budget.is_paid {
                    NoteKind::PaidBudgetLow { budget, used, contact }
                } else {
                    NoteKind::BudgetLow { budget, used, contact }
                }
            })
        })
    }

    /// Returns the `recorded` core time plus the time that the ledger still lacks, or `None` before
    /// the budget's start date.
    fn spending(&self, now: Time, budget: &Budget, recorded: Span) -> Option<Spending> {
        let ledger = self.ledger.as_ref()?;
        if self.config.wall.ms_at(now) < budget.since_ms {
            return None;
        }
        let pending = ledger.pending().filter(|(account, _)| budget.counts(account));
        let used = pending.fold(recorded, |sum, (_, usage)| sum + usage.core_time);
        let mut spending = Spending { used, running_cores_milli: 0 };
        if budget.is_paid {
            // The pools report every second while they have jobs, and each report causes a check.
            spending.used += ledger.uncharged_job_time();
            return Some(spending);
        }
        for UnchargedRun { key, cost, time } in ledger.meter.running(now) {
            if budget.covers(charged_project(self.spool(), key.master), &cost.person) {
                spending.used += Usage::of(time, cost.cores_milli, 0).core_time;
                spending.running_cores_milli += u64::from(cost.cores_milli);
            }
        }
        Some(spending)
    }
}

const CHECK_INTERVAL_MIN: Span = Span::millis(100);
const CHECK_INTERVAL_MAX: Span = Span::secs(60);
