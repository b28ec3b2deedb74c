//! `scancel`: cancels jobs, or sends them a signal.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use muster_proto::limits::RANGES_MAX;
use muster_session::to_ranges;
use tokio::time::timeout;

use crate::host::user_name;
use crate::listing::State;
use crate::project::with_client;
use crate::selection::{JobIds, JobSelection, or_unfinished_states, parse_state};
use crate::spool::ControlRequest;
use crate::values::parse_signal;

/// Cancel or signal jobs on a Muster master
#[derive(Parser, Debug)]
pub struct Args {
    /// Jobs or steps
    jobs: Vec<String>,
    /// Only jobs with these names
    #[arg(short = 'n', long, alias = "jobname", value_delimiter = ',')]
    name: Vec<String>,
    /// Only jobs in these states
    #[arg(short = 't', long, value_parser = parse_state, value_delimiter = ',')]
    state: Vec<String>,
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
    /// Send this signal to the jobs' steps instead of cancelling the jobs
    #[arg(short = 's', long, value_parser = parse_signal)]
    signal: Option<i32>,
    /// Send the signal only to the batch script
    #[arg(short = 'b', long)]
    batch: bool,
    /// Send the signal to the batch script, its children and its steps
    #[arg(short = 'f', long)]
    full: bool,
    /// Ignored, because cancelling a finished job is never an error
    #[arg(short = 'Q', long = "quiet")]
    _quiet: bool,
    /// Name each job that is cancelled or signalled
    #[arg(short = 'v', long, action = clap::ArgAction::Count)]
    verbose: u8,
}

pub async fn scancel(mut args: Args) -> Result<u8> {
    args.user.extend(args.me.then(user_name));
    let filters = [&args.jobs, &args.name, &args.state, &args.partition, &args.user, &args.account];
    ensure!(filters.iter().any(|list| !list.is_empty()), "No job identification provided");
    let selection = JobSelection {
        ids: JobIds::parse(&args.jobs)?,
        names: args.name.clone(),
        users: args.user.clone(),
        partitions: args.partition.clone(),
        accounts: args.account.clone(),
        states: or_unfinished_states(args.state.clone()),
    };
    with_client(async |client| {
        let mut cancelled = BTreeSet::new();
        for job in selection.candidates(client).await?.iter().filter(|job| selection.allows(job)) {
            let steps = selection.ids.selectors_for(&job.allocation).map(|id| id.step.as_deref());
            // `None` stands for the whole job, which is the target if no job IDs were given.
            for step in steps.chain(selection.ids.is_empty().then_some(None)) {
                let request = args.request(step)?;
                match (args.verbose, args.signal.filter(|_| request.is_some())) {
                    (0, _) => {}
                    (_, None) => eprintln!("scancel: Terminating job {}", job.allocation.id()),
                    (_, Some(signal)) => {
                        eprintln!("scancel: Signal {signal} to job {}", job.allocation.id());
                    }
                }
                match request {
                    None => drop(cancelled.insert(job.record.task)),
                    Some(request) if job.state() == State::RUNNING => {
                        job.allocation.files().add_request(request).with_context(|| {
                            format!("cannot signal job {}", job.allocation.id())
                        })?;
                    }
                    Some(_) => eprintln!(
                        "scancel: cannot signal job {}: the job is not running",
                        job.allocation.id()
                    ),
                }
            }
        }
        for ranges in to_ranges(cancelled).chunks(RANGES_MAX) {
            // A timeout is not an error, because the master keeps stopping jobs that are slow to
            // exit.
            timeout(EXIT_TIMEOUT, client.stop(ranges.to_vec())).await.ok().transpose()?;
        }
        Ok(0)
    })
    .await
}

impl Args {
    /// Returns the signal request for a job or step, or `None` to cancel the job instead. The job
    /// is cancelled if no step is named and the signal is SIGKILL, which is the default.
    fn request(&self, step: Option<&str>) -> Result<Option<ControlRequest>> {
        Ok(Some(match (self.signal.unwrap_or(libc::SIGKILL), step) {
            (libc::SIGKILL, None) => return Ok(None),
            (signal, Some("batch")) => ControlRequest::SignalScript(signal),
            (signal, Some(step)) => ControlRequest::SignalSteps(
                signal,
                Some(step.parse().context("Invalid job step id")?),
            ),
            (signal, None) if self.full => ControlRequest::SignalAll(signal),
            (signal, None) if self.batch => ControlRequest::SignalScript(signal),
            (signal, None) => ControlRequest::SignalSteps(signal, None),
        }))
    }
}

const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
