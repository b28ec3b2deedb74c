//! `sacct`: lists jobs and their steps, including finished jobs.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::rc::Rc;

use anyhow::Result;
use clap::Parser;

use crate::fields::{date, long_time, memory, resources, time_limit};
use crate::host::{now_s, parse_date};
use crate::listing::{JobWithState, State};
use crate::project::with_client;
use crate::selection::{JobIds, JobSelection, parse_state};
use crate::table::{Field, ListStyle, TableFormat, named, print};
use crate::{CLUSTER, json};

/// List a Muster master's jobs of the last seven days
#[derive(Parser, Debug)]
pub struct Args {
    /// Only these jobs, or steps such as 12.batch
    #[arg(short, long)]
    jobs: Vec<String>,
    /// Only jobs with these names
    #[arg(long, value_delimiter = ',')]
    name: Vec<String>,
    /// Only jobs in these states
    #[arg(short = 's', long, value_parser = parse_state, value_delimiter = ',')]
    state: Vec<String>,
    /// Only jobs in these partitions
    #[arg(short = 'r', long, value_delimiter = ',')]
    partition: Vec<String>,
    /// Only jobs of these users
    #[arg(short = 'u', long, alias = "users", value_delimiter = ',')]
    user: Vec<String>,
    /// Only jobs of these accounts
    #[arg(short = 'A', long, alias = "accounts", value_delimiter = ',')]
    account: Vec<String>,
    /// Ignored, because there is only one cluster
    #[arg(short = 'M', long = "clusters", alias = "cluster")]
    _clusters: Option<String>,
    /// Ignored, because the jobs of all users are always listed
    #[arg(short = 'a', long = "allusers")]
    _allusers: bool,
    /// Ignored, because there is only one cluster
    #[arg(short = 'L', long = "allclusters")]
    _allclusters: bool,
    /// Only jobs that had not ended by this time [default: midnight, unless --jobs is given]
    #[arg(short = 'S', long, value_parser = parse_date)]
    starttime: Option<u64>,
    /// Only jobs that were submitted by this time
    #[arg(short = 'E', long, value_parser = parse_date)]
    endtime: Option<u64>,
    /// Do not list job steps
    #[arg(short = 'X', long)]
    allocations: bool,
    /// Print id, state and exit code
    #[arg(short = 'b', long)]
    brief: bool,
    /// Fields, such as JobID,State%20
    #[arg(short = 'o', long, alias = "fields", value_delimiter = ',')]
    format: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    style: ListStyle,
}

/// An output row, which describes a job or one of its steps.
#[derive(Clone)]
struct Row {
    entry: Rc<JobWithState>,
    step: Option<String>,
    name: String,
    state: State,
    /// The exit code, and the signal that killed the process. Each is 0 if it does not apply.
    exit: (i32, i32),
    cores: u32,
    start_s: Option<u64>,
    end_s: Option<u64>,
}

pub async fn sacct(mut args: Args) -> Result<u8> {
    args.format.extend(args.brief.then(|| "JobID,State,ExitCode".to_owned()));
    let layout = TableFormat::of_list(
        &if args.format.is_empty() { DEFAULT_FORMAT.to_owned() } else { args.format.join(",") },
        FIELDS,
    )?;
    let selection = JobSelection {
        ids: JobIds::parse(&args.jobs)?,
        names: args.name,
        users: args.user,
        partitions: args.partition,
        accounts: args.account,
        states: args.state,
    };
    let since_s = args.starttime.unwrap_or(if selection.ids.is_empty() {
        parse_date("midnight")?
    } else {
        0
    });
    let mut jobs = with_client(async |client| selection.candidates(client).await).await?;
    jobs.retain(|job| {
        selection.allows(job)
            && job.end_s().is_none_or(|end_s| end_s >= since_s)
            && job.submit_s() <= args.endtime.or(Some(u64::MAX))
    });
    if args.json {
        return print(&json::document(jobs.iter().map(json::sacct_job)));
    }
    let mut rows = Vec::new();
    for job in jobs.into_iter().map(Row::from_job) {
        let steps = if args.allocations { Vec::new() } else { job.steps() };
        let is_selected = |row: &Row| {
            selection.ids.is_empty()
                || selection
                    .ids
                    .selectors_for(&row.entry.allocation)
                    .any(|id| id.step.is_none() || id.step == row.step)
        };
        rows.extend([job].into_iter().chain(steps).filter(is_selected));
    }
    print(&layout.list(&rows, &args.style))
}

impl Row {
    fn from_job(entry: JobWithState) -> Row {
        Row {
            step: None,
            name: entry.job().name.clone(),
            state: entry.state(),
            exit: entry.exit(),
            cores: entry.job().total_cores(),
            start_s: entry.start_s(),
            end_s: entry.end_s(),
            entry: entry.into(),
        }
    }

    /// Returns the rows for a started job's steps: first the batch script, then each `srun`.
    fn steps(&self) -> Vec<Row> {
        if self.start_s.is_none() {
            return Vec::new();
        }
        let mut script =
            Row { step: Some(BATCH_STEP.to_owned()), name: BATCH_STEP.to_owned(), ..self.clone() };
        if matches!(self.state, State::CANCELLED | State::TIMEOUT) {
            (script.state, script.exit) = (State::CANCELLED, (0, libc::SIGTERM));
        }
        let files = self.entry.allocation.files();
        let steps = files.steps().map(|(number, step)| {
            let status = step.end.map(|(_, status)| ExitStatus::from_raw(status));
            let (state, exit) = match status.map(|status| (status.code(), status.signal())) {
                // The step has no recorded end. It is running unless its job has ended.
                None if self.entry.is_open() => (State::RUNNING, (0, 0)),
                None => (State::CANCELLED, (0, libc::SIGKILL)),
                Some((Some(0), _)) => (State::COMPLETED, (0, 0)),
                Some((Some(code), _)) => (State::FAILED, (code, 0)),
                Some((None, signal)) => (State::CANCELLED, (0, signal.unwrap_or(0))),
            };
            Row {
                entry: Rc::clone(&self.entry),
                step: Some(number.to_string()),
                name: step.name,
                state,
                exit,
                cores: step.cores,
                start_s: Some(step.start_s),
                end_s: step.end.map(|(end_s, _)| end_s).or(self.end_s),
            }
        });
        [script].into_iter().chain(steps).collect()
    }

    /// Appends `.STEP` to a job ID if this row describes a step.
    fn with_step(&self, id: String) -> String {
        self.step.iter().fold(id, |id, step| format!("{id}.{step}"))
    }

    /// Returns `value` for a job row, and an empty string for a step row.
    fn if_job_row(&self, value: impl ToString) -> String {
        if self.step.is_none() { value.to_string() } else { String::new() }
    }

    fn label(&self, name: &str) -> String {
        self.if_job_row(self.entry.job().label(name))
    }

    fn elapsed_s(&self) -> u64 {
        self.start_s.map_or(0, |start_s| self.end_s.unwrap_or_else(now_s).saturating_sub(start_s))
    }

    /// Returns the peak memory of the whole job, which is shown in the row of its `batch` step.
    fn memory_used(&self) -> String {
        if self.step.as_deref() == Some(BATCH_STEP) && self.end_s.is_some() {
            format!("{}K", self.entry.record.memory_bytes >> 10)
        } else {
            String::new()
        }
    }

    /// Formats the CPU time, as `MM:SS.mmm` if it is less than an hour. `srun` steps show zero,
    /// because they are not measured separately.
    fn cpu_time(&self) -> String {
        let is_measured = self.step.as_deref().is_none_or(|step| step == BATCH_STEP);
        match if is_measured {
            // Microseconds to milliseconds.
            self.entry.record.cpu.0 / 1_000
        } else {
            0
        } {
            ms @ 1..3_600_000 => {
                format!("{:02}:{:02}.{:03}", ms / 60_000, ms / 1_000 % 60, ms % 1_000)
            }
            ms => long_time(ms / 1_000),
        }
    }
}

/// The name of the step that represents the batch script.
const BATCH_STEP: &str = "batch";
const DEFAULT_FORMAT: &str = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode";

#[rustfmt::skip]
const FIELDS: &[Field<Row>] = &[
    // Name, default width (negative means left-aligned), and value.
    named("JobID", -12, |row| row.with_step(row.entry.allocation.id())),
    named("JobIDRaw", -12, |row| row.with_step(row.entry.allocation.number.to_string())),
    named("JobName", 10, |row| row.name.clone()),
    named("User", 9, |row| row.if_job_row(&row.entry.job().user)),
    named("UID", 6, |row| row.if_job_row(row.entry.job().uid)),
    named("State", 10, |row| row.state.0.to_owned()),
    named("ExitCode", 8, |row| format!("{}:{}", row.exit.0, row.exit.1)),
    named("Reason", 22, |row| row.entry.reason().to_owned()),
    named("Submit", 19, |row| date(row.entry.submit_s(), "Unknown")),
    named("Start", 19, |row| date(row.start_s, "Unknown")),
    named("End", 19, |row| date(row.end_s, "Unknown")),
    named("Elapsed", 10, |row| long_time(row.elapsed_s())),
    named("ElapsedRaw", 10, |row| row.elapsed_s().to_string()),
    named("CPUTime", 10, |row| long_time(row.elapsed_s().saturating_mul(row.cores.into()))),
    named("CPUTimeRAW", 10, |row| row.elapsed_s().saturating_mul(row.cores.into()).to_string()),
    named("TotalCPU", 10, Row::cpu_time),
    named("Timelimit", 10, |row| row.if_job_row(time_limit(row.entry.job(), long_time))),
    named("TimelimitRaw", 10, |row| row.if_job_row(time_limit(row.entry.job(), |seconds| (seconds / 60).to_string()))),
    named("MaxRSS", 10, Row::memory_used),
    named("ReqMem", 10, |row| row.if_job_row(memory(row.entry.job()))),
    named("AllocCPUS", 10, |row| row.cores.to_string()),
    named("NCPUS", 10, |row| row.cores.to_string()),
    named("ReqCPUS", 8, |row| row.cores.to_string()),
    named("NTasks", 8, |row| row.entry.job().tasks.unwrap_or(1).to_string()),
    named("AllocTRES", 10, |row| resources(row.entry.job())),
    named("ReqTRES", 10, |row| row.if_job_row(resources(row.entry.job()))),
    named("NNodes", 8, |row| row.entry.job().node_count().to_string()),
    named("AllocNodes", 10, |row| row.entry.job().node_count().to_string()),
    named("NodeList", 15, |row| row.entry.host().unwrap_or("None assigned").to_owned()),
    named("WorkDir", 20, |row| row.if_job_row(&row.entry.job().directory)),
    named("Cluster", 10, |row| row.entry.job().labels.get("clusters").map_or(CLUSTER, String::as_str).to_owned()),
    named("Account", 10, |row| row.entry.job().label("account").to_owned()),
    named("Partition", 10, |row| row.label("partition")),
    named("QOS", 10, |row| row.label("qos")),
    named("Constraints", 19, |row| row.label("constraint")),
    named("Comment", 14, |row| row.label("comment")),
    named("Reservation", 20, |row| row.label("reservation")),
    named("WCKey", 10, |row| row.label("wckey")),
];
