//! The durable state of reserves.
//!
//! If a worker is lost during that time, the site cannot give the task a new attempt number,
//! because only the master issues those numbers. The site starts the same attempt again instead,
//! so one attempt can have several *executions*. Lost and interrupted executions are also stored
//! here, until the master has been told of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_proto::outcome::{Loss, RunResult};
use muster_proto::task::FailureLimit;
use muster_proto::task::{FileRef, Template};
use muster_proto::wire::{Assigned, DrainWindow, ReserveBatch};
use muster_proto::{AttemptId, AttemptNo, MasterId, Span, TaskId, TaskKey};
use serde::{Deserialize, Serialize};

use crate::SpoolEvent;

/// A change to one master's reserve. This is part of the journal format, so add new variants at the
/// end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReserveEvent {
    /// Records when the master was last connected, in Unix milliseconds. Creates an empty reserve
    /// if there is none.
    Contact(u64),
    /// The whole reserve has been withdrawn, or has expired.
    Dropped,
    /// Tasks enter the reserve, or replace their earlier entries.
    Added(ReserveBatch),
    /// Tasks leave the reserve.
    Removed(Vec<TaskId>),
    /// Replaces the master's drain windows: periods in which a host or site must not get its tasks.
    Drained(Vec<DrainWindow>),
    /// An execution has lost its worker.
    Lost(TaskId, AttemptNo, Loss),
    /// The master has been told of all losses so far.
    LossesReported,
    /// An interrupted execution has saved a checkpoint, from which the site continues the attempt.
    Saved(TaskId, AttemptNo, SavedExecution),
    /// Replaces the counts of failed tasks in `StoredReserve::failures`.
    Failures(Vec<(FailureLimit, u64)>),
}

/// The latest checkpoint of an attempt that the site resumes while the master is unreachable. If
/// the resumed attempt produces no result, this checkpoint is reported instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedExecution {
    /// The interrupted execution. The site has the only copy of its files.
    pub ran: Arc<RunResult>,
    /// The run time since the last checkpoint that the master knows of.
    pub unreported_time: Span,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredReserves {
    pub by_master: BTreeMap<MasterId, StoredReserve>,
    /// Why each lost execution ended. Kept after the reserve is dropped, because the losses must
    /// still be reported to the master.
    pub losses: BTreeMap<AttemptId, Vec<Loss>>,
    /// The latest checkpoint of each attempt. Like `losses`, it outlives the reserve.
    pub saved: BTreeMap<AttemptId, SavedExecution>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredReserve {
    /// When the master was last connected, in Unix milliseconds.
    pub last_contact_ms: u64,
    pub drains: Vec<DrainWindow>,
    /// How many tasks have failed, for each command that was submitted with `--max-fails`. A
    /// `FailureLimit` contains the command's ID as well as its limit.
    pub failures: BTreeMap<FailureLimit, u64>,
    pub entries: BTreeMap<TaskId, ReserveEntry>,
    /// The dependencies of the entries, as `(predecessor, successor)`.
    waiting: BTreeSet<(TaskId, TaskId)>,
}

impl StoredReserve {
    fn insert(&mut self, entry: ReserveEntry) {
        self.remove(entry.assigned.task);
        self.waiting.extend(entry.waits());
        self.entries.insert(entry.assigned.task, entry);
    }

    fn remove(&mut self, task: TaskId) {
        for wait in self.entries.remove(&task).iter().flat_map(ReserveEntry::waits) {
            self.waiting.remove(&wait);
        }
    }
}

/// A task that the site may start. The entry is kept while the task runs, in case the foreman
/// restarts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReserveEntry {
    pub assigned: Assigned,
    pub template: Arc<Template>,
}

impl ReserveEntry {
    fn waits(&self) -> impl Iterator<Item = (TaskId, TaskId)> {
        let Assigned { task, body, .. } = &self.assigned;
        body.dependencies.iter().map(|dependency| (dependency.last, *task))
    }
}

impl StoredReserves {
    /// Returns the tasks whose entries wait for `key`.
    pub fn successors_of(&self, key: TaskKey) -> impl Iterator<Item = TaskId> {
        let range = (key.task, TaskId(0))..=(key.task, TaskId(u64::MAX));
        let reserve = self.by_master.get(&key.master).into_iter();
        reserve.flat_map(move |reserve| reserve.waiting.range(range.clone())).map(|(_, task)| *task)
    }

    pub fn entry(&self, key: TaskKey) -> Option<&ReserveEntry> {
        self.by_master.get(&key.master)?.entries.get(&key.task)
    }

    /// Iterates over the entries of one master.
    pub fn entries(&self, master: MasterId) -> impl Iterator<Item = (AttemptId, &ReserveEntry)> {
        let entries = self.by_master.get(&master).into_iter().flat_map(|reserve| &reserve.entries);
        entries.map(move |(task, entry)| {
            (AttemptId::new(master, *task, entry.assigned.attempt_no), entry)
        })
    }

    /// Returns whether an earlier execution of the attempt was lost or interrupted at this site.
    pub fn has_run(&self, attempt: AttemptId) -> bool {
        self.losses.contains_key(&attempt) || self.saved.contains_key(&attempt)
    }

    /// Returns the files of all checkpoints. A file appears once per reference.
    pub fn saved_files(&self) -> impl Iterator<Item = FileRef> {
        self.saved.values().flat_map(|saved| saved.ran.files())
    }

    pub fn apply(&mut self, master: MasterId, event: &ReserveEvent) {
        match (event, self.by_master.get_mut(&master)) {
            (ReserveEvent::Contact(ms), _) => {
                self.by_master.entry(master).or_default().last_contact_ms = *ms
            }
            (ReserveEvent::Dropped, _) => drop(self.by_master.remove(&master)),
            (ReserveEvent::Added(batch), Some(reserve)) => {
                for assigned in &batch.tasks {
                    if let Some(template) = batch.templates.get(&assigned.template) {
                        reserve.insert(ReserveEntry {
                            assigned: assigned.clone(),
                            template: Arc::clone(template),
                        });
                    }
                }
            }
            (ReserveEvent::Removed(tasks), Some(reserve)) => {
                tasks.iter().for_each(|task| reserve.remove(*task))
            }
            (ReserveEvent::Failures(counts), Some(reserve)) => {
                reserve.failures = counts.iter().copied().collect()
            }
            (ReserveEvent::Drained(windows), Some(reserve)) => reserve.drains.clone_from(windows),
            (
                ReserveEvent::Added(_)
                | ReserveEvent::Removed(_)
                | ReserveEvent::Drained(_)
                | ReserveEvent::Failures(_),
                None,
            ) => {}
            (ReserveEvent::Lost(task, attempt_no, loss), _) => {
                self.losses
                    .entry(AttemptId::new(master, *task, *attempt_no))
                    .or_default()
                    .push(*loss);
            }
            (ReserveEvent::LossesReported, _) => {
                self.losses.retain(|attempt, _| attempt.key.master != master)
            }
            (ReserveEvent::Saved(task, attempt_no, saved), _) => {
                let attempt = AttemptId::new(master, *task, *attempt_no);
                // Only losses without progress in between count against the limit of restarts.
                self.losses.remove(&attempt);
                self.saved.insert(attempt, saved.clone());
            }
        }
    }

    /// Returns the records that rebuild this state after a compaction.
    pub fn to_records(&self) -> Vec<SpoolEvent> {
        let mut records = Vec::new();
        let mut add = |master, event| records.push(SpoolEvent::Reserve(master, event));
        for (master, reserve) in &self.by_master {
            add(*master, ReserveEvent::Contact(reserve.last_contact_ms));
            add(*master, ReserveEvent::Drained(reserve.drains.clone()));
            add(*master, ReserveEvent::Failures(reserve.failures.clone().into_iter().collect()));
            let entries = reserve.entries.values().cloned();
            for batch in ReserveBatch::cut(entries.map(|entry| (entry.assigned, entry.template))) {
                add(*master, ReserveEvent::Added(batch));
            }
        }
        for (AttemptId { key, attempt_no }, saved) in &self.saved {
            add(key.master, ReserveEvent::Saved(key.task, *attempt_no, saved.clone()));
        }
        for (AttemptId { key, attempt_no }, losses) in &self.losses {
            for loss in losses {
                add(key.master, ReserveEvent::Lost(key.task, *attempt_no, *loss));
            }
        }
        records
    }
}
