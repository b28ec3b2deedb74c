//! Supervises a `muster run`: shows progress, and stops the run on Ctrl-C or after too many
//! failures.
//!
//! The master is *shared* if it belongs to a running project, and was not started for this run.

use std::time::Duration;

use muster_proto::Span;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::wire::ExplainSubject;
use muster_report::escape::escape_control;
use muster_session::receive::obstacles::{find_blocked, watch_problems};
use muster_session::run::{Run, RunEvent, RunObserver, RunPlan};
use muster_session::{Client, ClientError, MasterUse};
use muster_store::Durability;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::job_log::JobLog;
use super::result_files::ResultFiles;
use crate::args::failure_limit::{AtFailureLimit, HaltCondition};
use crate::output::{ProgressPrinter, RunPrinter, print_note};
use crate::runtime::Interrupt;

/// Drives a run to completion, or stops it early.
pub struct Supervisor<'a> {
    pub client: &'a Client,
    pub master_use: MasterUse,
    pub run: Run<'a>,
    pub output: RunOutput,
    pub halt: Option<HaltCondition>,
    /// Whether to print, once, why no task has finished yet.
    pub explains_waiting: bool,
}

/// Where task results go: the terminal, and the `--joblog` and `--results` files.
pub struct RunOutput {
    pub printer: RunPrinter,
    pub job_log: Option<JobLog>,
    pub result_files: Option<ResultFiles>,
    pub durability: Durability,
}

impl RunObserver for RunOutput {
    fn observe(&mut self, event: RunEvent<'_>) -> Result<(), CommandError> {
        if let RunEvent::Ended(task, streams) = &event
            && let Some(row) = &task.row
        {
            if let Some(files) = self.result_files.as_ref().filter(|_| !task.was_printed) {
                files.write(row.ensemble, row.position, streams, self.durability)?;
            }
            self.job_log.iter_mut().for_each(|log| log.add(task, row));
        }
        let log = self.job_log.as_mut().filter(|_| matches!(event, RunEvent::Flush));
        self.printer.observe(event)?;
        Ok(log.map_or(Ok(()), JobLog::flush)?)
    }
}

/// How a run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completion {
    /// Every task has an outcome.
    Complete,
    /// Too many tasks failed.
    FailureLimit,
    /// The user interrupted the run.
    Interrupted,
    /// Standard output was closed, as by `| head`.
    OutputClosed,
}

impl Completion {
    /// Returns the exit code of the command.
    pub fn exit_code(self, printer: &RunPrinter) -> ExitCode {
        match self {
            Completion::Interrupted => ExitCode::Interrupted,
            Completion::FailureLimit => ExitCode::FailureLimit,
            Completion::OutputClosed => ExitCode::OutputClosed,
            Completion::Complete => printer.exit_code(),
        }
    }
}

impl<'a> Supervisor<'a> {
    /// Returns the run and its printer, for the summary.
    pub fn into_parts(self) -> (Run<'a>, RunPrinter) {
        (self.run, self.output.printer)
    }

    /// Submits the planned tasks, and waits until they finish or the run is stopped.
    ///
    /// # Errors
    /// Fails if a file cannot be read or written, or the master stays unreachable.
    pub async fn supervise(
        &mut self,
        plan: RunPlan,
        interrupt: &mut Interrupt,
    ) -> Result<Completion, CommandError> {
        let completion = tokio::select! {
            biased;
            () = interrupt.received() => Ok(Completion::Interrupted),
            completion = self.collect_outcomes(plan) => completion,
        };
        self.output.printer.progress.clear();
        let is_shared = self.master_use == MasterUse::Shared;
        // Cancel the remaining tasks if the run stopped early. After an error, that is needed only
        // at a shared master, which outlives this command.
        if completion.as_ref().map_or(is_shared, |completion| *completion != Completion::Complete) {
            let at_limit = self.halt.filter(|_| matches!(completion, Ok(Completion::FailureLimit)));
            self.end_early(at_limit.map(|halt| halt.running_tasks), interrupt).await?;
        }
        if self.output.printer.tally.retried > 0 && !is_shared {
            // Fetch the status, so that the summary can say why attempts were lost.
            self.update_status().await;
        }
        completion
    }

    /// Receives outcomes until every task has one, or too many have failed. Fails if another client
    /// has collected one of the results.
    async fn collect_outcomes(&mut self, plan: RunPlan) -> Result<Completion, CommandError> {
        // A resumed run may take over tasks that have already failed. The limit ignores them.
        let earlier_failures = match self.halt {
            Some(_) => plan.count_earlier_failures(self.client).await?,
            None => 0,
        };
        self.run.submit(plan, &mut self.output).await?;
        let mut tick = interval(self.output.printer.progress.interval());
        let mut slots_tick = interval(SLOTS_INTERVAL);
        slots_tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut problem_watcher = std::pin::pin!(watch_problems(self.client, &|| true, print_note));
        let is_shared = self.master_use == MasterUse::Shared;
        while !self.run.is_complete() {
            // The run submits tasks gradually, and the number of worker slots limits how many may
            // be unfinished at once. While tasks are held back, check whether more slots have
            // appeared.
            let needs_slots = is_shared && self.run.is_held_back();
            tokio::select! {
                arrival = self.run.next() => self.run.handle(arrival?, &mut self.output).await?,
                _ = tick.tick() => self.show_progress().await,
                never = &mut problem_watcher, if is_shared => match never {},
                _ = slots_tick.tick(), if needs_slots => self.update_status().await,
            }
            let RunPrinter { tally, streams, .. } = &self.output.printer;
            if self.halt.is_some_and(|halt| {
                tally.failed.saturating_sub(earlier_failures) > halt.limit.of(tally.total)
            }) {
                return Ok(Completion::FailureLimit);
            }
            if !streams.is_stdout_open() {
                return Ok(Completion::OutputClosed);
            }
        }
        self.run.collected_elsewhere.pop_first().map_or(Ok(Completion::Complete), |(task, _)| {
            Err(ClientError::ResultTaken { task }.into())
        })
    }

    /// Cancels the remaining tasks and waits for them. Stops waiting on another Ctrl-C, or if the
    /// master does not answer. `running` is set if the failure limit stopped the run, and says
    /// whether running tasks may finish.
    async fn end_early(
        &mut self,
        running: Option<AtFailureLimit>,
        interrupt: &mut Interrupt,
    ) -> Result<(), CommandError> {
        let Supervisor { client, run, output, .. } = self;
        // Finish any submit in progress first, so that its tasks are cancelled too.
        run.stop_submitting();
        tokio::select! {
            submitted = run.complete_submit(output) => submitted?,
            () = interrupt.received() => return Ok(()),
        }
        if run.open_tasks().is_empty() {
            return Ok(());
        }
        if running == Some(AtFailureLimit::Kept) {
            client.cancel_waiting(run.open_tasks()).await?;
            tokio::select! {
                completed = run.complete(output) => return completed,
                () = interrupt.received() => {}
            }
        }
        let hint = exit_hint(&output.printer.progress);
        let cancel = async {
            client.stop(run.open_tasks()).await?;
            run.complete(output).await
        };
        tokio::select! {
            cancelled = cancel => cancelled?,
            () = wait_for_silence(client), if self.master_use == MasterUse::Shared => {
                eprintln!(" the master does not answer, so the tasks of this run stay in its queue");
            }
            () = interrupt.received() => {}
            () = hint => {}
        }
        Ok(())
    }

    /// Updates the progress display.
    async fn show_progress(&mut self) {
        if self.output.printer.progress.needs_status() {
            self.update_status().await;
        }
        if self.explains_waiting && self.output.printer.progress.elapsed() > HINT_DELAY {
            self.explains_waiting = false;
            self.explain_waiting().await;
        }
        self.output
            .printer
            .progress
            .show(&self.output.printer.tally, self.client.sent_file_bytes());
    }

    /// Prints what the first task waits for, if no task has ended yet.
    async fn explain_waiting(&mut self) {
        let Some((first, _)) = self.run.open_tasks().first().copied() else {
            return;
        };
        if self.output.printer.tally.done() > 0 {
            return;
        }
        if let Ok(Ok(history)) =
            timeout(STATUS_TIMEOUT, self.client.explanation(ExplainSubject::Task(first))).await
            && let Some(line) = history.last().filter(|line| line.may_wait())
        {
            let mut newest_first = history.iter().rev();
            let loss_reason = newest_first.find_map(|line| line.loss_text());
            if loss_reason.is_none() && line.is_leased() {
                return;
            }
            let loss_note = loss_reason
                .map(|loss_reason| format!("; an earlier attempt was lost: {loss_reason}"));
            let loss_note = loss_note.unwrap_or_default();
            self.output.printer.progress.clear();
            eprintln!(
                " nothing has ended yet: {}{}",
                escape_control(&line.to_string()),
                escape_control(&loss_note)
            );
        }
    }

    /// Fetches the master's status for the progress display. Does nothing on a timeout.
    async fn update_status(&mut self) {
        if let Ok(Ok(mut status)) = timeout(STATUS_TIMEOUT, self.client.status()).await {
            if self.master_use == MasterUse::Shared {
                // Discard the lost-attempt counts, because a shared master includes other runs in
                // them.
                status.losses.clear();
            }
            self.run.update_slots(&status);
            let has_idle_slots = status
                .links
                .iter()
                .any(|link| link.is_below && u64::from(link.leased) < u64::from(link.slots));
            let may_be_blocked = has_idle_slots && status.tasks.waiting > 0;
            self.output.printer.tally.update_status(status);
            if may_be_blocked
                && let Ok(blocked) = timeout(STATUS_TIMEOUT, find_blocked(self.client)).await
                && let Some((_, reason)) = blocked.into_iter().next()
            {
                self.output.printer.tally.set_blocked_reason(reason);
            }
        }
    }
}

/// Completes once a status request goes unanswered for `SILENCE_TIMEOUT`.
async fn wait_for_silence(client: &Client) {
    loop {
        sleep(EXIT_HINT_DELAY).await;
        if timeout(SILENCE_TIMEOUT, client.status()).await.is_err() {
            return;
        }
    }
}

/// Prints, after a delay, that the command is waiting for running tasks. Never completes.
fn exit_hint(progress: &ProgressPrinter) -> impl Future<Output = ()> + use<> {
    let is_silent = progress.is_silent();
    async move {
        sleep(EXIT_HINT_DELAY).await;
        if !is_silent {
            eprintln!(" waiting for the running tasks to exit; Ctrl-C again kills them");
        }
        std::future::pending::<()>().await;
    }
}

/// Timeout for a status request. It allows for the master querying its foremen (`FAN_OUT_TIMEOUT`).
const STATUS_TIMEOUT: Duration = Duration::from_millis(800);
/// How long an interrupted run waits for an unresponsive master.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait before explaining why no task has finished, or that the master is unreachable.
const HINT_DELAY: Span = Span::secs(5);
/// Delay before printing that the command is waiting for running tasks.
const EXIT_HINT_DELAY: Duration = Duration::from_secs(1);
/// How often to poll a shared master's slot count while tasks are held back.
const SLOTS_INTERVAL: Duration = Duration::from_secs(10);
