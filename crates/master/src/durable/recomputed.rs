//! The master's durable record of lost outputs that were recomputed with different contents.
//!
//! Suppose that task A, the producer, leaves a file at its site. Tasks B and C need that file as a
//! made input. B reads the file, the site loses it, and A runs again. If A uses random numbers, the
//! file now differs, and C gets the new version.
//!
//! Both versions have then been used, so the user is told of a *mixed input* (M10 in
//! `docs/reference/guarantees.md`).

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::limits::{FILES_PER_TASK_MAX, RECOMPUTED_TASKS_MAX};
use muster_proto::outcome::{MixedInput, ReturnedFile};
use muster_proto::task::{InputFile, MadeInput, TaskBody};
use muster_proto::wire::ChangedOutputs;
use muster_proto::{Digest, TaskId};
use serde::{Deserialize, Serialize};

/// The changed outputs, by the task that originally produced them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RecomputedOutputs(pub BTreeMap<TaskId, Recomputed>);

/// The changed outputs of one task. This is part of the journal format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recomputed {
    /// The digests of the lost versions.
    pub lost: Vec<Digest>,
    /// The outputs that the latest rerun left at its site.
    pub outputs: Vec<ReturnedFile>,
    /// The first task that read a lost version.
    ///
    /// The producer itself counts as a reader if it also sent outputs to the master. A rerun does
    /// not replace those outputs, so an old summary, for example, may not match the new data.
    pub reader: Option<TaskId>,
}

impl RecomputedOutputs {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes that the outputs of `producer` have changed, merging this with earlier changes.
    pub fn add(&mut self, producer: TaskId, new: Recomputed) {
        let entry = self.0.entry(producer).or_default();
        entry.lost.extend(new.lost);
        entry.lost.drain(..entry.lost.len().saturating_sub(FILES_PER_TASK_MAX));
        (entry.outputs, entry.reader) = (new.outputs, entry.reader.or(new.reader));
        if self.0.len() > RECOMPUTED_TASKS_MAX {
            self.0.pop_first();
        }
    }

    /// Returns the recomputed version of an input, if the input refers to lost contents.
    pub fn new_version_of(&self, made_input: &MadeInput) -> Option<MadeInput> {
        let changed = self.0.get(&made_input.producer)?;
        let is_lost = |input: &InputFile| changed.lost.contains(&input.file.digest);
        if !made_input.files.iter().any(is_lost) {
            return None;
        }
        // The new execution may have produced different files in a directory, so the list is
        // rebuilt.
        let renamed = |output: &ReturnedFile| {
            Some(InputFile {
                name: output.name.moved(&made_input.output, &made_input.name)?,
                ..output.to_input()
            })
        };
        let mut files: Vec<InputFile> = changed.outputs.iter().filter_map(renamed).collect();
        if files.is_empty() {
            return None;
        }
        let names = BTreeSet::from_iter(files.iter().map(|input| input.name.clone()));
        let digests = BTreeSet::from_iter(files.iter().map(|input| input.file.digest));
        // Keep the files that the rerun did not replace. They went to the master and were not lost.
        let is_sent_to_master = |input: &&InputFile| {
            !is_lost(input) && !names.contains(&input.name) && !digests.contains(&input.file.digest)
        };
        files.extend(made_input.files.iter().filter(is_sent_to_master).cloned());
        (files != made_input.files).then(|| MadeInput { files, ..made_input.clone() })
    }

    /// Returns the new versions of a task's inputs that were lost and recomputed.
    pub fn new_input_versions(&self, body: &TaskBody) -> Vec<MadeInput> {
        body.made_inputs().iter().filter_map(|made_input| self.new_version_of(made_input)).collect()
    }

    /// Looks for an input of the finished `task` that was recomputed with different contents.
    /// Returns the input's producer and a task that read the lost version, which may be `task`
    /// itself. Returns `None` if no task has read a lost version.
    pub fn mixed_input(&self, task: TaskId, body: &TaskBody) -> Option<MixedInput> {
        body.made_inputs().iter().find_map(|made_input| {
            // If a newer version of this input exists, `task` itself has read the lost version.
            let self_as_reader = self.new_version_of(made_input).map(|_| task);
            let earlier_reader = self.0.get(&made_input.producer)?.reader.or(self_as_reader)?;
            Some(MixedInput { producer: made_input.producer, earlier_reader })
        })
    }

    /// Returns whether the outputs of task `first` have changed, and up to which task the same
    /// answer holds. For example, if only task 7 has changed outputs, the range 1 to 10 gives
    /// "unchanged, up to task 6". The caller then asks again from task 7.
    pub fn state_of_range(&self, first: TaskId, last: TaskId) -> (ChangedOutputs, TaskId) {
        match self.0.range(first..=last).next() {
            Some((task, _)) if *task > first => (ChangedOutputs::None, TaskId(task.0 - 1)),
            Some((_, changed)) if changed.reader.is_some() => (ChangedOutputs::Read, first),
            Some(_) => (ChangedOutputs::Unread, first),
            None => (ChangedOutputs::None, last),
        }
    }

    /// Records that a task read a lost version. Needed for tasks that finish after the
    /// recomputation.
    pub fn add_reader(&mut self, mixed: MixedInput) {
        if let Some(changed) = self.0.get_mut(&mixed.producer) {
            changed.reader.get_or_insert(mixed.earlier_reader);
        }
    }

    /// Returns the producers whose lost outputs some task has read, highest task number first.
    pub fn mixed(&self) -> impl Iterator<Item = MixedInput> {
        self.0.iter().rev().filter_map(|(producer, changed)| {
            Some(MixedInput { producer: *producer, earlier_reader: changed.reader? })
        })
    }
}
