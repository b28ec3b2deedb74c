//! Tracks lost outputs that were recomputed with different contents. Readers get the new version,
//! and a mix of both versions is reported (M10). This is part of the durable state.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::limits::{FILES_PER_TASK_MAX, RECOMPUTED_TASKS_MAX};
use muster_proto::outcome::{MixedInput, ReturnedFile};
use muster_proto::task::{InputFile, MadeInput, TaskBody};
use muster_proto::wire::ChangedOutputs;
use muster_proto::{Digest, TaskId};
use serde::{Deserialize, Serialize};

/// The tasks whose outputs have changed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RecomputedOutputs(pub BTreeMap<TaskId, Recomputed>);

/// The changed outputs of one task. A part of the journal's format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recomputed {
    /// The digests of the lost versions.
    pub lost: Vec<Digest>,
    /// The site outputs of the last run.
    pub outputs: Vec<ReturnedFile>,
    /// The first task that read a lost version, or the producer itself if other outputs of its
    /// earlier run remain.
    pub reader: Option<TaskId>,
}

impl RecomputedOutputs {
    /// Whether no output has changed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes that the outputs of `producer` have changed, merging this with earlier changes.
    pub fn add(&mut self, producer: TaskId, new: Recomputed) {
        let known = self.0.entry(producer).or_default();
        known.lost.extend(new.lost);
        known
            .lost
            .drain(..known.lost.len().saturating_sub(FILES_PER_TASK_MAX));
        (known.outputs, known.reader) = (new.outputs, known.reader.or(new.reader));
        if self.0.len() > RECOMPUTED_TASKS_MAX {
            self.0.pop_first();
        }
    }

    /// Returns the recomputed version of an input, if the input refers to lost contents.
    pub fn update(&self, made: &MadeInput) -> Option<MadeInput> {
        let changed = self.0.get(&made.producer)?;
        let is_lost = |input: &InputFile| changed.lost.contains(&input.file.digest);
        if !made.files.iter().any(is_lost) {
            return None;
        }
        // The new run may have produced different files in a directory, so the list is rebuilt.
        let renamed = |output: &ReturnedFile| {
            Some(InputFile {
                name: output.name.moved(&made.output, &made.name)?,
                ..output.to_input()
            })
        };
        let mut files: Vec<InputFile> = changed.outputs.iter().filter_map(renamed).collect();
        if files.is_empty() {
            return None;
        }
        let names = BTreeSet::from_iter(files.iter().map(|input| input.name.clone()));
        let digests = BTreeSet::from_iter(files.iter().map(|input| input.file.digest));
        let is_sent_to_master = |input: &&InputFile| {
            !is_lost(input) && !names.contains(&input.name) && !digests.contains(&input.file.digest)
        };
        files.extend(made.files.iter().filter(is_sent_to_master).cloned());
        (files != made.files).then(|| MadeInput {
            files,
            ..made.clone()
        })
    }

    /// Returns the new versions of a task's inputs that were lost and recomputed.
    pub fn updates(&self, body: &TaskBody) -> Vec<MadeInput> {
        body.made_inputs()
            .iter()
            .filter_map(|made| self.update(made))
            .collect()
    }

    /// Returns a recomputed input of the finished `task` whose lost version some task has read.
    pub fn mixed_input(&self, task: TaskId, body: &TaskBody) -> Option<MixedInput> {
        body.made_inputs().iter().find_map(|made| {
            let own = self.update(made).map(|_| task);
            let earlier_reader = self.0.get(&made.producer)?.reader.or(own)?;
            Some(MixedInput {
                producer: made.producer,
                earlier_reader,
            })
        })
    }

    /// Returns whether the outputs of `first` have changed, and the last task of the range to which
    /// that answer applies.
    pub fn state_of_range(&self, first: TaskId, last: TaskId) -> (ChangedOutputs, TaskId) {
        match self.0.range(first..=last).next() {
            Some((task, _)) if *task > first => (ChangedOutputs::None, TaskId(task.0 - 1)),
            Some((_, changed)) if changed.reader.is_some() => (ChangedOutputs::Read, first),
            Some(_) => (ChangedOutputs::Unread, first),
            None => (ChangedOutputs::None, last),
        }
    }

    /// Records a reader of a lost version that finished after the output was recomputed.
    pub fn add_reader(&mut self, mixed: MixedInput) {
        if let Some(changed) = self.0.get_mut(&mixed.producer) {
            changed.reader.get_or_insert(mixed.earlier_reader);
        }
    }

    /// Returns the outputs whose lost contents were read, the latest first.
    pub fn mixed(&self) -> impl Iterator<Item = MixedInput> {
        self.0.iter().rev().filter_map(|(producer, changed)| {
            Some(MixedInput {
                producer: *producer,
                earlier_reader: changed.reader?,
            })
        })
    }
}
