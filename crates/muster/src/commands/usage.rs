//! `muster usage`: totals resource usage, either from the task logs of this host's foremen or from
//! the masters.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use muster_host::clock::wall_ms;
use muster_host::output::print_warnings;
use muster_node::daemon::{read_task_log, task_log_files};
use muster_proto::Span;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::logs::site_task::SiteTask;
use muster_proto::usage::{Usage, UsageAccount};
use muster_report::amounts::{count, number};
use muster_report::escape::escape_control;
use muster_report::table::Table;
use muster_session::FileError;
use muster_session::connect::find_master::stored_projects;
use muster_study::dirs;

use crate::args::values::parse_span;
use crate::args::{CatalogAddressArgs, MasterAddressArgs};
use crate::error::InvalidOptions;
use crate::known_projects::known_projects;
use crate::output::print;

/// Summarize the usage of sites: tasks, core hours and GPU hours by person, project or program
#[derive(Args, Debug)]
pub struct UsageArgs {
    /// State directory of a foreman [default: all foremen on this host]
    dir: Option<PathBuf>,
    /// Comma-separated fields to group the rows by
    #[arg(long, value_name = "WHAT", value_delimiter = ',', default_value = "person,project,site")]
    by: Vec<Column>,
    /// Count only tasks that ended within this time, such as 7d
    #[arg(long, value_name = "TIME", default_value = "90d", value_parser = parse_span)]
    since: Span,
    /// Print comma-separated values
    #[arg(long)]
    csv: bool,
    /// Show all sites instead of this host's, for all projects whose status you may read
    #[arg(long, conflicts_with = "dir")]
    all_sites: bool,
    /// Show all sites of this project
    #[arg(long, alias = "project", value_name = "PROJECT", conflicts_with = "dir")]
    on: Option<String>,
    #[command(flatten)]
    catalog: CatalogAddressArgs,
    /// Directory of the federation's keys
    #[arg(long, value_name = "DIR", env = "MUSTER_KEYS")]
    keys: Option<PathBuf>,
}

/// A field that `--by` can group rows by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Column {
    Person,
    Project,
    Site,
    Host,
    Program,
}

#[derive(Debug, Default)]
struct RowTotals {
    /// What the tasks consumed.
    used: Usage,
    /// The time that the site paid for: all time allocated to its workers' batch jobs,
    /// whether or not tasks used it.
    paid: Usage,
}

/// The totals of each output row, keyed by the row's values in the `--by` columns.
type TotalsByRow = BTreeMap<Vec<String>, RowTotals>;

/// Prints the totals, ordered by descending core time.
pub fn usage(args: &UsageArgs) -> Result<ExitCode, CommandError> {
    // A `Span` holds microseconds.
    let since_ms = wall_ms().saturating_sub(args.since.0 / 1_000);
    let mut totals = TotalsByRow::new();
    if args.all_sites || args.on.is_some() {
        for (account, usage) in args.fetch_from_masters(since_ms)? {
            let UsageAccount { site, project, person, pool, .. } = account;
            args.add(
                &mut totals,
                &SiteTask {
                    site,
                    project,
                    person,
                    // An entry with a pool describes that pool's batch jobs, not tasks.
                    paid: pool.map(|_| usage),
                    ..SiteTask::default()
                },
                usage,
            );
        }
    } else {
        args.read_logs(since_ms, &mut totals)?;
    }
    let names = args.by.iter().map(|column| column.name().to_owned());
    let numbers = [
        "tasks",
        "failed",
        "core hours",
        "CPU hours",
        "GPU hours",
        "paid core hours",
        "paid GPU hours",
    ]
    .map(str::to_owned);
    // Omit the columns for GPUs and paid hours if they are all zero.
    let has_extras =
        totals.values().any(|sum| sum.used.gpu_time > Span::ZERO || sum.paid != Usage::default());
    let column_count = if has_extras { numbers.len() } else { 4 };
    let mut table =
        Table::new("Use of the sites", names.chain(numbers.into_iter().take(column_count)));
    let mut rows = Vec::from_iter(totals);
    rows.sort_by_key(|(_, row)| std::cmp::Reverse(row.used.core_time));
    for (key, RowTotals { used, paid }) in rows {
        let hours = [used.core_time, used.cpu_time, used.gpu_time, paid.core_time, paid.gpu_time]
            .map(|time| number(time.as_secs_f64() / 3_600.0));
        let numbers =
            [count(used.tasks), count(used.failed)].into_iter().chain(hours).take(column_count);
        table.push(key.iter().map(|text| escape_control(text)).chain(numbers));
    }
    print(&if args.csv { table.csv() } else { table.plain() })
}

impl UsageArgs {
    fn add(&self, totals: &mut TotalsByRow, entry: &SiteTask, usage: Usage) {
        let sum = totals
            .entry(self.by.iter().map(|column| column.value_in(entry)).collect())
            .or_default();
        let part = if entry.paid.is_some() { &mut sum.paid } else { &mut sum.used };
        *part = part.plus(usage);
    }

    fn read_logs(&self, since_ms: u64, totals: &mut TotalsByRow) -> Result<(), CommandError> {
        for dir in self.dirs()? {
            for path in task_log_files(&dir).map_err(|source| FileError::new(&dir, source))? {
                let to_file_error = |source| FileError::new(&path, source);
                for entry in read_task_log(&path).map_err(to_file_error)? {
                    let mut entry = entry.map_err(to_file_error)?;
                    if entry.site.is_empty() {
                        entry.site =
                            dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
                    }
                    if entry.ended_ms >= since_ms {
                        self.add(totals, &entry, entry.paid.unwrap_or_else(|| entry.usage()));
                    }
                }
            }
        }
        Ok(())
    }

    /// Fetches usage from the selected projects' masters.
    ///
    /// If several projects share a site, each of their masters reports all batch jobs of that site.
    /// Duplicate reports are therefore merged by taking the maximum instead of the sum.
    fn fetch_from_masters(
        &self,
        since_ms: u64,
    ) -> Result<BTreeMap<UsageAccount, Usage>, CommandError> {
        if let Some(column) =
            self.by.iter().find(|column| matches!(column, Column::Host | Column::Program))
        {
            return Err(InvalidOptions(format!("only a site's own log can be grouped by {}; run this command there, without --all-sites or --on", column.name())).into());
        }
        let mut master = MasterAddressArgs {
            project: None,
            master: None,
            catalog: self.catalog.clone(),
            keys: self.keys.clone(),
            includes_runs: false,
        };
        let mut projects = match &self.on {
            Some(project) => BTreeSet::from([project.clone()]),
            None => known_projects(&master)?,
        };
        if projects.is_empty() {
            projects.insert(master.name()?);
        }
        if self.on.is_none() {
            let stopped =
                stored_projects().into_iter().filter(|project| !projects.contains(project));
            print_warnings(stopped.map(|project| {
                format!("the project {project} is not included: its master is stopped")
            }));
        }
        let mut accounts: BTreeMap<UsageAccount, Usage> = BTreeMap::new();
        for project in &projects {
            master.project = Some(project.clone());
            match master.with_client(async |client| {
                let not_a_master = || {
                    InvalidOptions(
                        "--all-sites needs a master, but a foreman has answered".to_owned(),
                    )
                };
                Ok(client.usage(since_ms).await?.ok_or_else(not_a_master)?)
            }) {
                Err(error) if projects.len() > 1 => {
                    print_warnings([format!("the project {project} is not included: {error}")])
                }
                answer => {
                    for (account, usage) in
                        answer?.into_iter().filter(|(_, usage)| *usage != Usage::default())
                    {
                        let total = accounts.entry(account).or_default();
                        *total = usage.max(*total);
                    }
                }
            }
        }
        Ok(accounts)
    }

    fn dirs(&self) -> Result<Vec<PathBuf>, CommandError> {
        if let Some(dir) = &self.dir {
            return Ok(vec![dir.clone()]);
        }
        let foremen = dirs::state()?.join("foremen");
        let entries = fs::read_dir(foremen).into_iter().flatten().flatten();
        Ok(entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect())
    }
}

impl Column {
    fn name(self) -> &'static str {
        match self {
            Column::Person => "person",
            Column::Project => "project",
            Column::Site => "site",
            Column::Host => "host",
            Column::Program => "program",
        }
    }

    fn value_in(self, entry: &SiteTask) -> String {
        match self {
            Column::Site => entry.site.clone(),
            _ if entry.paid.is_some() => "(jobs)".to_owned(),
            Column::Person => entry.person.clone(),
            Column::Project => entry.project.clone(),
            Column::Host => entry.host.clone(),
            Column::Program => entry.command.first().cloned().unwrap_or_default(),
        }
    }
}
