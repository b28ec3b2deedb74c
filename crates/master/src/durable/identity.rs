//! The durable history that keeps task and attempt numbers unambiguous across restarts and restores
//! (M11 in `docs/reference/guarantees.md`).
//!
//! A master may start from a copy of the state, for example a backup. It then does not know what
//! the original master did after the copy was made. Workers and foremen may hold attempts from
//! either master, so `attempts::starts` skips epochs and task numbers to keep the two apart.

use muster_proto::limits::{ISSUED_RANGES_MAX, TAKE_OVER_EPOCHS};
use muster_proto::numbering::Numbering;
use muster_proto::task_set::TaskSet;
use muster_proto::{Epoch, Incarnation, TaskId};
use serde::{Deserialize, Serialize};

use crate::{DurableState, Opened};

/// The record that follows [`Opened`] at each start. It says where this process's numbering begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewIncarnation {
    /// A random identifier of this start.
    pub incarnation: Incarnation,
    /// Identifies the journal's directory, so that a copied or moved state can be detected.
    pub location: u64,
    /// How many task numbers are skipped. Nonzero if and only if the state may be a copy.
    pub skipped_tasks: u64,
    /// The last number used for a template.
    pub template_count: u32,
}

/// What the master remembers about its earlier starts. This is part of the journal format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartHistory {
    /// The journal directory's identifier at the last start that recorded one.
    pub location: Option<u64>,
    /// The epoch of the last start on a copied state.
    pub copy_epoch: Epoch,
    /// Inclusive ranges of *foreign* epochs, which neither this master nor the original master has
    /// used. An attempt from a foreign epoch is rejected, because it comes from a third master that
    /// was started from another copy.
    pub foreign_epochs: Vec<(Epoch, Epoch)>,
}

impl DurableState {
    /// Returns the journal directory's identifier at the last start.
    pub fn location(&self) -> Option<u64> {
        self.starts.location
    }

    /// Returns whether an attempt from the earlier `epoch` is valid for `task`. The task number
    /// must have meant the same task then, with the same inputs.
    pub(crate) fn accepts_earlier_attempt(&self, task: TaskId, epoch: Epoch) -> bool {
        let number_range = self.numbering.range_of(task);
        let mut foreign = self.starts.foreign_epochs.iter();
        // Suppose that the task still waited for another task's output when the state was copied.
        // The original master and this master may since have accepted different versions of that
        // output. An attempt that the original master started may thus have read the wrong input.
        let may_have_other_inputs =
            epoch < self.starts.copy_epoch && self.dependent_in_copy.contains(task);
        number_range.is_some_and(|range| range.epoch <= epoch)
            && !foreign.any(|(first, last)| (*first..=*last).contains(&epoch))
            && !may_have_other_inputs
    }

    /// Returns whether an unfinished task's inputs may still change. This is the case if the task
    /// waits for other tasks, or reads another task's output that is stored at a site. If the site
    /// loses that file, the file is recomputed, possibly with different contents.
    fn may_get_other_inputs(&self, task: TaskId) -> bool {
        let received = self.open.get(&task).map_or(&[][..], |open| open.body.made_inputs());
        let mut digests =
            received.iter().flat_map(|received| &received.files).map(|input| input.file.digest);
        self.is_dependent(task)
            || digests.any(|digest| {
                self.lineage.maker(digest).is_some() || self.lineage.is_being_recomputed(digest)
            })
            || received.iter().any(|input| self.recomputed.new_version_of(input).is_some())
    }

    pub(crate) fn begin_epoch(&mut self, opened: Opened) {
        if self.epoch == Epoch(0) {
            self.numbering = Numbering::consecutive(opened.master, 0);
        }
        self.master = opened.master;
        self.submitters.forget_after(self.numbering.last_used);
        // The original master is assumed to restart at most `TAKE_OVER_EPOCHS` times after a copy.
        self.advance_epoch(opened.epoch, TAKE_OVER_EPOCHS);
    }

    /// Advances to `epoch`, and records which of the skipped epochs are foreign.
    ///
    /// For example, a backup from epoch 5 is started at epoch 100, and `restarts_max` is 10. The
    /// original master may have restarted after the backup, adding one to its epoch each time, so
    /// epochs 6 to 15 are taken to be its own. Epochs 16 to 99 are foreign.
    pub(crate) fn advance_epoch(&mut self, epoch: Epoch, restarts_max: u32) {
        let first_foreign = Epoch(self.epoch.0.saturating_add(restarts_max + 1));
        let foreign = &mut self.starts.foreign_epochs;
        if first_foreign < epoch {
            foreign.push((first_foreign, Epoch(epoch.0 - 1)));
        }
        if foreign.len() > ISSUED_RANGES_MAX {
            // Bound the list by merging the two oldest ranges.
            let (first, _) = foreign[0];
            let (_, last) = foreign.remove(1);
            foreign[0] = (first, last);
        }
        self.epoch = epoch;
    }

    pub(crate) fn begin_incarnation(&mut self, new: NewIncarnation) {
        self.numbering.incarnation = new.incarnation;
        self.numbering.last_used.0 += new.skipped_tasks;
        self.template_count = new.template_count;
        self.starts.location = Some(new.location);
        // `dependent_in_copy` lists the tasks whose inputs were not final when the state was
        // copied. Drop the ranges that have finished. If this start is from a copy, add the tasks
        // whose inputs are not final now.
        let old_ranges = self.dependent_in_copy.ranges();
        let unfinished_ranges =
            old_ranges.filter(|(first, last)| self.open.count(*first..=*last) > 0);
        let mut dependent: TaskSet = unfinished_ranges.collect();
        if new.skipped_tasks > 0 {
            self.starts.copy_epoch = self.epoch;
            let not_final = self.open.keys().filter(|task| self.may_get_other_inputs(*task));
            dependent.extend(not_final.map(|task| (task, task)));
        }
        self.dependent_in_copy = dependent;
    }
}
