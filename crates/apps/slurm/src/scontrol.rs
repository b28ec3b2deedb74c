//! Muster's replacement for Slurm's `scontrol`: shows jobs and settings, and changes jobs.

use std::env;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Parser;
use muster_plan::task_options::host_list::expand_hosts;
use muster_proto::os_text::printable;
use muster_proto::task::{GRACE_DEFAULT, TaskBody};
use muster_session::connect::status_json::worker_count;
use muster_session::{Client, NewTasks};

use crate::fields::{date, long_time, memory, or_null, resources, time_limit};
use crate::job::{SbatchJob, task_command};
use crate::job_updates::{set_hold, update};
use crate::listing::{JobWithState, RECENT_S, State};
use crate::project::with_client;
use crate::selection::{JobIds, JobSelection};
use crate::spool::{ControlRequest, Run};
use crate::table::print;
use crate::values::ARRAY_MAX;
use crate::{CLUSTER, SLURM_VERSION, json, records};

/// Show a Muster master's jobs and settings, or change jobs
#[derive(Parser, Debug)]
pub struct Args {
    /// show job [ID] | show config | show partition | show hostnames [LIST] | requeue ID |
    /// hold ID | release ID | update JobId=ID NAME=VALUE...
    #[arg(required = true)]
    words: Vec<String>,
    /// Print one line per job
    #[arg(short = 'o', long)]
    oneliner: bool,
    /// Print jobs as JSON
    #[arg(long)]
    json: bool,
    /// Ignored, because all details are always shown
    #[arg(short = 'd', long = "details")]
    _details: bool,
    /// Ignored, because there is only one cluster
    #[arg(short = 'M', long = "clusters", alias = "cluster")]
    _clusters: Option<String>,
}

pub async fn scontrol(args: Args) -> Result<u8> {
    let arguments: Vec<&str> = args.words.iter().flat_map(|word| word.splitn(2, '=')).collect();
    let format_block = |lines: Vec<String>| {
        let lines: Vec<String> = lines.iter().map(|line| printable(line)).collect();
        if args.oneliner { lines.join(" ") + "\n" } else { lines.join("\n   ") + "\n\n" }
    };
    print(&match arguments[..] {
        ["show", "job" | "jobs" | "jobid" | "JobId", ref ids @ ..] => {
            match with_client(async |client| find_jobs(client, ids).await).await? {
                jobs if args.json => json::document(jobs.iter().map(json::squeue_job)),
                jobs if jobs.is_empty() => "No jobs in the system\n".to_owned(),
                jobs => jobs.iter().map(describe_job).map(format_block).collect(),
            }
        }
        ["show", "config" | "conf"] => describe_config(),
        ["show", "partition" | "partitions" | "part", ref name @ ..] => {
            format_block(describe_partition(name.first().unwrap_or(&CLUSTER)).await?)
        }
        ["show", "hostnames" | "hostname", ref list @ ..] => {
            let list = list
                .first()
                .map(ToString::to_string)
                .or_else(|| env::var("SLURM_JOB_NODELIST").ok());
            expand_hosts(&list.context("host list is empty")?)
                .map_err(anyhow::Error::msg)?
                .iter()
                .map(|host| printable(host) + "\n")
                .collect()
        }
        ["requeue", _, ..] => {
            return with_client(async |client| requeue(client, &arguments[1..]).await).await;
        }
        [verb @ ("hold" | "uhold" | "release"), _, ..] => {
            let is_held = verb != "release";
            return with_client(async |client| set_hold(client, &arguments[1..], is_held).await)
                .await;
        }
        ["update", ..] => {
            return with_client(async |client| update(client, &args.words[1..]).await).await;
        }
        _ => bail!(
            "Muster does not support `{}`, only show job|config|partition|hostnames, requeue, hold, \
             release and update",
            args.words.join(" ")
        ),
    })
}

/// Returns the jobs with these IDs, or all recent jobs if `ids` is empty.
pub async fn find_jobs(client: &Client, ids: &[&str]) -> Result<Vec<JobWithState>> {
    let mut jobs = JobSelection { ids: JobIds::parse(ids)?, ..JobSelection::default() }
        .candidates(client)
        .await?;
    ensure!(ids.is_empty() || !jobs.is_empty(), "Invalid job id specified");
    jobs.retain(|job| !ids.is_empty() || job.is_recent());
    Ok(jobs)
}

/// Restarts running jobs, and resubmits finished jobs under their original numbers.
async fn requeue(client: &Client, ids: &[&str]) -> Result<u8> {
    let mut jobs = find_jobs(client, ids).await?;
    // An array's first job has the same number as the array, so that number selects every element.
    // When the first job requeues itself, requeue only that job.
    if env::var("SLURM_JOB_ID").is_ok_and(|current_job| ids == [current_job.as_str()]) {
        jobs.truncate(1);
    }
    for entry in jobs {
        let allocation = &entry.allocation;
        let files = entry.allocation.files();
        ensure!(
            !entry.job().is_never_requeued,
            "job {} was submitted with --no-requeue",
            allocation.id()
        );
        let launch = files
            .read_launch()
            .with_context(|| format!("the script of job {} cannot be read", allocation.id()))?;
        if entry.state() == State::RUNNING {
            files.add_request(ControlRequest::Requeue)?;
        } else if !entry.is_open() {
            files
                .read_attempt()
                .map(|run| files.write_attempt(&Run { is_running: false, ..run }))
                .transpose()?;
            let job = SbatchJob {
                number: Some(allocation.number),
                dependency: None,
                ..entry.job().clone()
            };
            let body = TaskBody { argv: task_command(allocation.element)?, ..TaskBody::default() };
            let tasks = NewTasks { bodies: vec![body], ..NewTasks::default() };
            records::submit(client, &job.template(launch.place)?, tasks).await?;
        }
    }
    Ok(0)
}

fn describe_job(entry: &JobWithState) -> Vec<String> {
    let allocation = &entry.allocation;
    let job = entry.job();
    let array = allocation.element.map(|element| {
        format!(" ArrayJobId={} ArrayTaskId={}", allocation.array_number(), element.index)
    });
    let [account, qos, partition, features, excluded] =
        ["account", "qos", "partition", "constraint", "exclude"]
            .map(|name| or_null(job.label(name)));
    let [submit, start, end] =
        [entry.submit_s(), entry.start_s(), entry.end_s()].map(|at_s| date(at_s, "Unknown"));
    let [input, output, error] = allocation.stream_paths();
    let (code, signal) = entry.exit();
    let restarts = entry.attempt().map_or(0, |run| run.restarts);
    let state = entry.state().0;
    let reason = entry.reason();
    let requeue = u8::from(!job.is_never_requeued);
    let [host, dependency] =
        [entry.host(), job.dependency.as_deref()].map(|text| or_null(text.unwrap_or("")));
    let cores = job.total_cores();
    let tasks = job.tasks.unwrap_or(1).saturating_mul(job.node_count());
    let cpus_per_task = job.cpus_per_task.unwrap_or(1);
    let elapsed = long_time(entry.elapsed_s());
    let limit = time_limit(job, long_time);
    let number = allocation.number;
    let array = array.unwrap_or_default();
    let mut lines = vec![
        format!("JobId={number}{array} JobName={}", job.name),
        format!("UserId={}({})", job.user, job.uid),
        format!("Nice={} Account={account} QOS={qos}", job.nice),
        format!("JobState={state} Reason={reason} Dependency={dependency}"),
        format!("Requeue={requeue} Restarts={restarts} BatchFlag=1 ExitCode={code}:{signal}"),
        format!("RunTime={elapsed} TimeLimit={limit}"),
        format!("SubmitTime={submit} StartTime={start} EndTime={end}"),
        format!("Partition={partition} ExcNodeList={excluded}"),
        format!("NodeList={host}"),
        format!("BatchHost={host}"),
        format!(
            "NumNodes={} NumCPUs={cores} NumTasks={tasks} CPUs/Task={cpus_per_task}",
            job.node_count()
        ),
        format!("TRES={}", resources(job)),
        format!("MinMemoryNode={} Features={features}", memory(job)),
        format!("Command={}", or_null(&job.command)),
        format!("WorkDir={}", job.directory),
        format!("StdErr={}", error.display()),
        format!("StdIn={}", input.display()),
        format!("StdOut={}", output.display()),
    ];
    let labels = OPTIONAL_LABELS
        .iter()
        .filter_map(|(name, label)| Some(format!("{name}={}", job.labels.get(*label)?)));
    lines.extend(labels);
    lines
}

fn describe_config() -> String {
    let settings = [
        ("ClusterName", CLUSTER.to_owned()),
        ("JobRequeue", "1".to_owned()),
        ("KillWait", format!("{} sec", GRACE_DEFAULT.as_secs_f64())),
        ("MaxArraySize", ARRAY_MAX.to_string()),
        ("MinJobAge", format!("{RECENT_S} sec")),
        ("SLURM_VERSION", SLURM_VERSION.to_owned()),
    ];
    settings.map(|(name, value)| format!("{name:<23} = {value}\n")).concat()
}

/// Describes Muster's only partition under the requested name.
async fn describe_partition(name: &str) -> Result<Vec<String>> {
    let status = with_client(async |client| Ok(client.status().await?)).await?;
    let cores: u64 = status.links.iter().map(|link| u64::from(link.slots)).sum();
    Ok(vec![
        format!("PartitionName={name}"),
        "AllowGroups=ALL AllowAccounts=ALL AllowQos=ALL Default=YES".to_owned(),
        "DefaultTime=NONE MaxNodes=1 MaxTime=UNLIMITED MaxCPUsPerNode=UNLIMITED".to_owned(),
        format!("State=UP TotalCPUs={cores} TotalNodes={}", worker_count(&status)),
        "DefMemPerNode=UNLIMITED MaxMemPerNode=UNLIMITED".to_owned(),
    ])
}

/// Options that are shown only if they were given, as (printed name, key in the job's `labels`).
const OPTIONAL_LABELS: [(&str, &str); 7] = [
    ("Comment", "comment"),
    ("Reservation", "reservation"),
    ("WCKey", "wckey"),
    ("Clusters", "clusters"),
    ("Exclusive", "exclusive"),
    ("MailUser", "mail_user"),
    ("MailType", "mail_type"),
];
