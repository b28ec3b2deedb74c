//! Waits for task outcomes. All commands and libraries receive their results through
//! `OutcomeWatch`.
//!
//! A master is either exclusive to this command or shared with others. On a shared master, another
//! command may collect an outcome first. The task is then reported as *taken*, so that the caller
//! does not wait forever. The watch periodically checks for taken tasks.

use std::time::Duration;

use muster_proto::TaskId;
use muster_proto::limits::RANGES_MAX;
use muster_proto::outcome::Outcome;
use muster_proto::task_set::TaskSet;
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};

use super::{Client, ClientError, OutcomeStream, TaskRange};
use crate::MasterUse;

/// Waits for a growing set of tasks. Each task is reported once, either with its outcome or as
/// taken.
///
/// The caller downloads the files of outcomes, and then calls [`Client::mark_delivered`]. A client
/// serves one watch at a time.
#[derive(Debug)]
pub struct OutcomeWatch<'a> {
    client: &'a Client,
    master_use: MasterUse,
    /// The tasks that have not been reported to the caller yet.
    awaited: TaskSet,
    /// The part of `awaited` that the client has asked the master to send. It may be smaller,
    /// because one request holds at most `RANGES_MAX` ranges.
    subscribed: TaskSet,
    stream: Option<OutcomeStream>,
    /// Whether the subscription must be renewed.
    needs_resubscribe: bool,
    /// Outcomes of tasks that the caller has not added yet. An outcome can arrive before the reply
    /// to its submit.
    early_outcomes: Vec<Outcome>,
    is_taken_check_due: bool,
    check_timer: Interval,
}

/// A batch of tasks for which the wait has ended.
#[derive(Debug, Default)]
pub struct WatchedOutcomes {
    pub outcomes: Vec<Outcome>,
    /// Tasks whose outcomes will never arrive, because they are already marked as delivered. Either
    /// another command has collected them, or they were submitted as batch jobs, whose outcomes the
    /// master marks itself because no user waits for them.
    pub taken: TaskSet,
}

impl<'a> OutcomeWatch<'a> {
    /// Creates an empty watch.
    pub fn new(client: &'a Client, master_use: MasterUse) -> OutcomeWatch<'a> {
        let mut check_timer = interval(CHECK_INTERVAL);
        check_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        check_timer.reset();
        OutcomeWatch {
            client,
            master_use,
            awaited: TaskSet::default(),
            subscribed: TaskSet::default(),
            stream: None,
            needs_resubscribe: true,
            early_outcomes: Vec::new(),
            is_taken_check_due: false,
            check_timer,
        }
    }

    /// Creates a watch for `tasks` on a shared master.
    pub fn of(client: &'a Client, tasks: impl IntoIterator<Item = TaskRange>) -> OutcomeWatch<'a> {
        let mut watch = OutcomeWatch::new(client, MasterUse::Shared);
        watch.add(tasks);
        watch
    }

    /// Adds tasks to the watch.
    pub fn add(&mut self, tasks: impl IntoIterator<Item = TaskRange>) {
        for range in tasks {
            self.awaited.insert_range(range);
            self.needs_resubscribe |= self.master_use == MasterUse::Shared;
        }
    }

    /// Renews the subscription on the next wait. Call this if received outcomes will not be marked
    /// as delivered. The master sends only a limited number of unmarked outcomes, so they would
    /// otherwise block later outcomes.
    pub fn leave_undelivered(&mut self) {
        self.needs_resubscribe = true;
    }

    /// Returns whether all tasks have been reported.
    pub fn is_complete(&self) -> bool {
        self.awaited.is_empty()
    }

    /// Waits until at least one task has an outcome or is taken. Never returns if the watch is
    /// empty. Cancel safe.
    ///
    /// # Errors
    /// Fails if the master has lost the tasks, refuses the request, or is permanently unreachable.
    pub async fn next(&mut self) -> Result<WatchedOutcomes, ClientError> {
        loop {
            let arrivals = self.step().await?;
            if !arrivals.outcomes.is_empty() || !arrivals.taken.is_empty() {
                return Ok(arrivals);
            }
        }
    }

    /// Waits for the next batch of outcomes. Returns `None` if all remaining tasks are taken.
    ///
    /// # Errors
    /// Returns the same errors as [`OutcomeWatch::next`].
    pub async fn next_outcomes(&mut self) -> Result<Option<Vec<Outcome>>, ClientError> {
        while !self.is_complete() {
            let outcomes = self.next().await?.outcomes;
            if !outcomes.is_empty() {
                return Ok(Some(outcomes));
            }
        }
        Ok(None)
    }

    /// Handles one frame, timer tick or check for taken tasks. The result may be empty.
    async fn step(&mut self) -> Result<WatchedOutcomes, ClientError> {
        let is_shared = self.master_use == MasterUse::Shared;
        if self.early_outcomes.iter().any(|outcome| self.awaited.contains(outcome.task)) {
            let early = std::mem::take(&mut self.early_outcomes);
            return Ok(self.accept(early));
        }
        if is_shared && self.is_complete() {
            return std::future::pending().await;
        }
        if self.needs_resubscribe || is_shared && self.subscribed.is_empty() {
            self.subscribe().await?;
        }
        let Some(stream) = &mut self.stream else {
            return Ok(WatchedOutcomes::default());
        };
        if self.is_taken_check_due && stream.receiver.is_empty() {
            return self.find_taken().await;
        }
        let frame = tokio::select! {
            frame = stream.next() => frame?,
            _ = self.check_timer.tick(), if is_shared => {
                self.is_taken_check_due = true;
                return Ok(WatchedOutcomes::default());
            }
        };
        let Some(frame) = frame else {
            self.needs_resubscribe = true;
            return Ok(WatchedOutcomes::default());
        };
        let arrivals = self.accept(frame.outcomes);
        // `frame.open` counts the outcomes that the master has yet to send. If it is 0, the tasks
        // left in `subscribed` must have been taken. But a frame of an earlier subscription counts
        // other tasks, so ask the master.
        if is_shared && frame.open == 0 && !self.subscribed.is_empty() {
            self.is_taken_check_due = true;
        }
        Ok(arrivals)
    }

    /// Subscribes to the awaited tasks now, instead of in the next call of [`OutcomeWatch::next`].
    ///
    /// # Errors
    /// Returns the same errors as [`OutcomeWatch::next`].
    pub async fn subscribe(&mut self) -> Result<(), ClientError> {
        let ranges: Vec<TaskRange> = match self.master_use {
            MasterUse::Exclusive => vec![(TaskId(1), TaskId(u64::MAX))],
            MasterUse::Shared => self.awaited.ranges().take(RANGES_MAX).collect(),
        };
        self.stream = Some(self.client.watch(ranges.clone()).await?);
        if self.master_use == MasterUse::Shared {
            self.subscribed = ranges.into_iter().collect();
        }
        self.needs_resubscribe = false;
        Ok(())
    }

    /// Returns the `outcomes` of awaited tasks, and stops waiting for those tasks.
    fn accept(&mut self, mut outcomes: Vec<Outcome>) -> WatchedOutcomes {
        let is_new = |outcome: &mut Outcome| {
            self.subscribed.remove(outcome.task);
            self.awaited.remove(outcome.task)
        };
        let new_outcomes = outcomes.extract_if(.., is_new).collect();
        match self.master_use {
            MasterUse::Exclusive => self.early_outcomes.extend(outcomes),
            // The master keeps the other outcomes, and they must not block those that are awaited.
            MasterUse::Shared => self.needs_resubscribe |= !outcomes.is_empty(),
        }
        WatchedOutcomes { outcomes: new_outcomes, ..WatchedOutcomes::default() }
    }

    /// Asks the master which of the subscribed tasks are taken.
    async fn find_taken(&mut self) -> Result<WatchedOutcomes, ClientError> {
        let reply = timeout(CHECK_TIMEOUT, self.client.pending(&self.subscribed)).await;
        let pending = reply.ok().transpose()?;
        // Outcomes that were sent before the reply are already queued, and must be handled first.
        if self.stream.iter().any(|stream| !stream.receiver.is_empty()) {
            return Ok(WatchedOutcomes::default());
        }
        self.is_taken_check_due = false;
        let taken = pending.map(|pending| self.remove_taken(&pending));
        Ok(WatchedOutcomes { taken: taken.unwrap_or_default(), ..WatchedOutcomes::default() })
    }

    /// Ends the wait for the subscribed tasks that are not `pending`, and returns them.
    fn remove_taken(&mut self, pending: &TaskSet) -> TaskSet {
        let difference = |set: &TaskSet, other: &TaskSet| -> TaskSet {
            set.ranges().flat_map(|range| other.absent_in(range)).collect()
        };
        let taken = difference(&self.subscribed, pending);
        self.subscribed = difference(&self.subscribed, &taken);
        self.awaited = difference(&self.awaited, &taken);
        taken
    }
}

/// The interval between checks for outcomes that another command has taken.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a check for taken outcomes may delay other outcomes.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
