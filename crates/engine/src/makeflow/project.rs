//! Rules at the running master of a project.
//!
//! A rule is submitted as soon as those whose files it needs are. The master has the whole graph then, and it goes on when this command is
//! gone. The log says which task a rule is, so that a later run takes it over.

use muster_proto::diagnostic::CommandError;
use muster_workflow::makeflow::log::fingerprint;
use muster_workflow::makeflow::{Action, RuleFile};

use super::adoption::logged_task;
use super::engine::Engine;
use crate::jobs::{JobSource, Skipped};

impl Engine<'_> {
    /// Whether rules run at a running master.
    pub fn has_project(&self) -> bool {
        self.options.place.project().is_some()
    }

    /// Submits the rules whose missing files are made by rules that are submitted.
    pub fn submit_ahead(&mut self) -> Result<(), CommandError> {
        for number in self.graph.order() {
            let rule = &self.makeflow.rules[number as usize];
            let is_nested = matches!(rule.action, Action::Workflow { .. });
            let mut inputs = rule.inputs.iter();
            if self.schedule.is_waiting(number)
                && !rule.is_local
                && !is_nested
                && inputs.all(|input| self.is_here(input) || self.is_coming(input))
            {
                self.start(number)?;
            }
        }
        self.note_tasks()
    }

    /// Writes down which tasks rules are, as soon as the master has them: a rule may be complete before the last one is submitted.
    pub fn note_tasks(&mut self) -> Result<(), CommandError> {
        let Some(manager) = self.manager.as_ref().filter(|_| !self.task_keys.is_empty()) else {
            return Ok(());
        };
        manager.follow_ids(|new| {
            let mut lines = String::new();
            for (job, task) in new {
                let Some((number, key)) = u32::try_from(job)
                    .ok()
                    .and_then(|it| self.task_keys.remove_entry(&it))
                else {
                    continue;
                };
                let rule = &self.makeflow.rules[number as usize];
                lines += &logged_task(task, key).line(fingerprint(self.makeflow, rule));
            }
            Ok(self.log.write(&lines)?)
        })?;
        // The master has refused the others.
        self.task_keys.clear();
        Ok(())
    }

    /// The rule that makes a file and is not complete.
    fn open_maker(&self, input: &RuleFile) -> Option<u32> {
        let maker = self.graph.maker_of(self.makeflow, input.file);
        maker.filter(|maker| !self.schedule.is_complete(*maker))
    }

    fn is_here(&self, input: &RuleFile) -> bool {
        self.open_maker(input).is_none()
    }

    /// Whether a task at the project makes a file under the name that another one needs.
    fn is_coming(&self, input: &RuleFile) -> bool {
        let travels = self.shared.is_none()
            && (input.name_there.is_some() || !self.makeflow.name(input).starts_with('/'));
        let maker = self
            .open_maker(input)
            .filter(|maker| travels && self.is_at_project[*maker as usize]);
        let outputs = maker.map(|maker| &self.makeflow.rules[maker as usize].outputs);
        let mut outputs = outputs.into_iter().flatten();
        outputs.any(|output| output.file == input.file && output.name_there == input.name_there)
    }

    /// Where a job at the project gets a file.
    pub fn source_at_project(&self, input: &RuleFile) -> Option<JobSource> {
        let maker = self.open_maker(input).filter(|_| self.is_coming(input))?;
        Some(JobSource::Made(u64::from(maker)))
    }

    /// Notes that a rule has not run.
    pub fn skip(&mut self, number: u32, skipped: Skipped) {
        self.is_at_project[number as usize] = false;
        let mut needed = self.graph.needed[number as usize].iter();
        // What an earlier run has received is not here, or not as it was.
        match skipped == Skipped::Delivered && needed.all(|rule| self.schedule.is_complete(*rule)) {
            true => self.schedule.retry(number),
            false => self.schedule.hold(number),
        }
    }
}
