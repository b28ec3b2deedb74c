//! Finds tasks that this computer submitted to a project but that the project's master no longer
//! has. The id of a lost task must not be mistaken for the id of another task (guarantee M11).
//!
//! Tasks are lost when a master is restored from a backup, or when the project is recreated, which
//! gives it a new master id under the same name.
//!
//! Each master that has had the name has its own index of submitted tasks. The *latest* index
//! received the last submit, and the indexes before it are *earlier*. The latest index belongs to
//! the running master, unless nothing has been submitted since the project was recreated.

use muster_proto::diagnostic::CommandError;
use muster_proto::numbering::Numbering;
use muster_proto::task_set::TaskSet;

use super::{SubmitRange, SubmittedTasks};

/// The tasks that this computer has submitted to one project name.
#[derive(Debug)]
pub struct SubmitHistory<'a> {
    numbering: &'a Numbering,
    running_master: SubmittedTasks,
    /// The masters that the project had before it was recreated, most recent first.
    replaced_masters: Vec<SubmittedTasks>,
}

/// Lost tasks for which the user has received neither an outcome nor a report of the loss.
#[derive(Debug, Default)]
pub struct UnreportedLosses {
    /// The lost tasks in the latest index.
    pub latest: TaskSet,
    /// The lost tasks in the earlier indexes.
    pub earlier: TaskSet,
}

impl<'a> SubmitHistory<'a> {
    /// Reads the submits to project `name`. `numbering` lists the task ids that its running master
    /// has issued.
    ///
    /// # Errors
    /// Fails if a file exists and cannot be read.
    pub fn read(name: &str, numbering: &'a Numbering) -> Result<SubmitHistory<'a>, CommandError> {
        let mut replaced_masters = SubmittedTasks::of_name(name)?;
        let running_master =
            replaced_masters.extract_if(.., |index| index.master == numbering.master).next();
        let running_master =
            running_master.map_or_else(|| SubmittedTasks::read(numbering.master), Ok)?;
        replaced_masters.retain(|index| !index.submit_ranges.is_empty());
        Ok(SubmitHistory { numbering, running_master, replaced_masters })
    }

    /// Returns the ids of the lost tasks, except ids that a newer submit from this computer has
    /// reused. A lost task in an earlier index is included only if its loss has not been reported.
    ///
    /// For example, a project with tasks 1 to 10 is recreated, and this computer submits tasks 1 to
    /// 3 to the new master. The result is 4 to 10, and is empty once that loss has been reported.
    pub fn lost(&self) -> TaskSet {
        let (latest, earlier) = self.latest_and_earlier();
        let submit_ranges = self.running_master.submit_ranges.values();
        let surviving: TaskSet =
            submit_ranges.flat_map(|submit_range| submit_range.surviving(self.numbering)).collect();
        let unreported = earlier.iter().flat_map(|index| {
            let submit_ranges = index.submit_ranges.values();
            submit_ranges
                .flat_map(|submit_range| index.unreported_losses(submit_range, self.numbering))
        });
        let submitted = latest.submit_ranges.values().map(|submit_range| submit_range.range);
        submitted.chain(unreported).flat_map(|range| surviving.absent_in(range)).collect()
    }

    /// Returns the lost tasks of `category` in the latest index.
    pub fn lost_of_category(&self, category: &str) -> TaskSet {
        let is_in_category =
            |submit_range: &&SubmitRange| submit_range.description.category == category;
        let submit_ranges =
            self.latest_and_earlier().0.submit_ranges.values().filter(is_in_category);
        submit_ranges.flat_map(|submit_range| submit_range.lost(self.numbering)).collect()
    }

    /// Returns the lost tasks that no command has reported yet, and marks them as reported.
    pub fn take_unreported_losses(&self) -> UnreportedLosses {
        let take = |index: &SubmittedTasks, lost: &mut TaskSet| {
            for submit_range in index.submit_ranges.values() {
                let unreported = index.unreported_losses(submit_range, self.numbering);
                lost.extend(unreported.iter().copied());
                index.append_reported(submit_range.incarnation, unreported);
            }
        };
        let (latest, earlier) = self.latest_and_earlier();
        let mut losses = UnreportedLosses::default();
        take(latest, &mut losses.latest);
        for index in earlier {
            take(index, &mut losses.earlier);
        }
        losses
    }

    /// Records that the loss of these tasks has been reported to the user.
    pub fn mark_loss_reported(&self, task_ids: &TaskSet) {
        for index in self.replaced_masters.iter().chain([&self.running_master]) {
            for submit_range in index.submit_ranges.values() {
                let lost = index.unreported_losses(submit_range, self.numbering).into_iter();
                let reported = lost.flat_map(|range| task_ids.present_in(range));
                index.append_reported(submit_range.incarnation, reported.collect());
            }
        }
    }

    fn latest_and_earlier(&self) -> (&SubmittedTasks, &[SubmittedTasks]) {
        match self.replaced_masters.split_first() {
            Some(split) if self.running_master.submit_ranges.is_empty() => split,
            Some(_) | None => (&self.running_master, &self.replaced_masters),
        }
    }
}
