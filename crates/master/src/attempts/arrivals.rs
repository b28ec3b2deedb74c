//! The results whose files are being fetched. The journal does not know these files yet.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::machine::Urgency;
use muster_proto::outcome::RunResult;
use muster_proto::{Digest, TaskId};
use muster_sched::{ArrivingResult, ChildRegistry, ResultFetches};

use crate::Effect;
use crate::attempts::live_tasks::{LiveTasks, TaskStage};
use crate::files::site_outputs::foreman_peer;

/// The fetches from children, and the files that arriving results need.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    /// The downloads from children, including site outputs for which no result waits.
    pub fetches: ResultFetches<TaskId>,
    count: u64,
    /// The number of arriving results that reference each file.
    files: BTreeMap<Digest, u32>,
    /// The files of the results that have arrived or were dropped in this turn.
    released: Vec<Digest>,
    /// Tasks that keep their slot while their snapshot arrives.
    holding: BTreeSet<TaskId>,
}

impl Arrivals {
    /// Returns the number of arriving results.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the number of arriving results whose tasks hold no slot.
    pub fn count_without_slot(&self) -> u64 {
        self.count - self.holding.len() as u64
    }

    /// Returns the number of arriving results that reference a file.
    pub fn reference_count(&self, digest: Digest) -> u32 {
        self.files.get(&digest).copied().unwrap_or(0)
    }

    /// Takes the files that results have released.
    pub fn take_released(&mut self) -> impl Iterator<Item = Digest> {
        self.released.drain(..)
    }

    pub(super) fn holds_slot(&self, task: TaskId) -> bool {
        self.holding.contains(&task)
    }

    /// Notes that a task keeps its slot until [`Arrivals::end`].
    pub(super) fn hold_slot(&mut self, task: TaskId) {
        self.holding.insert(task);
    }

    /// Keeps the files of a result until [`Arrivals::end`].
    pub(super) fn begin(&mut self, ran: &RunResult) {
        self.count += 1;
        for file in ran.files() {
            *self.files.entry(file.digest).or_default() += 1;
        }
    }

    /// Releases the files of a result that has arrived, or is not wanted.
    pub(super) fn end(&mut self, task: TaskId, result: &ArrivingResult) {
        self.holding.remove(&task);
        self.count -= 1;
        for file in result.ran.files() {
            self.released.push(file.digest);
            if let Some(results) = self.files.get_mut(&file.digest) {
                *results -= 1;
                if *results == 0 {
                    self.files.remove(&file.digest);
                }
            }
        }
        self.fetches.cancel(task, result);
    }

    /// Frees space for one result if several are partly downloaded and none can complete. Returns
    /// the stored files of the other results, which are fetched again later.
    pub(super) fn defer_stuck(
        &mut self,
        tasks: &mut LiveTasks,
        children: &ChildRegistry,
    ) -> Vec<Digest> {
        let mut dropped = Vec::new();
        if !self.fetches.is_stuck() {
            return dropped;
        }
        for task in self.fetches.defer() {
            if let Some(TaskStage::Arriving { result, .. }) =
                tasks.get_mut(task).map(|live| &mut live.stage)
            {
                let files: Vec<_> = match foreman_peer(children, result.child) {
                    Some(_) => result.ran.travelling().collect(),
                    None => result.ran.files().collect(),
                };
                let digests = files.iter().map(|file| file.digest);
                dropped.extend(digests.filter(|digest| result.missing.insert(*digest)));
            }
        }
        dropped
    }

    /// Restarts the downloads of the deferred results that are next in line. Returns whether there
    /// were any.
    pub(super) fn resume_deferred(
        &mut self,
        tasks: &LiveTasks,
        children: &ChildRegistry,
        out: &mut Vec<Effect>,
    ) -> bool {
        let mut has_resumed = false;
        for task in self.fetches.take_resumed() {
            has_resumed = true;
            // A child that has lost its link reports the result again.
            if let Some(TaskStage::Arriving { result, .. }) = tasks.stage_of(task)
                && children.child_at(result.link).is_some()
            {
                let files = result.ran.files();
                for file in files.filter(|file| result.missing.contains(&file.digest)) {
                    self.fetches
                        .start(result.link, file, Urgency::default(), Some(task), out);
                }
            }
        }
        has_resumed
    }
}
