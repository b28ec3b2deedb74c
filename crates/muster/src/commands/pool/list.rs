//! `muster pool list` and `muster pool show`: print pools and the batch jobs that run their
//! workers.

use clap::Args;
use muster_host::clock::wall_ms;
use muster_node::pools::PoolDir;
use muster_pool::{Definition, Desired, Job, JobState, JobTime, Pool};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::text::quantity::counted;
use muster_proto::wire::JobEndCause;
use muster_report::amounts;
use muster_report::escape::escape_control;
use muster_report::text_table::Align::{Left, Right};
use muster_report::text_table::TextTable;
use serde_json::{Value, json};

use super::{PoolArgs, SiteArgs, note_missing_foreman, read};
use crate::output::print;

/// List the pools of this host's foremen
#[derive(Args, Debug)]
pub struct ListArgs {
    #[command(flatten)]
    site: SiteArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Show a pool and its jobs
#[derive(Args, Debug)]
pub struct ShowArgs {
    #[command(flatten)]
    pool: PoolArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Prints a line for each pool.
pub fn list(args: &ListArgs) -> Result<ExitCode, CommandError> {
    let mut rows = Vec::new();
    for site in args.site.sites()? {
        let first_row = rows.len();
        for dir in PoolDir::all(&site.pools_dir()) {
            let (definition, pool) = read(&dir)?;
            rows.push(summary(&site.name, &definition, &pool));
        }
        if !args.json && rows[first_row..].iter().any(|row| row["state"] == "runs") {
            super::note_missing_foreman(&site);
        }
    }
    if args.json {
        return print_json(rows);
    }
    let mut table = TextTable::new([Left, Left, Left, Left, Right, Right, Right, Left]);
    table.row([&"pool", &"site", &"system", &"state", &"workers", &"queued", &"most", &"note"]);
    for row in rows {
        let text = |name: &str| match row[name].as_str() {
            Some(text) => escape_control(text.lines().next().unwrap_or_default()),
            None => row[name].to_string(),
        };
        let names = ["name", "site", "system", "state", "workers", "queued", "max_workers", "note"];
        let [name, site, system, state, workers, queued, max_workers, note] = names.map(text);
        table.row([&name, &site, &system, &state, &workers, &queued, &max_workers, &note]);
    }
    print(&table.to_string())
}

/// Prints a pool and its jobs.
pub fn show(args: &ShowArgs) -> Result<ExitCode, CommandError> {
    let (site, dir) = args.pool.find()?;
    let (definition, pool) = read(&dir)?;
    let summary = summary(&site.name, &definition, &pool);
    if args.json {
        return print_json(vec![summary]);
    }
    note_missing_foreman(&site);
    let text = |name: &str| escape_control(summary[name].as_str().unwrap_or_default());
    let mut output = format!(
        "{}  {} at site {}, {}: {} of at most {} workers, {} in the queue\n",
        text("name"),
        text("system"),
        text("site"),
        text("state"),
        summary["workers"],
        definition.max_workers,
        counted(&summary["queued"], "job"),
    );
    if !text("note").is_empty() {
        output += &format!("note   {}\n", text("note"));
    }
    let time = pool.time();
    let format_ms = |ms: u64| amounts::seconds(ms as f64 / 1e3);
    output += &format!(
        "time   {} in the queue, {} with tasks, {} idle, {} without a worker\n",
        format_ms(time.queued),
        format_ms(time.used),
        format_ms(time.idle),
        format_ms(time.lost)
    );
    if !pool.jobs.is_empty() {
        let mut table = TextTable::new([Left; 4]);
        table.row([&"job", &"number", &"state", &"note"]);
        for (number, job) in &pool.jobs {
            let name = definition.job_name(*number);
            let id = job.id.clone().unwrap_or_default();
            table.row([&name, &id, &state_of(job), &escape_control(note_of(job))]);
        }
        output += &table.to_string();
    }
    print(&output)
}

fn print_json(pools: Vec<Value>) -> Result<ExitCode, CommandError> {
    let pools = json!({ "schema": "muster.pools/1", "pools": pools });
    print(&format!("{pools:#}\n"))
}

/// Returns a one-word label for the job's state.
pub fn state_of(job: &Job) -> &'static str {
    match (job.cancelled_ms, job.connected_ms, job.state) {
        (Some(_), _, _) => "cancelled",
        (None, Some(_), _) => "connected",
        (None, None, JobState::Submitting) => "submitting",
        (None, None, JobState::Waiting) => "queued",
        (None, None, JobState::Running) => "started",
    }
}

/// Returns why the job failed, or else the reason that the batch system reports for its state.
pub fn note_of(job: &Job) -> &str {
    let cause = job.end_cause.filter(|_| job.connected_ms.is_none());
    let cause = cause.map_or("", |cause| match cause {
        JobEndCause::TimeLimit => "it has reached its time limit",
        JobEndCause::Memory => "it has exceeded its memory",
        JobEndCause::Disk => "it has exceeded its disk space",
        JobEndCause::Preempted => "it was preempted",
        JobEndCause::NodeFailure => "its node has failed",
    });
    let notes = [&job.failure, &job.connect_error, cause];
    (notes.into_iter().find(|note| !note.is_empty())).unwrap_or(&job.reason)
}

/// Returns the pool's most important problem, or an empty string. The candidates are pairs of a
/// prefix and a message, most important first.
fn pool_note(pool: &Pool) -> String {
    let queued = pool.jobs.values().find(|job| job.is_queued() && !job.reason.is_empty());
    let job_limit_note = pool.ceiling_note(wall_ms()).unwrap_or_default();
    let notes = [
        ("", if pool.hold.is_blocking(wall_ms()) { pool.hold.reason.as_str() } else { "" }),
        ("cannot list the jobs: ", &pool.list_error),
        ("", pool.connect_error().unwrap_or_default()),
        ("", &pool.last_failure),
        // Why the pool cannot serve some of the waiting tasks.
        ("", &pool.misfit),
        ("", &job_limit_note),
        ("warning: ", &pool.unused_nodes),
        ("warning: ", &pool.warning),
        ("", queued.map_or("", |job| &job.reason)),
    ];
    let first = notes.into_iter().find(|(_, text)| !text.is_empty());
    first.map(|(prefix, text)| format!("{prefix}{text}")).unwrap_or_default()
}

fn summary(site: &str, definition: &Definition, pool: &Pool) -> Value {
    let jobs = || pool.jobs.values();
    // After a failure, a pool is put on hold and submits no jobs for a while. A final hold lasts
    // until `muster pool resume`, so it is shown as a pause.
    let is_held = pool.hold.is_blocking(wall_ms());
    let state = match definition.desired {
        Desired::Removed | Desired::RemovedWithoutJobs => "leaving",
        Desired::Paused => "paused",
        Desired::Running if pool.hold.is_final => "paused",
        Desired::Running if is_held => "waits",
        Desired::Running => "runs",
    };
    let JobTime { total, queued, used, idle, lost } = pool.time();
    let job_json = |(number, job): (&u64, &Job)| {
        json!({
            "name": definition.job_name(*number),
            "number": job.id,
            "host": job.host,
            "state": state_of(job),
            "reason": note_of(job),
            "cluster": job.cluster,
            "workers": job.connected_workers(),
        })
    };
    json!({
        "name": definition.name,
        "site": site,
        "system": definition.system.name(),
        "state": state,
        "note": pool_note(pool).trim(),
        "workers": jobs().map(Job::connected_workers).sum::<u32>(),
        "queued": jobs().filter(|job| job.is_queued()).count(),
        "jobs": pool.jobs.iter().map(job_json).collect::<Vec<_>>(),
        "nodes": definition.nodes,
        "max_task_nodes": definition.max_task_nodes,
        "min_workers": definition.min_workers,
        "max_workers": definition.max_workers,
        "seconds": {
            "total": total / 1_000,
            "queued": queued / 1_000,
            "used": used / 1_000,
            "idle": idle / 1_000,
            "lost": lost / 1_000,
        },
    })
}
