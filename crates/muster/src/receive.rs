//! Waits for tasks and computes the exit code, for `wait`, `submit --wait` and `retry`.
//!
//! `selection` finds the tasks, and a `Run` downloads their results. `other_tasks` looks up the
//! outcomes of tasks whose results this command does not receive. The exit status is 0 only if
//! every selected task is known to have succeeded.

mod other_tasks;
mod selection;

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use muster_frontend::Client;
use muster_frontend::local::scratch::{Cleanup, Scratch, command_scratch};
use muster_frontend::receive::obstacles::{find_failure_limits, watch_blocked, watch_problems};
use muster_frontend::receive::overlaps::report_overlaps;
use muster_frontend::receive::result_places::ResultPlaces;
use muster_frontend::records::last_submit::LastWait;
use muster_frontend::records::submitted_tasks::SubmitHistory;
use muster_frontend::run::RunPlan;
use muster_frontend::run::{Arrival, Run, RunEvent, RunObserver, RunPolicy};
use muster_proto::MasterId;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::outcome::Outcome;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use crate::args::SubmitArgs;
use crate::args::{BadSelector, ReceiveArgs, describe_tasks};
use crate::output::Streams;
use crate::output::{PrintStyle, RunPrinter, StreamFormat, print_note};
use crate::runtime::Interrupt;

pub use selection::{People, WaitSelection, note_results_of_others, warn_of_tasks_outside_retry};

/// Receives results from a running master, and prints them.
pub struct Waiter<'a> {
    pub run: Run<'a>,
    pub printer: RunPrinter,
    client: &'a Client,
    args: &'a ReceiveArgs,
    scratch: Option<Scratch>,
    is_quiet: bool,
    /// Number of failures that `--max-fails` tolerates.
    failures_max: u64,
}

/// Saves the exit code of `muster wait all` as soon as a task fails, so that the next `wait`
/// reports the failure too.
///
/// The code is saved before the task's result is acknowledged. Otherwise, the failure would be
/// forgotten if this process were killed or timed out after the acknowledgement.
struct FailureRecorder<'a> {
    printer: &'a mut RunPrinter,
    /// The master, if the selector is `all`. Nothing is saved for other selectors.
    master_if_all: Option<MasterId>,
}

impl RunObserver for FailureRecorder<'_> {
    fn observe(&mut self, event: RunEvent<'_>) -> Result<(), CommandError> {
        let previous_exit = self.printer.exit_code();
        self.printer.observe(event)?;
        let exit = self.printer.exit_code();
        if let Some(master) = self.master_if_all.filter(|_| exit != previous_exit) {
            LastWait { exit, is_complete: false }.write(master);
        }
        Ok(())
    }
}

impl<'a> Waiter<'a> {
    /// Prepares to receive results. `people` says whose results to download. It is `None` for a
    /// command that submits tasks without waiting for them.
    ///
    /// # Errors
    /// Fails if the master is unreachable, or the state directory is unusable.
    pub async fn begin(
        client: &'a Client,
        args: &'a ReceiveArgs,
        people: Option<People>,
    ) -> Result<Waiter<'a>, CommandError> {
        let scratch = people.map(|_| command_scratch(Cleanup::Remove)).transpose()?;
        let streams_dir = scratch.iter().map(Scratch::path).collect();
        let policy = RunPolicy {
            output_dir: args.output_dir.clone(),
            collects_all_users: people == Some(People::Everyone),
            lists_successes: args.json,
            ..RunPolicy::default()
        };
        let format = if args.json { StreamFormat::Json } else { StreamFormat::Plain };
        Ok(Waiter {
            run: Run::begin(client, policy, ResultPlaces::begin(args.output_dir()), streams_dir)
                .await?,
            printer: RunPrinter::new(PrintStyle::Wait, format, client.durability()),
            client,
            args,
            scratch,
            is_quiet: false,
            failures_max: u64::MAX,
        })
    }

    /// Applies the output options and `--max-fails` of `muster submit` for the tasks in `plan`.
    ///
    /// # Errors
    /// Fails if the master is unreachable.
    pub async fn expect_submit(
        &mut self,
        args: &SubmitArgs,
        plan: &RunPlan,
    ) -> Result<(), CommandError> {
        if args.tag {
            self.printer =
                RunPrinter::new(PrintStyle::Wait, StreamFormat::Tagged, self.client.durability());
        }
        if args.keep_order
            && let Some(scratch) = &self.scratch
        {
            self.printer.streams = Streams::in_order(scratch.path());
        }
        self.printer.expect(plan);
        self.is_quiet = args.quiet;
        if let Some(limit) = args.max_fails {
            self.failures_max = limit
                .of(plan.ensemble.task_count())
                .saturating_add(plan.count_earlier_failures(self.client).await?);
        }
        Ok(())
    }

    /// Receives the selected tasks' outcomes and outputs. Stops early on a timeout or Ctrl-C.
    ///
    /// # Errors
    /// Fails if the selection is invalid, or the master stays unreachable.
    pub async fn receive(
        mut self,
        selection: impl Future<Output = Result<WaitSelection, CommandError>>,
    ) -> Result<ExitCode, CommandError> {
        let (client, mut interrupt) = (self.client, Interrupt::listen()?);
        let limit = self.args.timeout.map_or(Duration::MAX, |span| Duration::from_micros(span.0));
        let wait_and_report = async {
            let selection = selection.await?;
            let task_label = |task| selection.to_download.contains(task).then(|| task.to_string());
            let exit = tokio::select! {
                exit = wait_for_tasks(&selection, &mut self) => exit,
                never = watch_blocked(client, &|| true, &task_label, print_note) => match never {},
            }?;
            let is_selected =
                |task| selection.must_succeed.contains(task) || self.run.has_received(task);
            if selection.master_name_if_all.is_some() {
                // `report_overlaps` warns about results that may be corrupt. For `all`, also report
                // the results that an earlier command fetched, but do not let them affect the exit
                // status.
                report_overlaps(client, exit, |task| !is_selected(task), print_note).await;
            }
            Ok(report_overlaps(client, exit, is_selected, print_note).await)
        };
        let exit = tokio::select! {
            received = timeout(limit, wait_and_report) => received.unwrap_or(Ok(ExitCode::TimedOut)),
            () = interrupt.received() => Ok(ExitCode::Interrupted),
            never = watch_problems(client, &|| true, print_note) => match never {},
        };
        self.printer.streams.print_remaining().map_err(crate::output::stdout_error)?;
        self.printer.summarize(&self.run.report(), self.is_quiet);
        let tally = &self.printer.tally;
        if !self.args.json
            && tally.done() > 0
            && !self.is_quiet
            && (tally.failed > 0 || io::stderr().is_terminal())
        {
            eprintln!("{}", tally.summary(self.printer.progress.elapsed()));
        }
        if !self.args.json && matches!(exit, Ok(ExitCode::Interrupted)) {
            eprintln!(
                " interrupted; the tasks keep running, and `muster wait` downloads their results later"
            );
        }
        self.run.finish(None).await?;
        if matches!(exit, Ok(ExitCode::Failed)) && tally.failed > self.failures_max {
            eprintln!(" stopped: too many tasks failed (--max-fails)");
            return Ok(ExitCode::FailureLimit);
        }
        exit
    }

    /// Downloads results until no selected task is pending. For `all`, this includes tasks
    /// submitted in the meantime.
    async fn download_results(&mut self, selection: &WaitSelection) -> Result<(), CommandError> {
        self.printer.to_download = selection.to_download.clone();
        let mut observer = FailureRecorder {
            printer: &mut self.printer,
            master_if_all: selection.master_name_if_all.is_some().then_some(selection.master),
        };
        let (run, mut last_known) = (&mut self.run, selection.last_known);
        let mut new_tasks_tick =
            interval_at(Instant::now() + NEW_TASKS_INTERVAL, NEW_TASKS_INTERVAL);
        new_tasks_tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // `submit --wait --max-fails` knows its own limit, and reports it in the summary.
        let mut must_explain_cancellation = self.failures_max == u64::MAX;
        run.wait_for(&selection.to_download).await?;
        loop {
            while !run.is_complete() {
                let arrival = tokio::select! {
                    arrival = run.next() => arrival?,
                    _ = new_tasks_tick.tick() => break,
                };
                if must_explain_cancellation && has_cancelled_task(&arrival) {
                    must_explain_cancellation = false;
                    for message in find_failure_limits(self.client, &selection.to_download).await {
                        print_note(&message);
                    }
                }
                run.handle(arrival, &mut observer).await?;
            }
            run.wait_for(&selection.later_tasks(self.client, &mut last_known).await?).await?;
            if run.is_complete() {
                selection::note_left_results(self.client, &run.other_users_tasks);
                return Ok(());
            }
        }
    }
}

/// Waits until all tasks of a selection have ended, and returns the exit code for them.
async fn wait_for_tasks(
    selection: &WaitSelection,
    waiter: &mut Waiter<'_>,
) -> Result<ExitCode, CommandError> {
    let last_wait = selection
        .master_name_if_all
        .as_deref()
        .map(|name| (name, LastWait::read(selection.master, name)));
    waiter.download_results(selection).await?;
    let (client, received, mut exit) =
        (waiter.client, waiter.run.received(), waiter.printer.exit_code());
    let not_received = selection.must_succeed.ranges().flat_map(|range| received.absent_in(range));
    exit =
        worse(exit, other_tasks::await_ends(client, &not_received.collect(), waiter.args).await?);
    exit = worse(exit, selection.report_missing());
    let Some((name, previous_wait)) = last_wait else {
        return Ok(exit);
    };
    // Suppose that `wait all` collects a failed task and exits with an error. A second `wait all`
    // finds nothing left to collect, and would succeed. So repeat the earlier failure, unless the
    // earlier wait ran to completion and this wait has new tasks.
    let has_new_tasks = !received.is_empty() || !selection.must_succeed.is_empty();
    if previous_wait.exit != ExitCode::Success && !(previous_wait.is_complete && has_new_tasks) {
        eprintln!(
            " an earlier wait received tasks that failed or were cancelled: `muster status --tasks all` lists them"
        );
        exit = worse(exit, previous_wait.exit);
    }
    let numbering = client.numbering().await?;
    // Report tasks that this computer submitted, but that the master no longer has.
    let losses = SubmitHistory::read(name, &numbering)?.take_unreported_losses();
    if !losses.latest.is_empty() {
        let tasks = losses.latest.ranges().collect();
        eprintln!(" {}", BadSelector::Lost { tasks });
        exit = ExitCode::Failed;
    }
    if !losses.earlier.is_empty() {
        let tasks = describe_tasks(&Vec::from_iter(losses.earlier.ranges()));
        eprintln!(
            " warning: the project was created again; no result has arrived for {tasks} of the \
             former project"
        );
    }
    LastWait { exit, is_complete: true }.write(selection.master);
    Ok(exit)
}

fn has_cancelled_task(arrival: &Arrival) -> bool {
    matches!(arrival, Arrival::Ended(ended) if ended.outcomes.iter().any(Outcome::is_cancelled))
}

/// Returns the worse exit code. Failed is worse than cancelled, which is worse than success.
fn worse(one: ExitCode, other: ExitCode) -> ExitCode {
    match (one, other) {
        (ExitCode::Failed, _) | (_, ExitCode::Failed) => ExitCode::Failed,
        (ExitCode::Success, other) => other,
        (one, _) => one,
    }
}

/// How often `wait all` checks for newly submitted tasks.
const NEW_TASKS_INTERVAL: Duration = Duration::from_secs(1);
