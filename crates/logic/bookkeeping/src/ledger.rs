//! Usage accounting. Buffers the core time and GPU time of task attempts and batch jobs until a
//! master or foreman writes them to its journal.

use std::collections::BTreeMap;

use muster_proto::logs::site_task::SiteTask;
use muster_proto::machine::Deadline;
use muster_proto::usage::{Usage, UsageAccount, UsageRow, UsageTable, hour_of};
use muster_proto::{Span, Time};

use crate::Meter;

/// The usage that has not been journaled yet. The journaled usage is in a [`UsageTable`].
#[derive(Debug, Default)]
pub struct Ledger {
    /// Measures the running attempts.
    pub meter: Meter,
    /// The name of the foreman; empty at a master.
    foreman: String,
    pending: BTreeMap<UsageAccount, Usage>,
    /// When `pending` must be written to the journal.
    due: Option<Time>,
    pools: BTreeMap<String, PoolCharges>,
}

/// What a pool has reported of the cost of its batch jobs.
#[derive(Debug, Default)]
struct PoolCharges {
    total: Usage,
    /// The part of `total` that is neither in the table nor pending.
    uncharged: Usage,
    next_charge_at: Time,
}

impl Ledger {
    /// Creates the ledger of a foreman, or of a master if the name is empty.
    pub fn new(foreman: String, link_timeout: Span) -> Ledger {
        Ledger { meter: Meter::new(link_timeout), foreman, ..Ledger::default() }
    }

    /// Returns the account to which an attempt is charged. An account is the key under which usage
    /// is summed.
    pub fn account_of(&self, attempt: &SiteTask) -> UsageAccount {
        UsageAccount {
            site: attempt.site.clone(),
            foreman: self.foreman.clone(),
            master: attempt.master,
            project: attempt.project.clone(),
            person: attempt.person.clone(),
            pool: None,
        }
    }

    /// Charges an attempt. Short attempts are collected into one journal record, but a long attempt
    /// is journaled immediately, so that a crash loses little usage.
    pub fn add_attempt(&mut self, now: Time, attempt: &SiteTask) {
        let due = if attempt.wall >= JOURNAL_DELAY { now } else { now + JOURNAL_DELAY };
        self.add(due, self.account_of(attempt), attempt.usage());
    }

    /// Charges a pool for its batch jobs. `total` is cumulative: if it is 10 core hours and 8 are
    /// already charged, this call charges 2.
    ///
    /// While the total grows, the pool is charged at intervals. When the total stops growing, the
    /// rest is charged immediately. Returns the amount that this call charged, if any.
    pub fn add_jobs(
        &mut self,
        now: Time,
        table: &UsageTable,
        site: &str,
        pool: &str,
        total: Usage,
    ) -> Option<Usage> {
        let account = UsageAccount {
            site: site.to_owned(),
            foreman: self.foreman.clone(),
            pool: Some(pool.to_owned()),
            ..UsageAccount::default()
        };
        let increase = total
            .minus(table.total(&account))
            .minus(self.pending.get(&account).copied().unwrap_or_default());
        let charges = self.pools.entry(pool.to_owned()).or_default();
        let is_growing = std::mem::replace(&mut charges.total, total) != total;
        charges.uncharged = increase;
        if increase == Usage::default() || is_growing && now < charges.next_charge_at {
            return None;
        }
        (charges.uncharged, charges.next_charge_at) = (Usage::default(), now + JOB_CHARGE_INTERVAL);
        self.add(now, account, increase);
        Some(increase)
    }

    /// Returns the core time that the pools have reported, but that has not been charged yet.
    pub fn uncharged_job_time(&self) -> Span {
        self.pools.values().fold(Span::ZERO, |sum, charges| sum + charges.uncharged.core_time)
    }

    /// Returns the charges that have not been journaled yet.
    pub fn pending(&self) -> impl Iterator<Item = (&UsageAccount, Usage)> {
        self.pending.iter().map(|(account, usage)| (account, *usage))
    }

    /// Removes the pending charges if they are due by `due_by`, and returns the rows to journal.
    /// Each row is an account's new total for the hour that contains the wall-clock time `now_ms`.
    pub fn take_rows(&mut self, due_by: Time, now_ms: u64, table: &UsageTable) -> Vec<UsageRow> {
        if self.due.take_if(|due| *due <= due_by).is_none() {
            return Vec::new();
        }
        let hour = hour_of(now_ms);
        let to_row = |(account, usage): (UsageAccount, Usage)| UsageRow {
            usage: usage.plus(table.get(&account, hour).unwrap_or_default()),
            account,
            hour,
        };
        std::mem::take(&mut self.pending).into_iter().map(to_row).collect()
    }

    /// Returns when the pending charges are due.
    pub fn deadline(&self) -> Option<Deadline> {
        self.due.map(|at| Deadline { at, why: "usage is recorded" })
    }

    fn add(&mut self, due: Time, account: UsageAccount, usage: Usage) {
        let sum = self.pending.entry(account).or_default();
        *sum = sum.plus(usage);
        self.due = Some(self.due.map_or(due, |earlier| earlier.min(due)));
    }
}

/// How long short attempts are collected into one journal record.
const JOURNAL_DELAY: Span = Span::secs(1);
const JOB_CHARGE_INTERVAL: Span = Span::secs(10);
