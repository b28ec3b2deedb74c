//! The durable facts that give each task number and attempt number one meaning (M11).
//!
//! A copy of a master's state does not know what the original did after the copy. Children may
//! hold attempts of either. `starts` chooses the numbers that keep the two apart.

use muster_proto::limits::{ISSUED_RANGES_MAX, TAKE_OVER_EPOCHS};
use muster_proto::numbering::Numbering;
use muster_proto::task_set::TaskSet;
use muster_proto::{Epoch, Incarnation, TaskId};
use serde::{Deserialize, Serialize};

use crate::{DurableState, Opened};

/// The record that follows [`Opened`] at each start: where the numbers of this process begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewIncarnation {
    /// A random identifier of this start.
    pub incarnation: Incarnation,
    /// Identifies the directory of the journal.
    pub location: u64,
    /// How many task numbers are skipped. Nonzero if and only if the state may be a copy.
    pub skipped_tasks: u64,
    /// New templates get the numbers after this one.
    pub template_count: u32,
}

/// The earlier starts of a master. A part of the journal's format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartHistory {
    /// Identifies the directory of the journal at the last start that recorded it.
    pub location: Option<u64>,
    /// The epoch of the last start on a copied state.
    pub copy_epoch: Epoch,
    /// Inclusive ranges of epochs that only take-overs from other copies can have used.
    pub foreign_epochs: Vec<(Epoch, Epoch)>,
}

impl DurableState {
    /// Identifies the directory of the journal at the last start.
    pub fn location(&self) -> Option<u64> {
        self.starts.location
    }

    /// Whether an attempt from an earlier `epoch` ran the same task, with the same inputs, that the
    /// number `task` denotes in this state.
    pub(crate) fn accepts_earlier_attempt(&self, task: TaskId, epoch: Epoch) -> bool {
        let issued = self.numbering.range_of(task);
        let mut foreign = self.starts.foreign_epochs.iter();
        // The original master may have run the task with different results of its predecessors.
        let has_other_inputs =
            epoch < self.starts.copy_epoch && self.dependent_in_copy.contains(task);
        issued.is_some_and(|range| range.epoch <= epoch)
            && !foreign.any(|(first, last)| (*first..=*last).contains(&epoch))
            && !has_other_inputs
    }

    /// Whether the inputs of an open task are not final: it waits for others, or reads an output
    /// that is computed again if its site loses it.
    fn may_get_other_inputs(&self, task: TaskId) -> bool {
        let made = self
            .open
            .get(&task)
            .map_or(&[][..], |open| open.body.made_inputs());
        let mut digests = made
            .iter()
            .flat_map(|made| &made.files)
            .map(|input| input.file.digest);
        self.is_dependent(task)
            || digests.any(|digest| {
                self.lineage.maker(digest).is_some() || self.lineage.is_pending(digest)
            })
            || made
                .iter()
                .any(|input| self.recomputed.update(input).is_some())
    }

    pub(crate) fn begin_epoch(&mut self, opened: Opened) {
        if self.epoch == Epoch(0) {
            self.numbering = Numbering::consecutive(opened.master, 0);
        }
        self.master = opened.master;
        self.submitters.forget_after(self.numbering.last_used);
        self.advance_epoch(opened.epoch, TAKE_OVER_EPOCHS);
    }

    /// Advances to `epoch`. The first `restarts` skipped epochs may belong to restarts of the
    /// original master, and the rest are recorded as foreign.
    pub(crate) fn advance_epoch(&mut self, epoch: Epoch, restarts: u32) {
        let first_foreign = Epoch(self.epoch.0.saturating_add(restarts + 1));
        let foreign = &mut self.starts.foreign_epochs;
        if first_foreign < epoch {
            foreign.push((first_foreign, Epoch(epoch.0 - 1)));
        }
        if foreign.len() > ISSUED_RANGES_MAX {
            foreign[0].1 = foreign.remove(1).1;
        }
        self.epoch = epoch;
    }

    pub(crate) fn begin_incarnation(&mut self, new: NewIncarnation) {
        self.numbering.incarnation = new.incarnation;
        self.numbering.last_used.0 += new.skipped_tasks;
        self.template_count = new.template_count;
        self.starts.location = Some(new.location);
        let earlier = self.dependent_in_copy.ranges();
        let open = earlier.filter(|(first, last)| self.open.count(*first..=*last) > 0);
        let mut dependent: TaskSet = open.collect();
        if new.skipped_tasks > 0 {
            self.starts.copy_epoch = self.epoch;
            let waiting = self
                .open
                .keys()
                .filter(|task| self.may_get_other_inputs(*task));
            dependent.extend(waiting.map(|task| (task, task)));
        }
        self.dependent_in_copy = dependent;
    }
}
