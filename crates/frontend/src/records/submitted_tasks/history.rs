//! Finds tasks that this computer submitted to a project but that the project's master no longer
//! has. The id of a lost task must not be mistaken for the id of another task (guarantee M11).
//!
//! Tasks are lost when a master is restored from a backup, or when the project is recreated, which
//! gives it a new master id under the same name.

use muster_proto::diagnostic::CommandError;
use muster_proto::numbering::Numbering;
use muster_proto::task_set::TaskSet;

use super::{SubmitRange, SubmittedTasks};

/// The tasks that this computer has submitted to one project name.
#[derive(Debug)]
pub struct SubmitHistory<'a> {
    numbering: &'a Numbering,
    current: SubmittedTasks,
    /// The tasks of earlier masters with the same name, most recent first.
    former: Vec<SubmittedTasks>,
}

/// Lost tasks for which the user has received neither an outcome nor a report of the loss.
#[derive(Debug, Default)]
pub struct UnreportedLosses {
    /// Lost tasks of the master that received the last submit.
    pub latest: TaskSet,
    /// Lost tasks of the masters that had the project's name before it.
    pub earlier: TaskSet,
}

impl<'a> SubmitHistory<'a> {
    /// Reads the submits to project `name`. `numbering` lists the task ids that its current master
    /// has issued.
    ///
    /// # Errors
    /// Fails if a file exists and cannot be read.
    pub fn read(name: &str, numbering: &'a Numbering) -> Result<SubmitHistory<'a>, CommandError> {
        let mut former = SubmittedTasks::of_name(name)?;
        let current = former
            .extract_if(.., |index| index.master == numbering.master)
            .next();
        let current = current.map_or_else(|| SubmittedTasks::read(numbering.master), Ok)?;
        former.retain(|index| !index.submit_ranges.is_empty());
        Ok(SubmitHistory {
            numbering,
            current,
            former,
        })
    }

    /// Returns the ids of the lost tasks, except ids that a newer submit from this computer has
    /// reused.
    ///
    /// For example, a project with tasks 1 to 10 is recreated, and this computer submits tasks 1 to
    /// 3 to the new master. The result is then 4 to 10, until that loss has been reported.
    pub fn lost(&self) -> TaskSet {
        let (latest, earlier) = self.latest_and_earlier();
        let submit_ranges = self.current.submit_ranges.values();
        let surviving: TaskSet = submit_ranges
            .flat_map(|submit_range| submit_range.surviving(self.numbering))
            .collect();
        let unreported = earlier.iter().flat_map(|tasks| {
            let submit_ranges = tasks.submit_ranges.values();
            submit_ranges
                .flat_map(|submit_range| tasks.unreported_losses(submit_range, self.numbering))
        });
        let submitted = latest
            .submit_ranges
            .values()
            .map(|submit_range| submit_range.range);
        submitted
            .chain(unreported)
            .flat_map(|range| surviving.absent_in(range))
            .collect()
    }

    /// Returns the lost tasks in `category`.
    pub fn lost_of_category(&self, category: &str) -> TaskSet {
        let is_in_category =
            |submit_range: &&SubmitRange| submit_range.description.category == category;
        let submit_ranges = self
            .latest_and_earlier()
            .0
            .submit_ranges
            .values()
            .filter(is_in_category);
        submit_ranges
            .flat_map(|submit_range| submit_range.lost(self.numbering))
            .collect()
    }

    /// Returns the lost tasks that no command has reported yet, and marks them as reported.
    pub fn take_unreported_losses(&self) -> UnreportedLosses {
        let take = |tasks: &SubmittedTasks, lost: &mut TaskSet| {
            for submit_range in tasks.submit_ranges.values() {
                let unreported = tasks.unreported_losses(submit_range, self.numbering);
                lost.extend(unreported.iter().copied());
                tasks.append_reported(submit_range.incarnation, unreported);
            }
        };
        let (latest, earlier) = self.latest_and_earlier();
        let mut losses = UnreportedLosses::default();
        take(latest, &mut losses.latest);
        for tasks in earlier {
            take(tasks, &mut losses.earlier);
        }
        losses
    }

    /// Records that the loss of these tasks has been reported to the user.
    pub fn mark_loss_reported(&self, task_ids: &TaskSet) {
        for tasks in self.former.iter().chain([&self.current]) {
            for submit_range in tasks.submit_ranges.values() {
                let lost = tasks
                    .unreported_losses(submit_range, self.numbering)
                    .into_iter();
                let reported = lost.flat_map(|range| task_ids.present_in(range));
                tasks.append_reported(submit_range.incarnation, reported.collect());
            }
        }
    }

    /// Returns the tasks of the master that received the last submit, and the tasks of the masters
    /// before it. The last submit went to the current master, unless nothing has been submitted
    /// since the project was recreated.
    fn latest_and_earlier(&self) -> (&SubmittedTasks, &[SubmittedTasks]) {
        match self.former.split_first() {
            Some(split) if self.current.submit_ranges.is_empty() => split,
            Some(_) | None => (&self.current, &self.former),
        }
    }
}
