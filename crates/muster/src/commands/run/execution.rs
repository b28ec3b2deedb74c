//! Executes an ensemble at a master: submits its tasks, receives their outcomes, and delivers outputs and streams.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use muster_frontend::describe::arguments::PlaceholderText;
use muster_frontend::describe::ensemble::{Ensemble, EnsembleTask};
use muster_frontend::describe::sandbox_path::local_path;
use muster_frontend::receive::destinations::Destinations;
use muster_frontend::receive::download::{TaskStreams, download};
use muster_frontend::receive::notes::RunNotes;
use muster_frontend::receive::result_places::ResultPlaces;
use muster_frontend::records::left_results::RecoveredResults;
use muster_frontend::records::resume_file::ResumeFile;
use muster_frontend::records::run_record::{RunStart, TaskEntry};
use muster_frontend::records::submitted_tasks::{RunPart, add_to_run};
use muster_frontend::submit::submit_ensemble::{
    SUBMITTED_PARTS_MAX, SubmitOptions, SubmittedPart, submit_windowed,
};
use muster_frontend::submit::task_rows::TaskRows;
use muster_frontend::{
    Client, ClientError, MasterUse, OutcomeWatch, StreamContents, WatchedOutcomes,
};
use muster_proto::diagnostic::CommandError;
use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_proto::task_set::tasks_of;
use muster_proto::wire::ExplainSubject;
use muster_proto::{Span, TaskId};
use muster_report::escape::escape_control;
use muster_transport::tasks::spawn_blocking;
use serde_json::json;
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::failure_limit::{AtFailureLimit, HaltCondition};
use super::job_log::{JobLog, JobLogEntry};
use super::progress::ProgressPrinter;
use super::result_files::ResultFiles;
use super::streams::{Streams, TaggedStreams};
use super::window::Window;
use crate::output::outcome_json;
use crate::output::{
    Tally, UnmatchedPatterns, find_blocked, print_warnings, shell_quote, stdout_error,
};
use crate::recorder::{EndRecorder, Recorder};
use crate::runtime::Interrupt;

/// The execution of an ensemble.
#[derive(Debug)]
pub struct Execution<'a> {
    /// The connection to the master.
    pub client: &'a Client,
    /// Whether the master serves this ensemble only.
    pub master_use: MasterUse,
    /// The tasks.
    pub ensemble: Arc<Ensemble>,
    /// Directory for the outputs, which may depend on the task.
    pub output_dir: PlaceholderText,
    /// The results that could not be placed.
    pub kept: muster_frontend::receive::download::KeptResults,
    /// The place where the outputs may go.
    pub places: Arc<ResultPlaces>,
    /// The patterns of outputs that have matched nothing yet.
    pub patterns: UnmatchedPatterns,
    /// The notes about files and programs that tasks have lacked or left.
    pub notes: RunNotes,
    /// Directory for long streams until they are printed.
    pub scratch: PathBuf,
    /// More failures than this end the execution.
    pub failures_max: Option<u64>,
    /// The condition under which the execution ends early.
    pub halt: Option<HaltCondition>,
    /// Has a line for each ended task.
    pub job_log: JobLog,
    /// Writes the record of the run.
    pub recorder: Arc<Mutex<Recorder>>,
    /// The number of the run, and what it is.
    pub run: u64,
    pub start: RunStart,
    /// Describes the ends of its tasks.
    pub ends: EndRecorder,
    /// Remembers the tasks at a running master that keeps no submits.
    pub resume_file: Option<ResumeFile>,
    /// Waits for the submitted tasks.
    pub watch: OutcomeWatch<'a>,
    /// The way in which the tasks' streams are printed.
    pub format: StreamFormat,
    /// The files to which they are written instead.
    pub result_files: Option<ResultFiles>,
    /// Prints the tasks' streams.
    pub streams: Streams,
    /// Shows the progress.
    pub progress: ProgressPrinter,
    /// Counts the outcomes.
    pub tally: Tally,
    /// The rows of the ensemble by task.
    pub rows: TaskRows,
    /// The tasks whose outcomes another command has taken.
    pub taken: Vec<TaskId>,
    /// Limits the open tasks.
    pub window: Window,
    /// Whether to explain why no task ends.
    pub waiting_hint: WaitingHint,
    /// The time at which the master was last connected, unless its absence was reported.
    pub connected_at: Option<Span>,
}

/// The way in which the streams of tasks are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamFormat {
    /// As the tasks wrote them.
    Plain,
    /// Each line begins with the task's arguments.
    Tagged,
    /// In a line of JSON for each task.
    Json,
}

/// Whether to explain why no task ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitingHint {
    /// It was explained, or is not wanted.
    Done,
    /// Explain it when no task has ended for some seconds.
    WhenSlow,
}

/// The result of an execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completion {
    /// Every task has an outcome.
    Complete,
    /// Too many tasks failed.
    FailureLimit,
    /// The user interrupted it.
    Interrupted,
    /// Standard output was closed, as by `| head`.
    OutputClosed,
}

impl Execution<'_> {
    /// Executes the ensemble to its end.
    ///
    /// # Errors
    /// A file cannot be read or written, or the master is gone for good.
    pub async fn run(&mut self, interrupt: &mut Interrupt) -> Result<Completion, CommandError> {
        let (client, ensemble) = (self.client, Arc::clone(&self.ensemble));
        self.fit_window().await?;
        let (sender, mut fed) = mpsc::channel(SUBMITTED_PARTS_MAX);
        let stop = watch::Sender::new(false);
        let options = SubmitOptions {
            has_digests: self.master_use == MasterUse::Shared,
            takes_results: true,
            ..SubmitOptions::default()
        };
        let feeding = submit_windowed(
            client,
            &ensemble,
            options,
            stop.subscribe(),
            sender,
            self.window.subscribe(),
        );
        let mut feeding = std::pin::pin!(feeding);
        let mut is_fed = false;
        let end = {
            let collecting = self.collect(&mut fed);
            let mut collecting = std::pin::pin!(collecting);
            loop {
                tokio::select! {
                    biased;
                    () = interrupt.received() => break Ok(Completion::Interrupted),
                    result = &mut feeding, if !is_fed => match result {
                        Ok(()) => is_fed = true,
                        Err(error) => break Err(error),
                    },
                    result = &mut collecting => break result,
                }
            }
        };
        self.progress.clear();
        let is_master_left = self.master_use == MasterUse::Shared;
        if matches!(end, Ok(Completion::Complete)) || (end.is_err() && !is_master_left) {
            return end;
        }
        // A submit in progress is finished first, so that no task stays at the master.
        stop.send_replace(true);
        if !is_fed && end.is_ok() {
            loop {
                tokio::select! {
                    result = &mut feeding => break result?,
                    Some(more) = fed.recv() => self.add_part(more)?,
                    () = interrupt.received() => return end,
                }
            }
        }
        while let Ok(more) = fed.try_recv() {
            self.add_part(more)?;
        }
        let at_limit = self.halt.map(|halt| halt.running_tasks);
        if matches!(end, Ok(Completion::FailureLimit)) && at_limit == Some(AtFailureLimit::Kept) {
            self.client.cancel_waiting(self.rows.ranges()).await?;
            tokio::select! {
                result = self.receive_rest() => return result.and(end),
                () = interrupt.received() => {}
            }
        }
        self.cancel_until_interrupt(interrupt).await?;
        end
    }

    /// Cancels the remaining tasks and waits for them, unless the user or the master is gone.
    async fn cancel_until_interrupt(
        &mut self,
        interrupt: &mut Interrupt,
    ) -> Result<(), CommandError> {
        let (hint, client) = (exit_hint(&self.progress), self.client);
        let is_shared = self.master_use == MasterUse::Shared;
        tokio::select! {
            result = self.cancel_rest() => result?,
            () = wait_for_silence(client), if is_shared => {
                eprintln!(" the master does not answer, so the tasks of this run stay in its queue");
            }
            () = interrupt.received() => {}
            () = hint => {}
        }
        Ok(())
    }

    /// Adapts the window to the limits of a running master.
    async fn fit_window(&mut self) -> Result<(), CommandError> {
        if self.master_use == MasterUse::Shared {
            self.window
                .fit_master(self.client, self.ensemble.unsubmitted_count())
                .await?;
        }
        Ok(())
    }

    /// Notes which tasks were submitted, and which cannot be.
    fn add_part(&mut self, part: SubmittedPart) -> Result<(), CommandError> {
        let warnings = self.ensemble.take_warnings();
        if !warnings.is_empty() {
            self.progress.clear();
            print_warnings(warnings);
        }
        for (row, error) in &part.unreadable {
            self.tally.count_unreadable(*row, error);
            self.streams
                .add(*row, TaggedStreams::default())
                .map_err(stdout_error)?;
        }
        if let Some(file) = &self.resume_file {
            file.add(self.client, &part, &self.ensemble)?;
        }
        self.take_up(vec![part])
    }

    /// Waits for tasks that the master has, and notes for later commands that they are of this run.
    ///
    /// # Errors
    /// The state directory cannot be written.
    pub fn take_up(&mut self, parts: Vec<SubmittedPart>) -> Result<(), CommandError> {
        if self.master_use == MasterUse::Shared {
            let tasks = parts.iter().flat_map(|part| part.numbered(&self.ensemble));
            add_to_run(self.client, RunPart::of(self.run), tasks)?;
        }
        for part in parts {
            self.watch.add(part.ranges.iter().copied());
            self.rows.add(part);
        }
        Ok(())
    }

    /// Delivers the results that a killed run has left.
    ///
    /// # Errors
    /// See [`Execution::run`].
    pub async fn deliver_left(&mut self, left: RecoveredResults) -> Result<(), CommandError> {
        let RecoveredResults {
            at,
            outcomes,
            files,
        } = left;
        let Some((first, last)) = outcomes.first().zip(outcomes.last()) else {
            return Ok(());
        };
        self.rows.add(SubmittedPart {
            at,
            ranges: vec![(first.task, last.task)],
            ..SubmittedPart::default()
        });
        self.client.put_files(&files).await?;
        self.receive(outcomes).await
    }

    /// Asks an embedded master why attempts were lost, if some were.
    pub async fn find_losses(&mut self) {
        if self.tally.retried > 0 && self.master_use == MasterUse::Exclusive {
            self.update_status().await;
        }
    }

    /// Cancels the tasks without an outcome, and receives all outcomes.
    async fn cancel_rest(&mut self) -> Result<(), CommandError> {
        let ranges = self.rows.ranges();
        if ranges.is_empty() {
            return Ok(());
        }
        self.client.stop(ranges).await?;
        self.receive_rest().await
    }

    /// Receives the outcomes of all submitted tasks.
    async fn receive_rest(&mut self) -> Result<(), CommandError> {
        self.failures_max = None;
        while !self.watch.is_complete() {
            let arrivals = self.watch.next().await?;
            self.accept(arrivals).await?;
        }
        Ok(())
    }

    /// Receives outcomes until every task has one, or too many have failed.
    async fn collect(
        &mut self,
        fed: &mut mpsc::Receiver<SubmittedPart>,
    ) -> Result<Completion, CommandError> {
        let mut tick = interval(self.progress.interval());
        let mut feeding = true;
        let mut count_slots = interval(SLOTS_INTERVAL);
        count_slots.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut pool_notes = std::pin::pin!(crate::output::print_pool_notes(self.client));
        while feeding || self.ended_count() < self.rows.submitted() {
            let needs_slots =
                self.master_use == MasterUse::Shared && self.window.holds_back(self.tally.total);
            tokio::select! {
                more = fed.recv(), if feeding => match more {
                    Some(more) => self.add_part(more)?,
                    None => feeding = false,
                },
                arrivals = self.watch.next() => self.accept(arrivals?).await?,
                _ = tick.tick() => self.show().await,
                never = &mut pool_notes, if self.master_use == MasterUse::Shared => match never {},
                _ = count_slots.tick(), if needs_slots => self.update_status().await,
            }
            self.window.advance(self.ended_count());
            if self
                .failures_max
                .is_some_and(|most| self.tally.failed > most)
            {
                return Ok(Completion::FailureLimit);
            }
            if !self.streams.is_stdout_open() {
                return Ok(Completion::OutputClosed);
            }
        }
        match self.taken.first() {
            Some(&task) => Err(ClientError::ResultTaken { task }.into()),
            None => Ok(Completion::Complete),
        }
    }

    /// Returns the number of tasks that the run no longer waits for.
    fn ended_count(&self) -> u64 {
        self.tally.done() + self.taken.len() as u64
    }

    /// Delivers outcomes, and stops waiting for the results that another command has taken.
    async fn accept(&mut self, arrivals: WatchedOutcomes) -> Result<(), CommandError> {
        for task in arrivals.taken.ranges().flat_map(tasks_of) {
            self.taken.push(task);
            if let Some(row) = self.rows.row(task) {
                self.streams
                    .add(row, TaggedStreams::default())
                    .map_err(stdout_error)?;
            }
        }
        self.receive(arrivals.outcomes).await
    }

    /// Delivers outcomes with their outputs and streams, and tells the master so.
    async fn receive(&mut self, outcomes: Vec<Outcome>) -> Result<(), CommandError> {
        if outcomes.is_empty() {
            return Ok(());
        }
        let place = |task| {
            let row = self.rows.row(task).unwrap_or_default();
            Destinations::Below(local_path(&self.ensemble.fill(&self.output_dir, row)))
        };
        let places = &self.places;
        let written = download(self.client, &self.scratch, places, &outcomes, place).await?;
        let ends = Vec::from_iter(outcomes.iter().zip(&written).filter_map(
            |(outcome, written)| {
                let end = self
                    .ends
                    .describe(&self.start, outcome, written, &self.places)?;
                Some((self.rows.row(outcome.task).unwrap_or_default(), end))
            },
        ));
        if let Some(warning) = self.client.take_restore_warning() {
            self.progress.clear();
            print_warnings([warning]);
        }
        let mut last_printed = None;
        for (outcome, mut written) in outcomes.iter().zip(written) {
            let row = self.rows.row(outcome.task).unwrap_or_default();
            let fill = |name: &str| self.ensemble.fill_output(name, row);
            self.patterns.add_filled(outcome, &written, fill);
            if let Some(files) = &self.result_files {
                files.write(&self.ensemble, row, &written, self.client.durability())?;
            }
            let lacks_program = self.add_notes(outcome, row, &written);
            if lacks_program && self.format != StreamFormat::Json {
                // A warning says it once for all tasks.
                written.stderr = StreamContents::default();
            }
            let shown = self.show_streams(outcome, row, written)?;
            let streams = [&shown.written.stderr, &shown.written.stdout];
            if let Some(last) = streams.into_iter().find_map(StreamContents::last_byte) {
                self.progress.clear();
                last_printed = Some(last);
            }
            self.streams.add(row, shown).map_err(stdout_error)?;
            let command = || self.ensemble.shown_command_of(row);
            self.tally
                .count(outcome, (!lacks_program).then_some(command));
        }
        if let Some(last) = last_printed {
            self.progress.restore(last == b'\n');
            crate::output::store_printed(self.client.durability())?;
        }
        // A resume does not print what is recorded, so a kill before this point must leave the tasks open.
        self.record(&outcomes, ends).await?;
        self.kept.keep(self.client, &self.places).await?;
        let tasks = self.kept.deliverable(&outcomes);
        if let Some(file) = &self.resume_file {
            file.add_delivered(&tasks)?;
        }
        self.client.mark_delivered(&tasks).await?;
        Ok(self.kept.check_stored(self.client)?)
    }

    /// Adds outcomes whose outputs are written to the record and the job log.
    async fn record(
        &mut self,
        outcomes: &[Outcome],
        ends: Vec<(u64, TaskEntry)>,
    ) -> Result<(), CommandError> {
        let mut unplaced = BTreeSet::new();
        self.places
            .note(|notes| unplaced.extend(notes.unplaced.iter().map(|result| result.task)));
        let row_of = |outcome: &Outcome| self.rows.row(outcome.task).unwrap_or_default();
        let logged = outcomes.iter().map(|outcome| JobLogEntry {
            number: self.ensemble.number_of(row_of(outcome)),
            command: self.ensemble.given_command_of(row_of(outcome)),
            outcome,
            lacks_output: unplaced.contains(&outcome.task),
        });
        // An interrupt may end this function while it awaits the record, so the log comes first.
        self.job_log.add(logged)?;
        for outcome in outcomes {
            self.rows.mark_ended(outcome.task);
        }
        let (recorder, ensemble) = (Arc::clone(&self.recorder), Arc::clone(&self.ensemble));
        let added = spawn_blocking(move || lock(&recorder).add(&ensemble, ends)).await;
        added.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))?;
        Ok(())
    }

    /// Adds an outcome to the notes. Returns whether a missing program is its whole failure.
    fn add_notes(&mut self, outcome: &Outcome, at: u64, written: &TaskStreams) -> bool {
        let OutcomeKind::Ran { ran, .. } = &outcome.kind else {
            return false;
        };
        let ensemble = &self.ensemble;
        let task = EnsembleTask { ensemble, at };
        let output_dir = || local_path(&ensemble.fill(&self.output_dir, at));
        self.notes.add_logs(ran, output_dir, &task);
        let Some(missing) = self.notes.add(ran, &written.stderr, &task) else {
            return false;
        };
        self.notes.name_task(&missing, outcome.task);
        missing.is_whole_failure
    }

    /// Returns what is printed of a task's streams.
    fn show_streams(
        &self,
        outcome: &Outcome,
        row: u64,
        written: TaskStreams,
    ) -> Result<TaggedStreams, CommandError> {
        if self.result_files.is_some() && self.format != StreamFormat::Json {
            return Ok(TaggedStreams::default());
        }
        let tag = match self.format {
            StreamFormat::Tagged => self.ensemble.arguments_of(row).join(" ") + "\t",
            StreamFormat::Plain | StreamFormat::Json => String::new(),
        };
        if self.format != StreamFormat::Json {
            return Ok(TaggedStreams { written, tag });
        }
        let command = shell_quote(&self.ensemble.command_of(row));
        let mut line = outcome_json(outcome, &written, Some(&command)).map_err(stdout_error)?;
        line["task"] = json!(self.ensemble.number_of(row));
        line["arguments"] = json!(self.ensemble.arguments_of(row));
        let written = TaskStreams {
            stdout: StreamContents::Memory(format!("{line}\n").into_bytes()),
            ..TaskStreams::default()
        };
        Ok(TaggedStreams { written, tag })
    }

    /// Updates the progress display.
    async fn show(&mut self) {
        self.report_absent_master();
        if self.progress.needs_status() {
            self.update_status().await;
        }
        if self.waiting_hint == WaitingHint::WhenSlow && self.progress.elapsed() > HINT_DELAY {
            self.waiting_hint = WaitingHint::Done;
            self.explain_waiting().await;
        }
        self.progress
            .show(&self.tally, self.client.sent_file_bytes());
    }

    /// Says once for each absence that the master is gone.
    fn report_absent_master(&mut self) {
        let now = self.progress.elapsed();
        if self.client.is_connected() {
            self.connected_at = Some(now);
        } else if (self.connected_at.take_if(|at| now > *at + HINT_DELAY)).is_some() {
            self.progress.clear();
            eprintln!(" the master does not answer; waiting for it, with the tasks in its queue");
        }
    }

    /// Prints what the first task waits for, if no task has ended yet.
    async fn explain_waiting(&mut self) {
        let Some((first, _)) = self.rows.ranges().first().copied() else {
            return;
        };
        if self.tally.done() > 0 {
            return;
        }
        if let Ok(Ok(history)) = timeout(
            STATUS_TIMEOUT,
            self.client.explanation(ExplainSubject::Task(first)),
        )
        .await
            && let Some(line) = history.last().filter(|line| line.may_wait())
        {
            let mut lost = history.iter().rev();
            let why = lost.find_map(|line| line.loss_text());
            let before = why.map(|why| format!("; an earlier attempt was lost: {why}"));
            let before = before.unwrap_or_default();
            self.progress.clear();
            eprintln!(
                " nothing has ended yet: {}{}",
                escape_control(&line.to_string()),
                escape_control(&before)
            );
        }
    }

    /// Asks the master for its status. A master that does not answer soon is skipped.
    async fn update_status(&mut self) {
        if let Ok(Ok(mut status)) = timeout(STATUS_TIMEOUT, self.client.status()).await {
            if self.master_use == MasterUse::Shared {
                // They include the losses of other runs.
                status.losses.clear();
            }
            self.window.update_slots(&status);
            let has_idle_slots = status
                .links
                .iter()
                .any(|it| it.is_below && u64::from(it.leased) < u64::from(it.slots));
            let may_be_blocked = has_idle_slots && status.tasks.waiting > 0;
            self.tally.update_status(status);
            if may_be_blocked
                && let Ok(blocked) = timeout(STATUS_TIMEOUT, find_blocked(self.client)).await
                && let Some((_, reason)) = blocked.into_iter().next()
            {
                self.tally.set_obstacle(reason);
            }
        }
    }
}

/// Locks the record of a run.
pub fn lock(recorder: &Mutex<Recorder>) -> MutexGuard<'_, Recorder> {
    recorder.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Completes when the master has not answered for some seconds.
async fn wait_for_silence(client: &Client) {
    loop {
        sleep(EXIT_HINT_DELAY).await;
        if timeout(SILENCE_TIMEOUT, client.status()).await.is_err() {
            return;
        }
    }
}

/// Says after a moment that running tasks are waited for. Never completes.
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

/// Time limit for a status, for which the master asks its foremen as well (`FAN_OUT_TIMEOUT`).
const STATUS_TIMEOUT: Duration = Duration::from_millis(800);
/// The time for which an interrupted run waits for a master that does not answer.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time without an outcome after which the reason is printed.
const HINT_DELAY: Span = Span::secs(5);
/// The time after which a message says that running tasks are waited for.
const EXIT_HINT_DELAY: Duration = Duration::from_secs(1);
/// The interval at which the window follows the slots of a running master.
const SLOTS_INTERVAL: Duration = Duration::from_secs(10);
