//! Waits for tasks and computes the exit code, for `wait`, `submit --wait` and `retry`.
//!
//! `selection` finds the tasks, and a `Run` downloads their results. `scopes` says which work each
//! kind of selection judges, and `verdict` turns its states into the exit status.

mod scopes;
mod selection;
mod verdict;

use std::io::{self, IsTerminal as _};
use std::os::unix::fs::FileTypeExt as _;
use std::time::Duration;

use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::outcome::Outcome;
use muster_proto::task_set::TaskSet;
use muster_session::Client;
use muster_session::FileError;
use muster_session::places::ResultPlaces;
use muster_session::receive::obstacles::{find_failure_limits, watch_blocked, watch_problems};
use muster_session::receive::overlaps::report_overlaps;
use muster_session::run::{Arrival, Run, RunPlan, RunPolicy};
use muster_session::scratch::{Cleanup, Scratch, command_scratch};
use muster_study::records::recorded_tasks::RecordedTasks;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use crate::args::{ReceiveArgs, SubmitArgs};
use crate::output::{PrintStyle, RunPrinter, StreamFormat, Streams, print_note};
use crate::runtime::Interrupt;

use scopes::WaitForAll;
use selection::{Scope, find_pending};

pub use selection::{People, WaitSelection, note_results_of_others, warn_of_tasks_outside_retry};
pub use verdict::worse;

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
    /// What to tell the user after the summary.
    closing_notes: Vec<String>,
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
            lists_successes: args.json,
            receives_results: people.is_some(),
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
            closing_notes: Vec::new(),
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
        let client = self.client;
        let mut interrupt = Interrupt::listen()?;
        let limit = self.args.timeout.map_or(Duration::MAX, |span| Duration::from_micros(span.0));
        let wait_and_report = async {
            let selection = selection.await?;
            let (exit, judged) = self.wait_for(&selection).await?;
            if selection.scope != Scope::Submitted {
                note_earlier_output(client, &judged.difference(self.run.received()), &selection);
            }
            let is_selected = |task| match selection.scope {
                Scope::Submitted | Scope::Named | Scope::All => {
                    selection.must_succeed.contains(task) || self.run.received().contains(task)
                }
                Scope::Study => judged.contains(task),
            };
            if selection.scope == Scope::All {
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
        self.printer.streams.print_remaining().map_err(FileError::of_stdout)?;
        self.printer.summarize(&self.run.report(), self.is_quiet);
        let tally = &self.printer.tally;
        if !self.args.json
            && tally.done() > 0
            && !self.is_quiet
            && (tally.failed > 0 || io::stderr().is_terminal())
        {
            eprintln!("{}", tally.summary(self.printer.progress.elapsed()));
        }
        self.closing_notes.iter().for_each(|note| eprintln!(" {note}"));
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

    /// Downloads the results of `tasks`, and says why any of them cannot start. With `all`, also
    /// downloads the tasks that are submitted in the meantime.
    async fn download(
        &mut self,
        tasks: &TaskSet,
        all: Option<&mut WaitForAll<'_>>,
    ) -> Result<(), CommandError> {
        let client = self.client;
        let task_label = |task| tasks.contains(task).then(|| task.to_string());
        tokio::select! {
            downloaded = self.download_quietly(tasks, all) => downloaded,
            never = watch_blocked(client, &|| true, &task_label, print_note) => match never {},
        }
    }

    async fn download_quietly(
        &mut self,
        tasks: &TaskSet,
        mut all: Option<&mut WaitForAll<'_>>,
    ) -> Result<(), CommandError> {
        self.printer.to_download = tasks.clone();
        let run = &mut self.run;
        let mut new_tasks_tick =
            interval_at(Instant::now() + NEW_TASKS_INTERVAL, NEW_TASKS_INTERVAL);
        new_tasks_tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // `submit --wait --max-fails` knows its own limit, and reports it in the summary.
        let mut must_explain_cancellation = self.failures_max == u64::MAX;
        let mut incarnation = self.client.known_numbering().incarnation;
        run.wait_for(tasks).await?;
        loop {
            while !run.is_complete() {
                let arrival = tokio::select! {
                    arrival = run.next() => arrival?,
                    _ = new_tasks_tick.tick() => break,
                };
                if must_explain_cancellation && has_cancelled_task(&arrival) {
                    must_explain_cancellation = false;
                    for message in find_failure_limits(self.client, tasks).await {
                        print_note(&message);
                    }
                }
                run.handle(arrival, &mut self.printer).await?;
            }
            if let Some(all) = &mut all {
                run.wait_for(&all.add_new_tasks().await?).await?;
            }
            if !run.is_complete() {
                continue;
            }
            let present = self.client.known_numbering().incarnation;
            if std::mem::replace(&mut incarnation, present) == present {
                return Ok(());
            }
            // A master that was restored from a backup runs received tasks again, and later tasks
            // read their new outputs.
            let received = run.received().difference(&run.report().unplaced.tasks);
            run.wait_again(&find_pending(self.client, &received, People::Everyone).await?).await?;
        }
    }
}

/// Warns if standard output goes to a file or a pipe, and lacks what some of the `earlier` tasks
/// printed because another command has received it.
fn note_earlier_output(client: &Client, earlier: &TaskSet, selection: &WaitSelection) {
    let is_captured = std::fs::metadata("/proc/self/fd/1")
        .is_ok_and(|metadata| !metadata.file_type().is_char_device());
    if !is_captured || earlier.is_empty() {
        return;
    }
    let Ok(mut records) = RecordedTasks::open(client.master_id()) else {
        return;
    };
    let numbering = client.known_numbering();
    // Stop at an unreadable record, because this warning is no reason to fail the wait.
    let ends = earlier.tasks().map_while(|task| records.find_end(&numbering, task).ok());
    let mut streams = ends.flatten().filter_map(|(_, entry)| entry.streams);
    if streams.any(|streams| streams.written[0] > 0) {
        let selector =
            if selection.scope == Scope::Study { ".".to_owned() } else { earlier.to_selector() };
        eprintln!(
            " warning: output that an earlier command has received is not printed again; `muster logs {selector}` prints it"
        );
    }
}

fn has_cancelled_task(arrival: &Arrival) -> bool {
    matches!(arrival, Arrival::Ended(ended) if ended.outcomes.iter().any(Outcome::is_cancelled))
}

/// How often `wait all` checks for newly submitted tasks.
const NEW_TASKS_INTERVAL: Duration = Duration::from_secs(1);
