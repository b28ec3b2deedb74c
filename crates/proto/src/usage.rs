//! The ledger's rows: the core time and GPU time that was used, by account and by hour.
//!
//! The foreman or master to which a worker is connected records the rows for that worker. Foremen
//! send their rows to their parents. A row only grows, so receiving it twice or late changes nothing.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::USAGE_ROWS_MAX;
use crate::served_people::OWNER;
use crate::task::Template;
use crate::{MasterId, Span};

/// Who has used the time, and where.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UsageAccount {
    /// The site of the workers.
    pub site: String,
    /// The foreman that keeps this account; empty for a master's own workers.
    pub foreman: String,
    /// The project's master; `None` for batch jobs, and for tasks from the logs of earlier releases.
    pub master: Option<MasterId>,
    /// The project's name; empty for batch jobs.
    pub project: String,
    /// The submitter; empty for batch jobs.
    pub person: String,
    /// The id of a pool, if the account is for its batch jobs instead of attempts.
    pub pool: Option<String>,
}

/// A sum over attempts or batch jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Usage {
    /// Run time multiplied by cores.
    pub core_time: Span,
    /// Run time multiplied by GPUs.
    pub gpu_time: Span,
    /// The measured CPU time of the attempts that have reported a result.
    pub cpu_time: Span,
    /// The attempts that ran to their end or were cancelled.
    pub tasks: u64,
    /// How many of the attempts in `tasks` failed.
    pub failed: u64,
}

/// The usage of an account that was recorded in one hour. Part of the journal formats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageRow {
    pub account: UsageAccount,
    /// Hours since 1970.
    pub hour: u64,
    /// The sum so far.
    pub usage: Usage,
}

/// The frame with a foreman's new and changed rows. A new link gets all rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageRows {
    /// The rows of the receiver's projects, and of batch jobs.
    pub rows: Vec<UsageRow>,
}

/// Whose attempt is running, and what it occupies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunCost {
    /// The submitter, or `owner`.
    pub person: String,
    /// Thousandths of cores.
    pub cores_milli: u32,
    /// Thousandths of GPUs.
    pub gpus_milli: u32,
}

/// All rows that a master or foreman has recorded.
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

/// Returns the hour of a time in milliseconds since 1970.
pub fn hour_of(ms: u64) -> u64 {
    ms / 3_600_000
}

impl UsageTable {
    /// Adds rows, or replaces their earlier versions.
    pub fn apply(&mut self, rows: &[UsageRow]) {
        for row in rows {
            let account = self.accounts.entry(row.account.clone()).or_default();
            let before = account.by_hour.insert(row.hour, row.usage);
            account.total = account
                .total
                .minus(before.unwrap_or_default())
                .plus(row.usage);
            self.row_count += usize::from(before.is_none());
        }
    }

    /// Returns the recorded usage of an account in one hour.
    pub fn get(&self, account: &UsageAccount, hour: u64) -> Option<Usage> {
        self.accounts.get(account)?.by_hour.get(&hour).copied()
    }

    /// Returns the sum of all rows of an account.
    pub fn total(&self, account: &UsageAccount) -> Usage {
        self.accounts
            .get(account)
            .map(|usage| usage.total)
            .unwrap_or_default()
    }

    /// Whether a row from a foreman is newer than the recorded row, and within the table's limit.
    pub fn accepts(&self, row: &UsageRow) -> bool {
        self.get(&row.account, row.hour)
            .map_or(self.row_count < USAGE_ROWS_MAX, |known| known < row.usage)
    }

    /// Returns the usage of each account from an hour on.
    pub fn since(&self, hour: u64) -> impl Iterator<Item = (&UsageAccount, Usage)> {
        self.accounts.iter().map(move |(account, usage)| {
            let earlier = usage.by_hour.range(..hour).map(|(_, usage)| *usage);
            (account, earlier.fold(usage.total, Usage::minus))
        })
    }

    /// Returns all rows.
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
        crate::batch::cut(rows, |row| {
            row.account.names().map(String::len).sum::<usize>() + 96
        })
    }
}

impl UsageAccount {
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        [&self.site, &self.foreman, &self.project, &self.person]
            .into_iter()
            .chain(&self.pool)
    }
}

impl Usage {
    /// Returns the usage of occupying cores and GPUs, given in thousandths, for a time.
    pub fn of(time: Span, cores_milli: u32, gpus_milli: u32) -> Usage {
        let times = |milli: u32| {
            Span(
                (u128::from(time.0) * u128::from(milli) / 1_000)
                    .try_into()
                    .unwrap_or(u64::MAX),
            )
        };
        Usage {
            core_time: times(cores_milli),
            gpu_time: times(gpus_milli),
            ..Usage::default()
        }
    }

    /// Returns the sum.
    #[must_use]
    pub fn plus(self, other: Usage) -> Usage {
        self.combine(other, u64::saturating_add)
    }

    /// Returns the difference, in which no number is below zero.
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
    /// Returns the cost of a template's attempts.
    pub fn of(template: &Template) -> RunCost {
        RunCost {
            person: template.submitter.as_deref().unwrap_or(OWNER).to_owned(),
            cores_milli: template.resources.cores_milli,
            gpus_milli: template
                .resources
                .gpus
                .saturating_mul(template.request().milli_of_each_gpu()),
        }
    }
}

/// A site's limit on the core time of attempts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget {
    /// The project whose attempts count, or `None` for all projects.
    pub project: Option<String>,
    /// The person whose attempts count, or `None` for all people.
    pub person: Option<String>,
    /// Attempts count if they end after this time, in milliseconds since 1970.
    pub since_ms: u64,
    /// The limit.
    pub core_time: Span,
}

impl Budget {
    /// Whether the attempts of a person in a project count against this budget.
    pub fn covers(&self, project: &str, person: &str) -> bool {
        self.project.as_ref().is_none_or(|own| own == project)
            && self.person.as_ref().is_none_or(|own| own == person)
    }
}
