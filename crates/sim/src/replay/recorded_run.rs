//! The tasks and outcomes of a real run, as its master's journal records them.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_master::{MasterEvent, StatePart};
use muster_proto::outcome::{Outcome, OutcomeKind, RunResult};
use muster_proto::task::{TaskBody, Template};
use muster_proto::{MasterId, Span, TaskId, TemplateId};

/// The tasks of a run and their outcomes. It has no timestamps, because a journal records none.
#[derive(Clone, Debug, Default)]
pub struct JournaledRun {
    /// The master that wrote the journal.
    pub master: MasterId,
    /// How many times the master started.
    pub start_count: u32,
    /// The submits, in order.
    pub submits: Vec<JournaledSubmit>,
    /// The outcomes of tasks that have ended.
    pub outcomes: BTreeMap<TaskId, Outcome>,
    templates: BTreeMap<TemplateId, Arc<Template>>,
}

/// Consecutively submitted tasks that share a template: their common settings, such as category and
/// resources.
#[derive(Clone, Debug)]
pub struct JournaledSubmit {
    pub template: Arc<Template>,
    /// The tasks with their ids.
    pub tasks: Vec<(TaskId, TaskBody)>,
    template_id: TemplateId,
}

impl JournaledRun {
    /// Checks that there is something to simulate.
    ///
    /// # Errors
    /// Fails if no task was submitted, or none has run.
    pub fn check_replayable(&self) -> Result<(), NotReplayable> {
        if self.submits.is_empty() {
            return Err(NotReplayable::Empty);
        }
        if self.ran().next().is_none() {
            return Err(NotReplayable::Unmeasured);
        }
        Ok(())
    }

    /// Applies the next event of the journal.
    pub fn apply(&mut self, event: MasterEvent) {
        match event {
            MasterEvent::Opened(opened) => {
                self.master = opened.master;
                self.start_count += 1;
            }
            MasterEvent::Submitted(submitted) => {
                if let Some(contents) = submitted.contents {
                    self.templates.insert(submitted.template, contents);
                }
                let numbered = (submitted.first.0..).map(TaskId).zip(submitted.tasks);
                let last = self.submits.last_mut();
                if let Some(last) = last.filter(|last| last.template_id == submitted.template) {
                    last.tasks.extend(numbered);
                } else if let Some(template) = self.templates.get(&submitted.template) {
                    self.submits.push(JournaledSubmit {
                        template: template.clone(),
                        tasks: numbered.collect(),
                        template_id: submitted.template,
                    });
                }
            }
            MasterEvent::Retried(tasks) => {
                tasks.into_iter().for_each(|(task, new)| self.retry(task, new));
            }
            MasterEvent::Accounted(outcomes) => {
                let outcomes = outcomes.into_iter();
                self.outcomes.extend(outcomes.map(|outcome| (outcome.task, outcome)));
            }
            MasterEvent::Restored(part) => self.restore(part),
            MasterEvent::Delivered(_)
            | MasterEvent::NewIncarnation(_)
            | MasterEvent::EpochRaised(_)
            | MasterEvent::TemplatesNumbered(_)
            | MasterEvent::SessionsEnded(_)
            | MasterEvent::Leased(_)
            | MasterEvent::Cleared(_)
            | MasterEvent::Kept(..)
            | MasterEvent::Freed(_)
            | MasterEvent::Dropped(_)
            | MasterEvent::Drained(_)
            | MasterEvent::SiteLinked(_)
            | MasterEvent::SiteForgotten(_)
            | MasterEvent::Reserved(..)
            | MasterEvent::Unreserved(_)
            | MasterEvent::Updated(_)
            | MasterEvent::Held(_)
            | MasterEvent::Released(_)
            | MasterEvent::LaterTasksUpdated(..)
            | MasterEvent::Used(_)
            | MasterEvent::Overlapped(_)
            | MasterEvent::OutputsLost(_)
            | MasterEvent::DataSite(..)
            | MasterEvent::Received(..)
            | MasterEvent::Checkpointed(..)
            | MasterEvent::AttemptFailed(..)
            | MasterEvent::Outdated(..)
            | MasterEvent::LeasedAhead(_)
            | MasterEvent::Amended(_)
            | MasterEvent::OutputsDropped(_)
            | MasterEvent::KeysReclaimed(_)
            | MasterEvent::KeysReleased(_)
            | MasterEvent::DataRead(..)
            | MasterEvent::StreamsPacked(..)
            | MasterEvent::Ready(_)
            | MasterEvent::SubmittedBy(..) => {}
        }
    }

    /// Applies one part of the snapshot with which a compacted journal begins. Only the tasks that
    /// were unfinished at the compaction can be recovered from it.
    fn restore(&mut self, part: StatePart) {
        match part {
            StatePart::Counters(counters) => {
                self.master = counters.master;
                // The epoch increases each time the master starts.
                self.start_count = counters.epoch.0;
            }
            StatePart::Templates(templates) => self.templates.extend(templates),
            StatePart::Open(tasks) => {
                for (task, open) in tasks {
                    if let Some(template) = self.templates.get(&open.template) {
                        self.submits.push(JournaledSubmit {
                            template: template.clone(),
                            tasks: vec![(task, open.body)],
                            template_id: open.template,
                        });
                    }
                }
            }
            StatePart::Undelivered(_)
            | StatePart::Failed(_)
            | StatePart::Retried(_)
            | StatePart::Sessions(_)
            | StatePart::SiteOutputs(_)
            | StatePart::SurplusCopies(_)
            | StatePart::Makers(..)
            | StatePart::Recomputing(_)
            | StatePart::Unused(_)
            | StatePart::Identity(..)
            | StatePart::DependentInCopy(_)
            | StatePart::Ends(_)
            | StatePart::CachedOutputs(_)
            | StatePart::Readers(_)
            | StatePart::Keys(_)
            | StatePart::KeyDirectories(_)
            | StatePart::Overlapped(_)
            | StatePart::Failures(..)
            | StatePart::Recomputed(..)
            | StatePart::Submit(_) => {}
        }
    }

    /// Adds a copy of the original task under the retry's ID, unless a task with that ID is already
    /// known.
    fn retry(&mut self, original: TaskId, retry_id: TaskId) {
        let tasks = self.submits.iter().flat_map(|submit| &submit.tasks);
        if tasks.clone().any(|(id, _)| *id == retry_id) {
            return;
        }
        let found = self.submits.iter().find_map(|submit| {
            let (_, body) = submit.tasks.iter().find(|(id, _)| *id == original)?;
            Some(JournaledSubmit {
                template: submit.template.clone(),
                tasks: vec![(retry_id, body.clone())],
                template_id: submit.template_id,
            })
        });
        self.submits.extend(found);
    }

    /// Iterates over all tasks, in order of submission, with template and outcome.
    pub fn tasks(&self) -> impl Iterator<Item = (&Template, Option<&Outcome>)> {
        self.submits.iter().flat_map(|submit| {
            let outcome = |(task, _): &(TaskId, TaskBody)| self.outcomes.get(task);
            let tasks = submit.tasks.iter();
            tasks.map(move |task| (&*submit.template, outcome(task)))
        })
    }

    /// Iterates over the tasks that have run to completion.
    pub fn ran(&self) -> impl Iterator<Item = (&Template, &Outcome, &RunResult)> {
        self.tasks().filter_map(|(template, outcome)| {
            let outcome = outcome?;
            match &outcome.kind {
                OutcomeKind::Ran { ran, .. } => Some((template, outcome, &**ran)),
                OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => None,
            }
        })
    }

    /// Returns the mean run time of each category, and of all tasks.
    pub fn mean_run_times(&self) -> (BTreeMap<&str, Span>, Span) {
        // Each sum is `(total microseconds, number of tasks)`.
        let mut sums: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        let mut overall = (0, 0);
        for (template, _, ran) in self.ran() {
            let sum = sums.entry(&template.category).or_default();
            for (us, count) in [sum, &mut overall] {
                *us += ran.measured.wall.0;
                *count += 1;
            }
        }
        let mean = |(us, count): (u64, u64)| Span(us / count.max(1));
        let means = sums.into_iter().map(|(name, sum)| (name, mean(sum)));
        (means.collect(), mean(overall))
    }
}

/// The reason why a journal cannot be replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReplayable {
    /// The journal belongs to a foreman.
    #[error("it is a foreman's journal, and only a master's journal describes the tasks")]
    Foreman,
    /// No task was submitted.
    #[error("no tasks were submitted")]
    Empty,
    /// No task has run to completion.
    #[error("no task has run to its end, so the run times are unknown")]
    Unmeasured,
}
