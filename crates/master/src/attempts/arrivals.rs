//! Tracks arriving results. No journal record refers to their files yet, so they are
//! reference-counted here to keep them from being deleted as unused.

use std::collections::{BTreeMap, BTreeSet};

use muster_bookkeeping::{ArrivingResult, ChildRegistry, ResultFetches};
use muster_proto::machine::Urgency;
use muster_proto::outcome::RunResult;
use muster_proto::{Digest, TaskId};

use crate::Effect;
use crate::attempts::live_tasks::{LiveTasks, TaskStage};
use crate::files::site_outputs::foreman_peer;

/// The fetches from children, and the files that arriving results need.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    /// All downloads from children, including those of outputs that were left at a site and belong
    /// to no arriving result.
    pub fetches: ResultFetches<TaskId>,
    count: u64,
    /// The number of arriving results that reference each file.
    files: BTreeMap<Digest, u32>,
    /// The files of results that have finished arriving or were dropped, since the last
    /// `take_released`.
    released: Vec<Digest>,
    /// Interrupted tasks, whose arriving result is a checkpoint. Unlike finished tasks, they keep
    /// their slot in the scheduler during the download.
    slot_holders: BTreeSet<TaskId>,
}

impl Arrivals {
    /// Returns the number of arriving results.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the number of arriving results whose tasks hold no slot.
    pub fn count_without_slot(&self) -> u64 {
        self.count - self.slot_holders.len() as u64
    }

    /// Returns the number of arriving results that reference a file.
    pub fn reference_count(&self, digest: Digest) -> u32 {
        self.files.get(&digest).copied().unwrap_or(0)
    }

    /// Takes the files that have lost a reference since the last call.
    pub fn take_released(&mut self) -> impl Iterator<Item = Digest> {
        self.released.drain(..)
    }

    pub(super) fn holds_slot(&self, task: TaskId) -> bool {
        self.slot_holders.contains(&task)
    }

    /// Notes that a task keeps its slot until [`Arrivals::end`].
    pub(super) fn hold_slot(&mut self, task: TaskId) {
        self.slot_holders.insert(task);
    }

    /// Adds a reference to each of a result's files, until [`Arrivals::end`].
    pub(super) fn begin(&mut self, run_result: &RunResult) {
        self.count += 1;
        for file in run_result.files() {
            *self.files.entry(file.digest).or_default() += 1;
        }
    }

    /// Releases the files of a result that has arrived or was dropped.
    pub(super) fn end(&mut self, task: TaskId, result: &ArrivingResult) {
        self.slot_holders.remove(&task);
        self.count -= 1;
        for file in result.ran.files() {
            self.released.push(file.digest);
            if let Some(ref_count) = self.files.get_mut(&file.digest) {
                *ref_count -= 1;
                if *ref_count == 0 {
                    self.files.remove(&file.digest);
                }
            }
        }
        self.fetches.cancel(task, result);
    }

    /// Resolves a deadlock in which partly downloaded results fill the disk, so that none can
    /// complete. One result continues, and the others are deferred. Returns the deferred results'
    /// files, which are to be deleted now and fetched again later.
    pub(super) fn defer_stuck(
        &mut self,
        tasks: &mut LiveTasks,
        children: &ChildRegistry,
    ) -> Vec<Digest> {
        let mut files_to_delete = Vec::new();
        if !self.fetches.is_stuck() {
            return files_to_delete;
        }
        for task in self.fetches.defer() {
            if let Some(TaskStage::Arriving { result, .. }) =
                tasks.get_mut(task).map(|live| &mut live.stage)
            {
                // A foreman may keep some outputs at its site. From a worker, all files are
                // downloaded.
                let files: Vec<_> = match foreman_peer(children, result.child) {
                    Some(_) => result.ran.travelling().collect(),
                    None => result.ran.files().collect(),
                };
                let digests = files.iter().map(|file| file.digest);
                // Mark all files as missing again, and delete those that were already downloaded.
                files_to_delete.extend(digests.filter(|digest| result.missing.insert(*digest)));
            }
        }
        files_to_delete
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
            // Skip a disconnected child. It reports the result again when it reconnects.
            if let Some(TaskStage::Arriving { result, .. }) = tasks.stage_of(task)
                && children.child_at(result.link).is_some()
            {
                let files = result.ran.files();
                for file in files.filter(|file| result.missing.contains(&file.digest)) {
                    self.fetches.start(result.link, file, Urgency::default(), Some(task), out);
                }
            }
        }
        has_resumed
    }
}
