//! The files that tasks and users still need from the master's store, and what their loss changes.

use std::collections::BTreeSet;
use std::fmt;

use muster_proto::outcome::{Failure, OWN_OUTPUT, Outcome, OutcomeKind};
use muster_proto::{Digest, RelPath, TaskId};

use crate::DurableState;
use crate::durable::state::for_each_file;

/// An input of an open task, or a file of an undelivered outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NeededFile {
    pub digest: Digest,
    /// `None` for an input that several tasks share.
    pub task: Option<TaskId>,
    /// `None` for stdout or stderr.
    pub name: Option<RelPath>,
}

impl fmt::Display for NeededFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name.as_ref().map_or("the printed output", RelPath::as_str))?;
        self.task.map_or(Ok(()), |task| write!(f, " of task {}", task.0))
    }
}

impl DurableState {
    /// Returns the files that only the master's store can supply. A file is listed once per use.
    pub fn needed_files(&self) -> impl Iterator<Item = NeededFile> {
        let shared = self.templates.values().flat_map(|shared| shared.template.files());
        let own = self.open.iter().flat_map(|(task, open)| {
            open.body.submitted_files().map(move |input| (Some(task), input))
        });
        let inputs = shared.map(|input| (None, input)).chain(own).map(|(task, input)| NeededFile {
            digest: input.file.digest,
            task,
            name: Some(input.name.clone()),
        });
        let outputs = self.undelivered_files().map(|(task, digest)| {
            let mut outputs = self.outputs_of(task).into_iter().flatten();
            let output = outputs.find(|output| output.file.digest == digest);
            NeededFile { digest, task: Some(task), name: output.map(|output| output.name.clone()) }
        });
        inputs.filter(|input| !self.site_outputs.contains_key(&input.digest)).chain(outputs)
    }

    /// Returns the stored files that users have yet to download, each with its task.
    pub(crate) fn undelivered_files(&self) -> impl Iterator<Item = (TaskId, Digest)> {
        self.undelivered.by_task().iter().flat_map(|(task, outcome)| {
            let pack = self.packed_streams.get(&task).copied();
            outcome.files_for_user().chain(pack).map(move |digest| (task, digest))
        })
    }

    /// Returns the files of the delivered outcomes that are held for a repeated submit of their keys.
    pub(crate) fn files_of_keys(&self) -> impl Iterator<Item = (TaskId, Digest)> {
        let held = self.keys.iter().filter_map(|(task, entry)| Some((task, entry.held.as_ref()?)));
        held.flat_map(|(task, outcome)| {
            let outputs = super::undelivered::outputs_of(outcome).into_iter().flatten();
            outputs.filter_map(move |output| Some((task, output.stored_for_user()?)))
        })
    }

    /// Removes a lost file from an undelivered outcome.
    pub(crate) fn lose_output(&mut self, task: TaskId, digest: Digest) {
        let Some(changed) = self.outcome_without(task, digest) else {
            return;
        };
        if let Some(outcome) = self.undelivered.remove(&task) {
            for_each_file(&outcome, |digest| self.remove_reference(digest));
        }
        if self.packed_streams.get(&task) == Some(&digest) {
            self.packed_streams.remove(&task);
            self.remove_reference(digest);
        }
        self.keys.forget_success(task);
        self.keep_outcome(changed);
    }

    /// Returns the tasks that fail by losing `files`, each with the name of its first lost output.
    pub(crate) fn failures_by_loss(&self, files: &[(TaskId, Digest)]) -> Vec<(TaskId, RelPath)> {
        let mut seen = BTreeSet::new();
        let failure_of = |&(task, digest): &(TaskId, Digest)| {
            let was_done = self.undelivered.get(&task)?.is_done();
            if let OutcomeKind::Ran { ran, .. } = self.outcome_without(task, digest)?.kind
                && let Err(Failure::OutputGone(OWN_OUTPUT, name)) = &ran.result
            {
                return (was_done && seen.insert(task)).then(|| (task, name.clone()));
            }
            None
        };
        files.iter().filter_map(failure_of).collect()
    }

    fn outcome_without(&self, task: TaskId, digest: Digest) -> Option<Outcome> {
        let mut outcome = self.undelivered.get(&task)?.into_owned();
        if self.packed_streams.get(&task) == Some(&digest) {
            outcome.lose_streams();
        }
        outcome.lose_file(digest);
        Some(outcome)
    }
}
