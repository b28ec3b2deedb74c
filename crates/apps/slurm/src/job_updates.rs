//! `scontrol hold`, `release` and `update`, translated into updates of the jobs' tasks.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use muster_pool::systems::SlurmSize;
use muster_proto::limits::RANGES_MAX;
use muster_proto::task::TaskChanges;
use muster_proto::wire::{UpdateTasks, Updated};
use muster_proto::{Span, TaskId};
use muster_session::{Client, to_ranges};

use crate::job::{SbatchJob, parse_excluded};
use crate::listing::{JobWithState, State};
use crate::scontrol::find_jobs;
use crate::values::parse_minutes;

/// Holds or releases jobs. `ids` may begin with the word `JobId`.
pub async fn set_hold(client: &Client, ids: &[&str], is_held: bool) -> Result<u8> {
    let ids = Vec::from_iter(ids.iter().copied().filter(|word| !is_job_key(word)));
    let tasks =
        find_open_jobs(client, &ids).await?.into_iter().map(|job| job.record.task).collect();
    send(client, tasks, UpdateTasks { hold: Some(is_held), ..UpdateTasks::default() }).await?;
    Ok(0)
}

/// Applies settings of the form `NAME=VALUE` to the jobs that the setting `JobId` names.
pub async fn update(client: &Client, words: &[String]) -> Result<u8> {
    let settings = words
        .iter()
        .map(|word| word.split_once('=').with_context(|| format!("`{word}` is not NAME=VALUE")));
    let (ids, settings): (Vec<_>, Vec<_>) =
        settings.collect::<Result<Vec<_>>>()?.into_iter().partition(|(name, _)| is_job_key(name));
    ensure!(!settings.is_empty(), "No changes specified");
    // The jobs may get different changes, because a change can be relative to a job's options.
    let mut groups: Vec<(TaskChanges, BTreeSet<TaskId>)> = Vec::new();
    for job in find_open_jobs(client, &Vec::from_iter(ids.iter().map(|(_, id)| *id))).await? {
        let mut changes = TaskChanges::default();
        for (name, value) in &settings {
            add_change(&mut changes, job.job(), name, value)
                .with_context(|| format!("{name}={value}"))?;
        }
        let resizes = changes.cores_milli.is_some() || changes.memory_bytes.is_some();
        ensure!(!resizes || job.state() == State::PENDING, "Job is no longer pending execution");
        match groups.last_mut().filter(|(last, _)| *last == changes) {
            Some((_, tasks)) => drop(tasks.insert(job.record.task)),
            None => groups.push((changes, [job.record.task].into())),
        }
    }
    for (changes, tasks) in groups {
        send(client, tasks, UpdateTasks { changes, ..UpdateTasks::default() }).await?;
    }
    Ok(0)
}

fn add_change(changes: &mut TaskChanges, job: &SbatchJob, name: &str, value: &str) -> Result<()> {
    let cores = |factor: u32| -> Result<Option<u32>> {
        let cores_milli =
            value.parse::<u32>()?.checked_mul(factor).and_then(|cores| cores.checked_mul(1_000));
        cores_milli.filter(|milli| *milli > 0).map(Some).context("invalid number of CPUs")
    };
    let bytes = || {
        let mib = SlurmSize::parse(&[format!("--mem={value}")]).mem_mib.context("invalid size")?;
        anyhow::Ok(mib.saturating_mul(1 << 20))
    };
    match name.to_lowercase().as_str() {
        "timelimit" => changes.time_limit = Some(time_limit(job, 0, value)?),
        "timelimit+" => changes.time_limit = Some(time_limit(job, 1, value)?),
        "timelimit-" => changes.time_limit = Some(time_limit(job, -1, value)?),
        "numcpus" => changes.cores_milli = cores(1)?.map(|all| all.div_ceil(job.node_count())),
        "mincpusnode" => changes.cores_milli = cores(1)?,
        "cpuspertask" => changes.cores_milli = cores(job.tasks.unwrap_or(1))?,
        "minmemorynode" => changes.memory_bytes = Some(bytes()?),
        "minmemorycpu" => {
            let cores = changes.cores_milli.map_or(job.cores(), |milli| milli / 1_000);
            changes.memory_bytes = Some(bytes()?.saturating_mul(cores.into()));
        }
        "nice" => changes.priority = Some(value.parse::<i32>()?.saturating_neg()),
        "arraytaskthrottle" => {
            changes.running_max = Some(Some(value.parse()?).filter(|max| *max > 0))
        }
        "excnodelist" => {
            changes.excluded = Some(parse_excluded(value).map_err(anyhow::Error::msg)?)
        }
        _ => bail!(
            "Muster can update only TimeLimit, NumCPUs, MinCPUsNode, CPUsPerTask, MinMemoryNode, \
             MinMemoryCPU, Nice, ArrayTaskThrottle and ExcNodeList"
        ),
    }
    Ok(())
}

/// Returns a job's new time limit. `sign` is 1 to add `value` to the limit, -1 to subtract it, and
/// 0 if `value` has its own sign or is the new limit.
fn time_limit(job: &SbatchJob, sign: i64, value: &str) -> Result<Option<Span>> {
    let (sign, value) = match value.split_at_checked(1) {
        Some(("+", rest)) => (1, rest),
        Some(("-", rest)) => (-1, rest),
        _ => (sign, value),
    };
    let mut minutes = parse_minutes(value)?;
    if sign != 0 {
        let old = job.limit_minutes.context("the job has no time limit")?;
        let new = old.checked_add_signed(sign * minutes.cast_signed()).filter(|new| *new > 0);
        minutes = new.context("the job's time limit is shorter than that")?;
    }
    Ok((minutes > 0).then(|| Span::secs(60 * minutes)))
}

fn is_job_key(word: &str) -> bool {
    ["jobid", "job"].contains(&word.to_lowercase().as_str())
}

async fn find_open_jobs(client: &Client, ids: &[&str]) -> Result<Vec<JobWithState>> {
    ensure!(!ids.is_empty(), "No job ID specified");
    let mut jobs = find_jobs(client, ids).await?;
    jobs.retain(JobWithState::is_open);
    ensure!(!jobs.is_empty(), "Job has already finished");
    Ok(jobs)
}

async fn send(client: &Client, tasks: BTreeSet<TaskId>, request: UpdateTasks) -> Result<()> {
    for ranges in to_ranges(tasks).chunks(RANGES_MAX) {
        let updated =
            client.update(UpdateTasks { ranges: ranges.to_vec(), ..request.clone() }).await?;
        ensure!(updated.selected > 0, "the job has finished, or belongs to someone else");
        for site in &updated.unreached {
            eprintln!("scontrol: warning: {}", Updated::describe_unreached(site));
        }
    }
    Ok(())
}
