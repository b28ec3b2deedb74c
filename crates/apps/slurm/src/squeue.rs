//! `squeue`: lists pending and running jobs.

use anyhow::{Result, ensure};
use clap::Parser;
use muster_proto::TaskId;
use muster_session::to_ranges;

use crate::fields::{date, memory, or_null, short_time, time_limit};
use crate::host::user_name;
use crate::json;
use crate::listing::{JobWithState, State};
use crate::project::with_client;
use crate::selection::{JobIds, JobSelection, or_unfinished_states, parse_state};
use crate::table::{Field, TableFormat, lettered, named, print};

/// List a Muster master's pending and running jobs
#[derive(Parser, Debug)]
pub struct Args {
    /// Only these jobs
    #[arg(short, long)]
    jobs: Vec<String>,
    /// Only jobs with these names
    #[arg(short = 'n', long, value_delimiter = ',')]
    name: Vec<String>,
    /// Only jobs in these states, or all
    #[arg(short = 't', long, value_parser = parse_state, value_delimiter = ',')]
    states: Vec<String>,
    /// Only jobs in these partitions
    #[arg(short = 'p', long, value_delimiter = ',')]
    partition: Vec<String>,
    /// Only your own jobs
    #[arg(long)]
    me: bool,
    /// Only jobs of these users
    #[arg(short = 'u', long, alias = "users", value_delimiter = ',')]
    user: Vec<String>,
    /// Only jobs of these accounts
    #[arg(short = 'A', long, alias = "accounts", value_delimiter = ',')]
    account: Vec<String>,
    /// Ignored, because there is only one cluster
    #[arg(short = 'M', long = "clusters", alias = "cluster")]
    _clusters: Option<String>,
    /// Ignored, because no partition is hidden
    #[arg(short = 'a', long = "all")]
    _all: bool,
    /// Print only the number and the state of each job, unless a format is given
    #[arg(long)]
    only_job_state: bool,
    /// Print one line per waiting job of an array
    #[arg(short = 'r', long)]
    array: bool,
    /// Print no heading
    #[arg(short = 'h', long)]
    noheader: bool,
    /// Print more fields
    #[arg(short = 'l', long)]
    long: bool,
    /// Fields as a pattern, such as "%.10i %j %T"
    #[arg(short = 'o', long)]
    format: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Fields by name, such as JobID,State
    #[arg(short = 'O', long = "Format")]
    names: Option<String>,
}

/// An output row: one job, or all pending elements of an array.
struct Row {
    entry: JobWithState,
    /// The array indexes of the pending jobs that this row combines.
    indexes: Vec<u32>,
}

pub async fn squeue(mut args: Args) -> Result<u8> {
    let layout = match &args.names {
        Some(names) => TableFormat::of_names(names, FIELDS)?,
        None => TableFormat::of_pattern(
            args.format.as_deref().unwrap_or(if args.only_job_state {
                "%.18i %.2t"
            } else if args.long {
                LONG_FORMAT
            } else {
                DEFAULT_FORMAT
            }),
            FIELDS,
        )?,
    };
    args.user.extend(args.me.then(user_name));
    let selection = JobSelection {
        ids: JobIds::parse(&args.jobs)?,
        names: args.name,
        users: args.user,
        partitions: args.partition,
        accounts: args.account,
        states: or_unfinished_states(args.states),
    };
    let mut jobs = with_client(async |client| selection.candidates(client).await).await?;
    // An unknown job is an error only if it is the only job that was asked for.
    ensure!(!jobs.is_empty() || selection.ids.numbers().count() != 1, "Invalid job id specified");
    jobs.retain(|job| selection.allows(job) && (job.is_recent() || !selection.ids.is_empty()));
    if args.json {
        return print(&json::document(jobs.iter().map(json::squeue_job)));
    }
    // List pending jobs first. Without `--array`, an array's pending elements share one row,
    // unless a hold or an update has made them differ.
    jobs.sort_by_key(|job| job.state() != State::PENDING);
    let mut rows: Vec<Row> = Vec::new();
    for entry in jobs {
        let element =
            entry.allocation.element.filter(|_| !args.array && entry.state() == State::PENDING);
        let index = element.map(|element| element.index);
        match rows.last_mut() {
            Some(last)
                if index.is_some()
                    && last.entry.allocation.array_number() == entry.allocation.array_number()
                    && (last.entry.job(), last.entry.reason()) == (entry.job(), entry.reason()) =>
            {
                last.indexes.extend(index)
            }
            _ => rows.push(Row { entry, indexes: index.into_iter().collect() }),
        }
    }
    let heading = (!args.noheader).then(|| layout.heading());
    print(&heading.into_iter().chain(rows.iter().map(|row| layout.row(row))).collect::<String>())
}

impl Row {
    fn id(&self) -> String {
        if self.indexes.is_empty() {
            self.entry.allocation.id()
        } else {
            format!("{}_[{}]", self.entry.allocation.array_number(), self.index_list())
        }
    }

    /// Formats the row's array indexes, such as `1-4,7%2`. `%2` is the limit on running elements.
    fn index_list(&self) -> String {
        if self.indexes.is_empty() {
            return self
                .entry
                .allocation
                .element
                .map_or("N/A".to_owned(), |element| element.index.to_string());
        }
        let ranges =
            to_ranges(self.indexes.iter().map(|index| TaskId((*index).into()))).into_iter();
        let ranges =
            ranges.map(
                |(TaskId(first), TaskId(last))| {
                    if first == last { first.to_string() } else { format!("{first}-{last}") }
                },
            );
        let limit = self.entry.job().running_max.map(|max| format!("%{max}"));
        ranges.collect::<Vec<_>>().join(",") + &limit.unwrap_or_default()
    }

    fn label(&self, name: &str) -> String {
        or_null(self.entry.job().label(name))
    }
}

const DEFAULT_FORMAT: &str = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R";
const LONG_FORMAT: &str = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R";

#[rustfmt::skip]
const FIELDS: &[Field<Row>] = &[
    // Letter for `--format`, name for `--Format`, heading, and value.
    lettered('i', "JobArrayID", "JOBID", Row::id),
    lettered('A', "JobID", "JOBID", |row| row.entry.allocation.number.to_string()),
    lettered('F', "ArrayJobID", "ARRAY_JOB_ID", |row| row.entry.allocation.array_number().to_string()),
    lettered('K', "ArrayTaskID", "ARRAY_TASK_ID", Row::index_list),
    lettered('j', "Name", "NAME", |row| row.entry.job().name.clone()),
    lettered('u', "UserName", "USER", |row| row.entry.job().user.clone()),
    lettered('U', "UserID", "UID", |row| row.entry.job().uid.to_string()),
    lettered('T', "State", "STATE", |row| row.entry.state().0.to_owned()),
    lettered('t', "StateCompact", "ST", |row| row.entry.state().1.to_owned()),
    lettered('r', "Reason", "REASON", |row| row.entry.reason().to_owned()),
    lettered('R', "ReasonList", "NODELIST(REASON)", |row| row.entry.host().map_or(format!("({})", row.entry.reason()), str::to_owned)),
    lettered('N', "NodeList", "NODELIST", |row| row.entry.host().unwrap_or("").to_owned()),
    lettered('B', "BatchHost", "EXEC_HOST", |row| row.entry.host().unwrap_or("n/a").to_owned()),
    lettered('M', "TimeUsed", "TIME", |row| short_time(row.entry.elapsed_s())),
    lettered('l', "TimeLimit", "TIME_LIMIT", |row| time_limit(row.entry.job(), short_time)),
    lettered('L', "TimeLeft", "TIME_LEFT", |row| time_limit(row.entry.job(), |all| short_time(all.saturating_sub(row.entry.elapsed_s())))),
    lettered('V', "SubmitTime", "SUBMIT_TIME", |row| date(row.entry.submit_s(), "N/A")),
    lettered('S', "StartTime", "START_TIME", |row| date(row.entry.start_s(), "N/A")),
    lettered('e', "EndTime", "END_TIME", |row| date(row.entry.end_s(), "N/A")),
    lettered('D', "NumNodes", "NODES", |row| row.entry.job().node_count().to_string()),
    lettered('C', "NumCPUs", "CPUS", |row| row.entry.job().total_cores().to_string()),
    lettered('c', "MinCPUs", "MIN_CPUS", |row| row.entry.job().cpus_per_task.unwrap_or(1).to_string()),
    lettered('m', "MinMemory", "MIN_MEMORY", |row| memory(row.entry.job())),
    lettered('b', "tres-per-node", "TRES_PER_NODE", |row| match row.entry.job().gpus { 0 => "N/A".to_owned(), gpus => format!("gres:gpu:{gpus}") }),
    lettered('y', "Nice", "NICE", |row| row.entry.job().nice.to_string()),
    lettered('E', "Dependency", "DEPENDENCY", |row| or_null(row.entry.job().dependency.as_deref().unwrap_or(""))),
    lettered('Z', "WorkDir", "WORK_DIR", |row| row.entry.job().directory.clone()),
    lettered('o', "Command", "COMMAND", |row| or_null(&row.entry.job().command)),
    lettered('P', "Partition", "PARTITION", |row| row.label("partition")),
    lettered('a', "Account", "ACCOUNT", |row| row.label("account")),
    lettered('q', "QOS", "QOS", |row| row.label("qos")),
    lettered('f', "Feature", "FEATURES", |row| row.label("constraint")),
    lettered('k', "Comment", "COMMENT", |row| row.label("comment")),
    lettered('v', "Reservation", "RESERVATION", |row| row.label("reservation")),
    lettered('w', "WCKey", "WCKEY", |row| row.label("wckey")),
    // A `wait` status: the exit code in the high byte, and the signal in the low byte.
    named("EXIT_CODE", 0, |row| (row.entry.exit().0 << 8 | row.entry.exit().1).to_string()),
];
