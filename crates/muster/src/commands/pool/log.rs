//! `muster pool log`: lists a pool's recent batch jobs, or shows one job's script and output.

use std::fs;

use clap::Args;
use muster_node::pools::{SCRIPT, SUBMISSION, job_output};
use muster_pool::Job;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_report::escape::escape_control;
use muster_report::text_table::Align::Left;
use muster_report::text_table::TextTable;

use super::list::{note_of, state_of};
use super::{PoolArgs, PoolError, read};
use crate::output::print;

/// List a pool's recent jobs, or show one job's script and output
#[derive(Args, Debug)]
pub struct LogArgs {
    #[command(flatten)]
    pool: PoolArgs,
    /// The job: its name, or its number in the batch system
    job: Option<String>,
    /// Print the event log as JSON, one line per change of a job. When a job ends, the line also
    /// shows how its time was spent
    #[arg(long, conflicts_with = "job")]
    json: bool,
}

pub fn log(args: &LogArgs) -> Result<ExitCode, CommandError> {
    let (_, dir) = args.pool.find()?;
    if args.json {
        return print(&dir.events());
    }
    let (definition, pool) = read(&dir)?;
    let ended = pool.ended.iter().map(|ended| (ended.number, &ended.job, "ended"));
    let active = pool.jobs.iter().map(|(number, job)| (*number, job, state_of(job)));
    // Each entry has the job's number within the pool, the job, and a label for its state.
    let jobs: Vec<(u64, &Job, &str)> = ended.chain(active).collect();
    let Some(requested_job) = &args.job else {
        let mut table = TextTable::new([Left; 5]);
        table.row([&"job", &"number", &"host", &"state", &"note"]);
        for (number, job, state) in jobs {
            let name = definition.job_name(number);
            let id = job.id.as_deref().unwrap_or("");
            let host = job.host.as_deref().unwrap_or("");
            table.row([&name, &id, &host, &state, &escape_control(note_of(job))]);
        }
        return print(&table.to_string());
    };
    let is_requested = |(number, job, _): &&(u64, &Job, &str)| {
        definition.job_name(*number) == *requested_job || job.id.as_ref() == Some(requested_job)
    };
    let (number, job, _) = jobs.iter().rfind(is_requested).ok_or_else(|| PoolError::NoJob {
        pool: args.pool.name.clone(),
        job: requested_job.clone(),
    })?;
    let name = definition.job_name(*number);
    let job_dir = dir.job_dir_of(&definition, &name);
    let read_file = |file: &str| fs::read_to_string(job_dir.join(file)).unwrap_or_default();
    let output = job_output(&dir, &definition, *number, job);
    print(&format!(
        "# script\n{}\n# submission\n{}\n# output\n{output}",
        read_file(SCRIPT),
        read_file(SUBMISSION)
    ))
}
