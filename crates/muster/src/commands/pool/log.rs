//! `muster pool log`: the last jobs of a pool, with their scripts and what they have written.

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

/// Prints the jobs, or one of them.
pub fn log(args: &LogArgs) -> Result<ExitCode, CommandError> {
    let (_, dir) = args.pool.find()?;
    if args.json {
        return print(&dir.events());
    }
    let (definition, pool) = read(&dir)?;
    let ended = pool
        .ended
        .iter()
        .map(|ended| (ended.number, &ended.job, "ended"));
    let present = pool
        .jobs
        .iter()
        .map(|(number, job)| (*number, job, state_of(job)));
    let jobs: Vec<(u64, &Job, &str)> = ended.chain(present).collect();
    let Some(wanted) = &args.job else {
        let mut table = TextTable::new([Left; 5]);
        table.row([&"job", &"number", &"host", &"state", &"note"]);
        for (number, job, state) in jobs {
            let name = definition.job_name(number);
            let (id, host) = (
                job.id.as_deref().unwrap_or(""),
                job.host.as_deref().unwrap_or(""),
            );
            table.row([&name, &id, &host, &state, &escape_control(note_of(job))]);
        }
        return print(&table.to_string());
    };
    let is_wanted = |(number, job, _): &&(u64, &Job, &str)| {
        definition.job_name(*number) == *wanted || job.id.as_ref() == Some(wanted)
    };
    let (number, job, _) = jobs
        .iter()
        .rfind(is_wanted)
        .ok_or_else(|| PoolError::NoJob {
            pool: args.pool.name.clone(),
            job: wanted.clone(),
        })?;
    let name = definition.job_name(*number);
    let place = dir.job(&definition, &name);
    let part = |file: &str| fs::read_to_string(place.join(file)).unwrap_or_default();
    let output = job_output(&dir, &definition, *number, job);
    print(&format!(
        "# script\n{}\n# submission\n{}\n# output\n{output}",
        part(SCRIPT),
        part(SUBMISSION)
    ))
}
