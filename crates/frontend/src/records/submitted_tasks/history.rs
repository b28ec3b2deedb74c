//! Finds tasks that this computer submitted to a project but that its master no longer has (M11).
//!
//! A project that is created again has a new master id under the same name.

use muster_proto::diagnostic::CommandError;
use muster_proto::numbering::Numbering;
use muster_proto::task_set::TaskSet;

use super::{Part, SubmittedTasks};

/// The tasks that this computer has submitted under one name.
#[derive(Debug)]
pub struct SubmitHistory<'a> {
    numbering: &'a Numbering,
    present: SubmittedTasks,
    /// The tasks of the masters that had the name before, the latest first.
    former: Vec<SubmittedTasks>,
}

/// Lost tasks whose outcomes the user has not received.
#[derive(Debug, Default)]
pub struct UnreportedLosses {
    /// Lost tasks of the master that received the last submit.
    pub latest: TaskSet,
    /// Lost tasks of earlier projects with the same name.
    pub earlier: TaskSet,
}

impl<'a> SubmitHistory<'a> {
    /// Reads the submits to `name`, whose master has issued `numbering`.
    ///
    /// # Errors
    /// Fails if a file exists and cannot be read.
    pub fn read(name: &str, numbering: &'a Numbering) -> Result<SubmitHistory<'a>, CommandError> {
        let mut former = SubmittedTasks::of_name(name)?;
        let present = former
            .extract_if(.., |index| index.master == numbering.master)
            .next();
        let present = present.map_or_else(|| SubmittedTasks::read(numbering.master), Ok)?;
        former.retain(|index| !index.parts.is_empty());
        Ok(SubmitHistory {
            numbering,
            present,
            former,
        })
    }

    /// Returns the numbers that this computer last received for tasks that the master does not
    /// have.
    ///
    /// After a submit to a recreated project, the former project's tasks are included until their
    /// loss has been reported.
    pub fn lost(&self) -> TaskSet {
        let (latest, earlier) = self.split();
        let parts = self.present.parts.values();
        let kept: TaskSet = parts.flat_map(|part| part.kept(self.numbering)).collect();
        let unreported = earlier.iter().flat_map(|tasks| {
            let parts = tasks.parts.values();
            parts.flat_map(|part| tasks.unreported_losses(part, self.numbering))
        });
        let given = latest.parts.values().map(|part| part.range);
        given
            .chain(unreported)
            .flat_map(|range| kept.absent_in(range))
            .collect()
    }

    /// Returns the tasks of a category that the master lacks.
    pub fn lost_of_category(&self, category: &str) -> TaskSet {
        let is_meant = |part: &&Part| part.description.category == category;
        let parts = self.split().0.parts.values().filter(is_meant);
        parts.flat_map(|part| part.lost(self.numbering)).collect()
    }

    /// Returns the lost tasks that no command has reported yet, and marks them as reported.
    pub fn take_unreported_losses(&self) -> UnreportedLosses {
        let take = |tasks: &SubmittedTasks, lost: &mut TaskSet| {
            for part in tasks.parts.values() {
                let new = tasks.unreported_losses(part, self.numbering);
                lost.extend(new.iter().copied());
                tasks.append_reported(part.incarnation, new);
            }
        };
        let (latest, earlier) = self.split();
        let mut losses = UnreportedLosses::default();
        take(latest, &mut losses.latest);
        for tasks in earlier {
            take(tasks, &mut losses.earlier);
        }
        losses
    }

    /// Notes that the user has learned of the loss of these numbers.
    pub fn note_lost(&self, numbers: &TaskSet) {
        for tasks in self.former.iter().chain([&self.present]) {
            for part in tasks.parts.values() {
                let lost = tasks.unreported_losses(part, self.numbering).into_iter();
                let told = lost.flat_map(|range| numbers.present_in(range));
                tasks.append_reported(part.incarnation, told.collect());
            }
        }
    }

    /// Returns the tasks of the master that received the last submit, and the tasks of earlier
    /// masters.
    fn split(&self) -> (&SubmittedTasks, &[SubmittedTasks]) {
        match self.former.split_first() {
            Some(split) if self.present.parts.is_empty() => split,
            Some(_) | None => (&self.present, &self.former),
        }
    }
}
