//! The usage ledger, which records core time and GPU time.
//!
//! Time is charged to *accounts*, and the ledger has one row per account and hour. Most accounts
//! sum one person's task attempts for one project at one site. Each pool also has an account, which
//! sums the time of its batch jobs.
//!
//! A worker's usage is recorded by the foreman or master that it is connected to. Foremen forward
//! their rows towards the master. A row's totals only increase, so a duplicate or late copy can be
//! ignored.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::USAGE_ROWS_MAX;
use crate::served_people::OWNER;
use crate::task::Template;
use crate::{MasterId, Span};

/// The key under which usage is recorded: who used the time, and where.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UsageAccount {
    /// The site of the workers.
    pub site: String,
    /// The foreman that keeps this account; empty for a master's own workers.
    pub foreman: String,
    /// The project's master; `None` in a pool's account, and for tasks from the logs of earlier
    /// releases.
    pub master: Option<MasterId>,
    /// The project's name; empty in a pool's account.
    pub project: String,
    /// The submitter; empty in a pool's account.
    pub person: String,
    /// The id of a pool, if the account is for its batch jobs instead of attempts.
    pub pool: Option<String>,
}

/// The total usage of some attempts or batch jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Usage {
    /// Run time multiplied by cores.
    pub core_time: Span,
    /// Run time multiplied by GPUs.
    pub gpu_time: Span,
    /// The measured CPU time of the attempts that have reported a result.
    pub cpu_time: Span,
    /// The number of attempts that finished or were cancelled.
    pub tasks: u64,
    /// How many of the attempts in `tasks` failed.
    pub failed: u64,
}

/// One account's usage in one hour. Part of the journal formats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageRow {
    pub account: UsageAccount,
    /// Hours since 1970.
    pub hour: u64,
    /// The sum so far.
    pub usage: Usage,
}

/// A frame with a foreman's new and changed rows. On a new link, the foreman sends all rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageRows {
    /// The rows for the receiver's projects and for pools.
    pub rows: Vec<UsageRow>,
}

/// The submitter and the resources that a running attempt is charged for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunCost {
    /// The submitter's name, or `owner` for the project's owner.
    pub person: String,
    /// Thousandths of cores.
    pub cores_milli: u32,
    /// Thousandths of GPUs.
    pub gpus_milli: u32,
}

/// The ledger: all rows that a master or foreman has recorded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsageTable {
    accounts: BTreeMap<UsageAccount, AccountUsage>,
    row_count: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct AccountUsage {
    total: Usage,
    by_hour: BTreeMap<u64, Usage>,
}

/// Converts milliseconds since 1970 to hours since 1970.
pub fn hour_of(ms: u64) -> u64 {
    ms / 3_600_000
}

impl UsageTable {
    /// Adds rows, or replaces their earlier versions.
    pub fn apply(&mut self, rows: &[UsageRow]) {
        for row in rows {
            let account = self.accounts.entry(row.account.clone()).or_default();
            let previous = account.by_hour.insert(row.hour, row.usage);
            account.total = account.total.minus(previous.unwrap_or_default()).plus(row.usage);
            self.row_count += usize::from(previous.is_none());
        }
    }

    /// Returns the recorded usage of an account in one hour.
    pub fn get(&self, account: &UsageAccount, hour: u64) -> Option<Usage> {
        self.accounts.get(account)?.by_hour.get(&hour).copied()
    }

    /// Returns the sum of all rows of an account.
    pub fn total(&self, account: &UsageAccount) -> Usage {
        self.accounts.get(account).map(|usage| usage.total).unwrap_or_default()
    }

    /// Returns whether to apply a row from a foreman. A known row is accepted if its usage has
    /// grown. A new row is accepted while the table has fewer than `USAGE_ROWS_MAX` rows.
    pub fn accepts(&self, row: &UsageRow) -> bool {
        self.get(&row.account, row.hour)
            .map_or(self.row_count < USAGE_ROWS_MAX, |recorded| recorded < row.usage)
    }

    /// Returns each account's usage from `hour` onwards: its total minus the earlier hours.
    pub fn since(&self, hour: u64) -> impl Iterator<Item = (&UsageAccount, Usage)> {
        self.accounts.iter().map(move |(account, usage)| {
            let earlier = usage.by_hour.range(..hour).map(|(_, usage)| *usage);
            (account, earlier.fold(usage.total, Usage::minus))
        })
    }

    pub fn rows(&self) -> impl Iterator<Item = UsageRow> {
        self.accounts.iter().flat_map(|(account, usage)| {
            usage.by_hour.iter().map(|(&hour, &usage)| UsageRow {
                account: account.clone(),
                hour,
                usage,
            })
        })
    }
}

impl UsageRow {
    /// Splits rows into batches that each fit a frame or a journal record.
    pub fn cut(rows: impl IntoIterator<Item = UsageRow>) -> Vec<Vec<UsageRow>> {
        crate::batch::cut(rows, |row| row.account.names().map(String::len).sum::<usize>() + 96)
    }
}

impl UsageAccount {
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        [&self.site, &self.foreman, &self.project, &self.person].into_iter().chain(&self.pool)
    }
}

impl Usage {
    /// Returns the usage of occupying cores and GPUs, given in thousandths, for a time.
    pub fn of(time: Span, cores_milli: u32, gpus_milli: u32) -> Usage {
        let scale_time = |milli: u32| {
            Span((u128::from(time.0) * u128::from(milli) / 1_000).try_into().unwrap_or(u64::MAX))
        };
        Usage {
            core_time: scale_time(cores_milli),
            gpu_time: scale_time(gpus_milli),
            ..Usage::default()
        }
    }

    /// Adds each field, saturating.
    #[must_use]
    pub fn plus(self, other: Usage) -> Usage {
        self.combine(other, u64::saturating_add)
    }

    /// Subtracts each field, saturating at zero.
    #[must_use]
    pub fn minus(self, other: Usage) -> Usage {
        self.combine(other, u64::saturating_sub)
    }

    fn combine(self, other: Usage, operator: fn(u64, u64) -> u64) -> Usage {
        Usage {
            core_time: Span(operator(self.core_time.0, other.core_time.0)),
            gpu_time: Span(operator(self.gpu_time.0, other.gpu_time.0)),
            cpu_time: Span(operator(self.cpu_time.0, other.cpu_time.0)),
            tasks: operator(self.tasks, other.tasks),
            failed: operator(self.failed, other.failed),
        }
    }
}

impl RunCost {
    /// Returns the cost of an attempt whose task has the settings in `template`.
    pub fn of(template: &Template) -> RunCost {
        let request = template.request();
        RunCost {
            person: template.submitter.as_deref().unwrap_or(OWNER).to_owned(),
            cores_milli: request.resources.cores_milli,
            gpus_milli: request.resources.gpus.saturating_mul(request.milli_of_each_gpu()),
        }
    }
}

/// A site's limit on the core time that attempts may use, or that batch jobs may cost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget {
    /// The project whose attempts count, or `None` for all projects.
    pub project: Option<String>,
    /// The person whose attempts count, or `None` for all people.
    pub person: Option<String>,
    /// Attempts count if they end after this time, in milliseconds since 1970.
    pub since_ms: u64,
    pub core_time: Span,
    /// Whether the budget counts the time of the pools' batch jobs instead of attempts. In a note,
    /// the variant says this.
    #[serde(skip)]
    pub is_paid: bool,
}

impl Budget {
    /// Whether the usage of an account counts against this budget.
    pub fn counts(&self, account: &UsageAccount) -> bool {
        account.pool.is_some() == self.is_paid && self.covers(&account.project, &account.person)
    }

    /// Returns the core time in a ledger that counts against this budget. This walks the ledger.
    pub fn recorded_in(&self, ledger: &UsageTable) -> Span {
        let counted =
            ledger.since(hour_of(self.since_ms)).filter(|(account, _)| self.counts(account));
        counted.fold(Span::ZERO, |sum, (_, usage)| sum + usage.core_time)
    }

    /// Whether the attempts of a person in a project count against this budget.
    pub fn covers(&self, project: &str, person: &str) -> bool {
        self.project.as_ref().is_none_or(|name| name == project)
            && self.person.as_ref().is_none_or(|name| name == person)
    }
}
