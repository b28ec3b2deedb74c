//! The code path that all commands use to submit tasks and deliver their results.
//!
//! A command describes its tasks in a [`RunPlan`], lets a [`Resume`] remove the tasks that are
//! already done, and gives the plan to a [`Run`]. Unfinished tasks of an earlier command are
//! adopted.
//!
//! `muster submit` only submits tasks, `muster wait` only receives results, and `muster run` does
//! both. A queue uses the same `Submitter` for its records, and the same `Delivery` for its results.
//! A [`RunPolicy`] holds the other differences between them. Nothing here prints: a
//! [`RunObserver`] gets typed events.

mod adoption;
mod delivery;
mod end_recorder;
mod events;
mod final_scan;
pub mod left_results;
mod on_done;
mod origins;
mod owners;
mod plan;
mod resume;
pub mod retry;
mod stored_outputs;
mod submitter;
mod touched_files;
mod unplaced;
mod unrecorded_tasks;
mod unstored;
mod window;

use std::convert::Infallible;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use muster_plan::ensemble::Ensemble;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::task_set::{TaskRange, TaskSet, tasks_of};
use muster_proto::wire::StatusReply;
use muster_study::dirs;
use muster_study::records::recorded_tasks::RecordedTasks;
use tokio::sync::{mpsc, watch};

use crate::places::{ResultNotes, ResultPlaces};
use crate::studies::complete_index;
use crate::submit::submit_ensemble::{SUBMITTED_PARTS_MAX, SubmittedPart};
use crate::submit::task_rows::TaskRows;
use crate::{Client, MasterUse, OutcomeWatch, WatchedOutcomes};

pub(crate) use delivery::Delivery;
pub(crate) use submitter::Submitter;
use window::Window;

pub use adoption::ReusedTask;
pub use events::{DeliveredTask, KeptAt, RunEvent, RunObserver};
pub use on_done::OnDoneTask;
pub(crate) use origins::Route;
pub use plan::RunPlan;
pub use resume::{
    LoggedEnds, PlannedStep, Reach, Resume, ResumeNotes, StepRetry, SubmittedRows, outputs_of_step,
    tasks_of_step,
};
pub use unplaced::UnplacedResults;
pub use unstored::{describe_stored_again, store_again};

/// The settings in which the commands and the libraries differ.
#[derive(Clone, Debug)]
pub struct RunPolicy {
    /// Whether the master is shared, or embedded in this command. An embedded master cannot keep a
    /// result for a later command.
    pub master_use: MasterUse,
    /// Whether to submit tasks gradually, as results arrive, so that the number of unfinished tasks
    /// stays within a limit (the *window*).
    pub is_windowed: bool,
    /// Whether new tasks are recorded. `muster exec` does not record its tasks.
    pub is_recorded: bool,
    /// False for a command that only submits, and so need not read the index of earlier tasks.
    pub receives_results: bool,
    /// The `--output-dir` of `muster wait`, which overrides the directories given at submission.
    pub output_dir: Option<PathBuf>,
    /// Whether the command lists successful tasks as well as failed tasks, and so needs their
    /// command lines from the master.
    pub lists_successes: bool,
    /// Whether the caller sends the planned tasks itself, as a queue does among its other tasks.
    pub has_own_sender: bool,
    /// Whether the caller acknowledges a result, once the application has accepted it. If not, a
    /// result is acknowledged as soon as it is recorded.
    pub acknowledges_late: bool,
    /// Whether a failed transfer ends the run, and leaves the result to the next command. If not,
    /// it fails only its task.
    pub stops_at_errors: bool,
    /// Whether an unrecorded task's result is kept if it cannot be written to its destination.
    pub keeps_unrecorded_results: bool,
    /// How often a file that the master cannot read is requested again, once a second. A command
    /// need not wait, because it can be repeated.
    pub unreadable_tries: u32,
}

impl RunPolicy {
    /// Returns the policy of the libraries.
    pub(crate) fn of_queue(master_use: MasterUse) -> RunPolicy {
        RunPolicy {
            master_use,
            has_own_sender: true,
            acknowledges_late: true,
            stops_at_errors: false,
            keeps_unrecorded_results: false,
            unreadable_tries: 30,
            ..RunPolicy::default()
        }
    }
}

impl Default for RunPolicy {
    /// Returns the policy of `muster submit`.
    fn default() -> RunPolicy {
        RunPolicy {
            master_use: MasterUse::Shared,
            is_windowed: false,
            is_recorded: true,
            receives_results: true,
            output_dir: None,
            lists_successes: false,
            has_own_sender: false,
            acknowledges_late: false,
            stops_at_errors: true,
            keeps_unrecorded_results: true,
            unreadable_tries: 0,
        }
    }
}

/// The tasks that one command submits or waits for.
///
/// The caller repeats [`Run::next`] and [`Run::handle`] until [`Run::is_complete`].
pub struct Run<'a> {
    client: &'a Client,
    watch: OutcomeWatch<'a>,
    delivery: Delivery<'a>,
    submitter: Option<Submitter>,
    sending: Sending<'a>,
    /// The batches that the master has accepted. `None` once submitting has finished.
    accepted_batches: Option<mpsc::Receiver<SubmittedPart>>,
    stop_requested: watch::Sender<bool>,
    window: Option<Window>,
    /// The number of tasks that the run no longer waits for.
    ended_count: u64,
    /// The tasks whose results another command has collected.
    pub collected_elsewhere: TaskSet,
}

/// An event from `Run::next`, to be passed to `Run::handle`.
#[derive(Debug)]
pub enum Arrival {
    /// The master has accepted a batch of tasks. `None` means that submitting has finished.
    Submitted(Option<SubmittedPart>),
    /// Tasks have ended.
    Ended(WatchedOutcomes),
}

/// The information to show the user when a run finishes.
#[derive(Debug)]
pub struct RunReport {
    /// Notes about skipped files and resource limits.
    pub notes: ResultNotes,
    /// The results that could not be written.
    pub unplaced: UnplacedResults,
}

type SendingFuture<'a> = Pin<Box<dyn Future<Output = Result<(), CommandError>> + 'a>>;

/// The upload of tasks and their inputs, which continues while results are delivered.
#[derive(Default)]
struct Sending<'a> {
    future: Option<SendingFuture<'a>>,
    error: Option<CommandError>,
}

impl Sending<'_> {
    /// Runs the upload and stores its error. Never returns, so that it can run in a `select!`
    /// beside the future that the caller is waiting for.
    async fn drive(&mut self) -> Infallible {
        if let Some(future) = &mut self.future {
            self.error = future.await.err();
            self.future = None;
        }
        std::future::pending().await
    }
}

impl<'a> Run<'a> {
    /// Creates a run without tasks. Large stdout and stderr contents are stored in `streams_dir`
    /// until they are printed.
    ///
    /// # Errors
    /// Fails if the master cannot be reached, or the records cannot be read.
    pub async fn begin(
        client: &'a Client,
        policy: RunPolicy,
        places: ResultPlaces,
        streams_dir: PathBuf,
    ) -> Result<Run<'a>, CommandError> {
        let master = client.master_id();
        let records = match (policy.master_use, policy.receives_results) {
            (MasterUse::Shared, true) => RecordedTasks::with_index(complete_index(client).await?)?,
            (MasterUse::Shared, false) => RecordedTasks::without_index(dirs::state()?, master),
            (MasterUse::Exclusive, _) => RecordedTasks::open(master)?,
        };
        Ok(Run {
            client,
            watch: OutcomeWatch::new(client, policy.master_use),
            delivery: Delivery::new(client, policy, places, records, streams_dir),
            submitter: None,
            sending: Sending::default(),
            accepted_batches: None,
            stop_requested: watch::Sender::new(false),
            window: None,
            ended_count: 0,
            collected_elsewhere: TaskSet::default(),
        })
    }

    /// Records the plan and starts submitting its tasks. A task that an earlier command left
    /// unfinished is adopted instead of submitted again.
    ///
    /// # Errors
    /// Fails if the master cannot be reached, or the record cannot be written.
    pub async fn submit(
        &mut self,
        mut plan: RunPlan,
        observer: &mut dyn RunObserver,
    ) -> Result<(), CommandError> {
        let client = self.client;
        let policy = &self.delivery.policy;
        let mut adopted = adoption::adopt(client, &mut plan, observer).await?;
        let mut window_end = watch::Sender::new(u64::MAX).subscribe();
        if policy.is_windowed {
            let window = self.window.insert(Window::new(&plan.ensemble));
            if policy.master_use == MasterUse::Shared {
                window.fit_master(client, plan.ensemble.unsubmitted_count()).await?;
            }
            window_end = window.subscribe();
        }
        // Recovered outcomes were found on this host, and can be delivered without waiting.
        let recovered = std::mem::take(&mut adopted.recovered);
        if recovered.is_empty() {
            self.watch.add(
                adopted.tasks.iter().map(|adopted_task| (adopted_task.task, adopted_task.task)),
            );
        }
        let submitter =
            self.submitter.insert(Submitter::begin(client, plan, policy, &adopted.tasks)?);
        let (sender, batches) = mpsc::channel(SUBMITTED_PARTS_MAX);
        self.sending.future = Some(Box::pin(submitter.send(
            client,
            self.stop_requested.subscribe(),
            sender,
            window_end,
        )));
        self.accepted_batches = Some(batches);
        if !recovered.is_empty() {
            let routes = self.delivery.route(&recovered, Some(submitter)).await?;
            Box::pin(self.delivery.deliver(&recovered, &routes, observer)).await?;
            recovered.iter().for_each(|outcome| submitter.rows.mark_ended(outcome.task));
            adopted.remove_saved_copies();
        }
        Ok(())
    }

    /// Adds tasks of earlier commands to those that the run waits for.
    pub async fn wait_for(&mut self, tasks: &TaskSet) -> Result<(), CommandError> {
        self.watch.add(tasks.ranges());
        self.delivery.register_origins(tasks).await
    }

    /// Waits again for tasks whose results the run has received. Call this once the run is complete.
    pub async fn wait_again(&mut self, tasks: &TaskSet) -> Result<(), CommandError> {
        debug_assert!(self.is_complete());
        // Only the records still describe these tasks, and the scan has them read again.
        self.submitter = None;
        self.delivery.scan_directories().await;
        self.wait_for(tasks).await
    }

    /// Makes results from other directories go to those directories, and not to the current one.
    pub fn keep_directories_apart(&mut self) {
        self.delivery.origins.add_current_directory();
    }

    /// Unlocks the records to which results have been added, so that they do not look like the
    /// records of running commands.
    pub async fn unlock_records(&self) {
        self.delivery.unlock_records().await;
    }

    /// Returns whether all tasks have been submitted and have ended.
    pub fn is_complete(&self) -> bool {
        self.accepted_batches.is_none() && self.watch.is_complete()
    }

    /// Waits for the next accepted batch or task outcomes. Cancel safe.
    ///
    /// # Errors
    /// Fails if the master has lost the tasks, refuses the request, or is permanently unreachable.
    pub async fn next(&mut self) -> Result<Arrival, CommandError> {
        let is_submitting = self.accepted_batches.is_some();
        tokio::select! {
            biased;
            never = self.sending.drive() => match never {},
            part = async { self.accepted_batches.as_mut()?.recv().await }, if is_submitting => Ok(Arrival::Submitted(part)),
            ended = self.watch.next() => Ok(Arrival::Ended(ended?)),
        }
    }

    /// Records submitted tasks, or delivers results.
    ///
    /// # Errors
    /// Fails if the submit has failed, a file cannot be written, or the master is permanently
    /// unreachable.
    pub async fn handle(
        &mut self,
        arrival: Arrival,
        observer: &mut dyn RunObserver,
    ) -> Result<(), CommandError> {
        match arrival {
            Arrival::Submitted(batch) => self.add_batch(batch, observer)?,
            Arrival::Ended(ended) => self.deliver(ended, observer).await?,
        }
        self.window.iter().for_each(|window| window.advance(self.ended_count));
        Ok(())
    }

    /// Handles events until the run is complete. Returns the same errors as [`Run::handle`].
    pub async fn complete(&mut self, observer: &mut dyn RunObserver) -> Result<(), CommandError> {
        while !self.is_complete() {
            let arrival = self.next().await?;
            self.handle(arrival, observer).await?;
        }
        Ok(())
    }

    /// Waits until all tasks are submitted, without receiving any results.
    ///
    /// # Errors
    /// Fails if submitting fails. The tasks that the master accepted before the error are still
    /// recorded.
    pub async fn complete_submit(
        &mut self,
        observer: &mut dyn RunObserver,
    ) -> Result<(), CommandError> {
        while let Some(batches) = &mut self.accepted_batches {
            let batch = tokio::select! {
                never = self.sending.drive() => match never {},
                batch = batches.recv() => batch,
            };
            self.add_batch(batch, observer)?;
        }
        Ok(())
    }

    /// Stops submitting after the tasks that are already in flight.
    pub fn stop_submitting(&self) {
        self.stop_requested.send_replace(true);
    }

    /// Returns the run's tasks that may still be unfinished, including adopted tasks.
    pub fn open_tasks(&self) -> Vec<TaskRange> {
        self.rows().map(TaskRows::ranges).unwrap_or_default()
    }

    /// Returns the mapping from task ids to argument rows, or `None` if the run submits nothing.
    pub fn rows(&self) -> Option<&TaskRows> {
        self.submitter.as_ref().map(|submitter| &submitter.rows)
    }

    /// Returns the number of the run's record, if it has one.
    pub fn number(&self) -> Option<u64> {
        Some(self.submitter.as_ref()?.run?.run)
    }

    /// Returns the tasks whose outcomes the run has received.
    pub fn received(&self) -> &TaskSet {
        &self.delivery.received
    }

    /// Returns whether tasks are held back by the window, which [`Run::update_slots`] may widen.
    pub fn is_held_back(&self) -> bool {
        let total = self.ensemble().map_or(0, |ensemble| ensemble.task_count());
        self.window.as_ref().is_some_and(|window| window.holds_back(total))
    }

    /// Widens the window enough to fill all slots of the federation.
    pub fn update_slots(&mut self, status: &StatusReply) {
        if let Some(window) = &mut self.window {
            window.update_slots(status);
            window.advance(self.ended_count);
        }
    }

    /// Returns what the user has to be told about the results.
    pub fn report(&self) -> RunReport {
        self.delivery.report()
    }

    /// Ends the run. If `exit` is given, also writes it as the final entry of the run's record.
    pub async fn finish(self, exit: Option<ExitCode>) -> Result<(), CommandError> {
        self.delivery.finish().await;
        self.submitter.zip(exit).map_or(Ok(()), |(mut submitter, exit)| submitter.end(exit))
    }

    fn ensemble(&self) -> Option<&Arc<Ensemble>> {
        self.submitter.as_ref().map(|submitter| &submitter.ensemble)
    }

    fn add_batch(
        &mut self,
        batch: Option<SubmittedPart>,
        observer: &mut dyn RunObserver,
    ) -> Result<(), CommandError> {
        let Some(submitter) = &mut self.submitter else {
            return Ok(());
        };
        for warning in submitter.ensemble.take_warnings() {
            observer.observe(RunEvent::Warning(warning))?;
        }
        let Some(batch) = batch else {
            self.accepted_batches = None;
            submitter.complete(self.client, self.sending.error.as_ref())?;
            return self.sending.error.take().map_or(Ok(()), Err);
        };
        if !batch.unreadable.is_empty() {
            self.ended_count += batch.unreadable.len() as u64;
            observer.observe(RunEvent::Unreadable(&submitter.ensemble, &batch.unreadable))?;
        }
        self.watch.add(batch.ranges.iter().copied());
        submitter.add(self.client, batch)
    }

    async fn deliver(
        &mut self,
        ended: WatchedOutcomes,
        observer: &mut dyn RunObserver,
    ) -> Result<(), CommandError> {
        let WatchedOutcomes { outcomes, taken } = ended;
        for task in taken.ranges().flat_map(tasks_of) {
            self.collected_elsewhere.insert(task);
            self.ended_count += 1;
            if let Some(row) = self.rows().and_then(|rows| rows.row(task)) {
                observer.observe(RunEvent::CollectedElsewhere(row))?;
            }
        }
        let count = outcomes.len();
        self.ended_count += count as u64;
        let deliver = async {
            let routes = self.delivery.route(&outcomes, self.submitter.as_ref()).await?;
            Box::pin(self.delivery.deliver(&outcomes, &routes, observer)).await
        };
        let acknowledged = tokio::select! {
            never = self.sending.drive() => match never {},
            delivered = deliver => delivered?,
        };
        if let Some(submitter) = &mut self.submitter {
            outcomes.iter().for_each(|outcome| submitter.rows.mark_ended(outcome.task));
        }
        if acknowledged < count {
            self.watch.leave_undelivered();
        }
        Ok(())
    }
}

impl std::fmt::Debug for Run<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Run").field("ended", &self.ended_count).finish_non_exhaustive()
    }
}
