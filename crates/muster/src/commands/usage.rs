//! `muster usage`: summarises a site's usage from its foreman's log.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use muster_frontend::FileError;
use muster_frontend::records::dirs;
use muster_node::daemon::task_log_files;
use muster_proto::Span;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::logs::site_task::SiteTask;
use muster_proto::sort::IndexSort as _;
use muster_report::amounts::{count, number};
use muster_report::escape::escape_control;
use muster_report::table::Table;
use muster_transport::clock::wall_ms;

use crate::args::values::parse_span;
use crate::output::print;

/// Summarize usage of the sites on this host: tasks and core hours by person, project or program
#[derive(Args, Debug)]
pub struct UsageArgs {
    /// State directory of a foreman [default: all foremen on this host]
    dir: Option<PathBuf>,
    /// Comma-separated fields to group the rows by
    #[arg(
        long,
        value_name = "WHAT",
        value_delimiter = ',',
        default_value = "person,project,site"
    )]
    by: Vec<Column>,
    /// Count only tasks that ended within this time, such as 7d
    #[arg(long, value_name = "TIME", default_value = "90d", value_parser = parse_span)]
    since: Span,
    /// Print comma-separated values
    #[arg(long)]
    csv: bool,
}

/// What tasks are counted by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Column {
    Person,
    Project,
    Site,
    Host,
    Program,
}

#[derive(Debug, Default)]
struct Sum {
    tasks: u64,
    failed: u64,
    core_s: f64,
    cpu_s: f64,
}

/// Prints the sums, the largest first.
pub fn usage(args: &UsageArgs) -> Result<ExitCode, CommandError> {
    let since_ms = wall_ms().saturating_sub(args.since.0 / 1_000);
    let mut sums: BTreeMap<Vec<String>, Sum> = BTreeMap::new();
    for dir in args.dirs()? {
        let site = dir
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        for path in task_log_files(&dir).map_err(|source| FileError::new(&dir, source))? {
            let add = |task: &SiteTask| {
                if task.ended_ms >= since_ms {
                    let key = args.by.iter().map(|column| column.of(&site, task));
                    sums.entry(key.collect()).or_default().add(task);
                }
            };
            read(&path, add).map_err(|source| FileError::new(&path, source))?;
        }
    }
    let names = args.by.iter().map(|column| column.name().to_owned());
    let numbers = ["tasks", "failed", "core hours", "CPU hours"].map(str::to_owned);
    let mut table = Table::new("Use of the sites", names.chain(numbers));
    let mut rows: Vec<(Vec<String>, Sum)> = sums.into_iter().collect();
    rows.index_sort_by(|(_, a), (_, b)| b.core_s.total_cmp(&a.core_s));
    for (key, sum) in rows {
        let hours = [sum.core_s, sum.cpu_s].map(|seconds| number(seconds / 3_600.0));
        let numbers = [count(sum.tasks), count(sum.failed)]
            .into_iter()
            .chain(hours);
        table.push(key.iter().map(|text| escape_control(text)).chain(numbers));
    }
    print(&if args.csv { table.csv() } else { table.plain() })
}

impl UsageArgs {
    fn dirs(&self) -> Result<Vec<PathBuf>, CommandError> {
        if let Some(dir) = &self.dir {
            return Ok(vec![dir.clone()]);
        }
        let foremen = dirs::state()?.join("foremen");
        let entries = fs::read_dir(foremen).into_iter().flatten().flatten();
        Ok(entries
            .map(|entry| entry.path())
            .filter(|path| path.is_dir())
            .collect())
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

    fn of(self, site: &str, task: &SiteTask) -> String {
        match self {
            Column::Person => task.person.clone(),
            Column::Project => task.project.clone(),
            Column::Site if task.site.is_empty() => site.to_owned(),
            Column::Site => task.site.clone(),
            Column::Host => task.host.clone(),
            Column::Program => task.command.first().cloned().unwrap_or_default(),
        }
    }
}

impl Sum {
    fn add(&mut self, task: &SiteTask) {
        self.tasks += u64::from(!task.is_interrupted);
        self.failed += u64::from(!task.is_done && !task.is_interrupted);
        self.core_s += task.wall.as_secs_f64() * f64::from(task.cores_milli) / 1e3;
        self.cpu_s += task.cpu.as_secs_f64();
    }
}

/// Reads a log, which may not exist. Lines that are no tasks are skipped: the last one may be cut.
fn read(path: &Path, mut add: impl FnMut(&SiteTask)) -> io::Result<()> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    for line in BufReader::new(file).lines() {
        if let Ok(task) = serde_json::from_str(&line?) {
            add(&task);
        }
    }
    Ok(())
}
