//! The lineage of site outputs. For each file it keeps the maker, so that a lost file can be
//! recomputed.
//!
//! The lineage is part of the durable state, so replaying the journal restores it.
//!
//! A file can have several makers. Suppose that task A writes `mesh.dat`, and task B reads it and
//! returns it unchanged. A is the file's *source*, and B *passes on* the file. The lineage has two
//! *entries* for it: (`mesh.dat`, A) and (`mesh.dat`, B).
//!
//! If the file is lost, A runs again. B runs again only if the recomputed file has different
//! contents.
//!
//! The lineage also remembers each file's first *reader*: the first task that used it as an input.
//! If the recomputed file differs, that task has seen other contents than later tasks will.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_proto::batch::cut;
use muster_proto::outcome::{Failure, Outcome, OutcomeKind, ReturnedFile};
use muster_proto::task::{TaskBody, Template};
use muster_proto::{Digest, Span, TaskId};
use serde::{Deserialize, Serialize};

use crate::durable::recomputed::Recomputed;
use crate::durable::snapshot::{ITEM_BYTES, StatePart};

/// The makers of site outputs, and the tasks that are recomputing lost outputs.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    makers: BTreeMap<TaskId, Maker>,
    /// The source of each output: a task that produced the file without depending on it.
    sources: BTreeMap<Digest, TaskId>,
    /// The entries of tasks that pass a file on.
    passed_on: BTreeSet<(Digest, TaskId)>,
    /// The outputs that each recomputation task is expected to produce.
    recomputing: BTreeMap<TaskId, Vec<Digest>>,
    /// All outputs that are being recomputed.
    being_recomputed: BTreeSet<Digest>,
    /// The number of makers that have each file as an input.
    input_counts: BTreeMap<Digest, u32>,
    /// Files that makers have stopped needing since the last `take_unneeded`.
    unneeded: Vec<Digest>,
    /// Outputs that no site keeps any more, but that are inputs of other makers and can be
    /// recomputed.
    freed_but_needed: BTreeSet<Digest>,
    /// The first task that has read each output.
    pub(crate) first_readers: BTreeMap<Digest, TaskId>,
}

/// Everything needed to rerun a task that produced site outputs.
#[derive(Debug, PartialEq, Eq)]
pub struct Maker {
    /// The settings that the task shared with other tasks, such as its command.
    pub template: Arc<Template>,
    /// The task-specific part of the description.
    pub body: TaskBody,
    /// The run time, excluding waiting and transfers.
    pub wall: Span,
    /// The task's outputs that are still kept.
    outputs: Vec<Digest>,
}

/// A [`Maker`] without its template, as stored in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MadeOutputs {
    /// The task-specific part of the description.
    pub body: TaskBody,
    /// The run time, excluding waiting and transfers.
    pub wall: Span,
    /// The task's outputs that are still kept.
    pub outputs: Vec<Digest>,
}

impl MadeOutputs {
    fn weight(&self) -> usize {
        self.body.weight() + weight_of(&self.outputs)
    }
}

/// Returns an upper bound on the encoded size of a task number with these digests.
fn weight_of(digests: &[Digest]) -> usize {
    ITEM_BYTES + size_of_val(digests)
}

impl Lineage {
    /// Returns the maker with the lowest number.
    pub(crate) fn first_maker(&self) -> Option<TaskId> {
        self.makers.keys().next().copied()
    }

    /// Returns the maker that is the source of `digest`.
    pub fn maker(&self, digest: Digest) -> Option<(TaskId, &Maker)> {
        let task = *self.sources.get(&digest)?;
        Some((task, self.makers.get(&task)?))
    }

    /// Returns the tasks that have `digest` both as an input and as an output.
    pub(crate) fn passed_on_by(&self, digest: Digest) -> impl Iterator<Item = (TaskId, &Maker)> {
        let entries = self.passed_on.range((digest, TaskId(0))..=(digest, TaskId(u64::MAX)));
        entries.filter_map(|(_, task)| Some((*task, self.makers.get(task)?)))
    }

    /// Returns whether the file was passed on by tasks but produced by none. Such a file cannot be
    /// recomputed, so only the master's own copy can replace it.
    pub fn is_only_passed_on(&self, digest: Digest) -> bool {
        !self.sources.contains_key(&digest) && self.passed_on_by(digest).next().is_some()
    }

    /// Returns whether an output is being recomputed.
    pub fn is_being_recomputed(&self, digest: Digest) -> bool {
        self.being_recomputed.contains(&digest)
    }

    /// Returns the outputs that `task` recomputes. Empty if a user submitted the task.
    pub fn recomputed_by(&self, task: TaskId) -> &[Digest] {
        self.recomputing.get(&task).map_or(&[], Vec::as_slice)
    }

    /// Returns the number of tasks that are recomputing outputs.
    pub fn recomputing_count(&self) -> usize {
        self.recomputing.len()
    }

    /// Returns whether a file must be kept, because it is a maker's input and cannot be recomputed
    /// itself.
    pub fn needs(&self, digest: Digest) -> bool {
        self.input_counts.contains_key(&digest) && !self.sources.contains_key(&digest)
    }

    /// Records that `task` recomputes the outputs of `original`.
    pub(crate) fn begin_recomputation(
        &mut self,
        task: TaskId,
        original: TaskId,
        bodies: &[TaskBody],
    ) {
        let maker = self.makers.get(&original);
        let mut outputs = maker.map_or_else(Vec::new, |maker| maker.outputs.clone());
        // The task's own inputs are excluded, so that it does not wait for itself.
        let template_inputs = maker.into_iter().flat_map(|maker| maker.template.files());
        let inputs: BTreeSet<Digest> = template_inputs
            .chain(bodies.iter().flat_map(TaskBody::files))
            .map(|input| input.file.digest)
            .collect();
        outputs.retain(|digest| {
            !inputs.contains(digest)
                && self.sources.get(digest).is_none_or(|source| *source == original)
        });
        self.being_recomputed.extend(&outputs);
        self.recomputing.insert(task, outputs);
    }

    /// Records a task's outcome. `is_kept` says which of its outputs a site keeps.
    ///
    /// Returns `Some` only if the task is a recomputation. The value lists the outputs that the
    /// task failed to reproduce, and the outputs that it left at its site.
    pub(crate) fn record_outcome(
        &mut self,
        outcome: &Outcome,
        template: &Arc<Template>,
        body: TaskBody,
        is_kept: impl Fn(&Digest) -> bool,
    ) -> Option<Recomputed> {
        let to_recompute = self.recomputing.remove(&outcome.task);
        let OutcomeKind::Ran { ran: run_result, .. } = &outcome.kind else {
            // The task was cancelled or given up, so it has produced nothing.
            for digest in to_recompute.iter().flatten() {
                self.being_recomputed.remove(digest);
                if self.freed_but_needed.contains(digest) || !self.sources.contains_key(digest) {
                    self.forget(*digest);
                }
            }
            return to_recompute.map(|_| Recomputed::default());
        };
        // Remember the task as a reader of its inputs, unless it is a recomputation or failed for
        // lack of an input. With an empty lineage, there are no files to track.
        let tracks_reads = to_recompute.is_none()
            && !(self.makers.is_empty() && self.being_recomputed.is_empty())
            && !matches!(run_result.result, Err(Failure::InputMissing(_)));
        if tracks_reads {
            for input in template.files().chain(body.files()) {
                self.add_reader(input.file.digest, outcome.task);
            }
        }
        // A rerun replaces only the site outputs. Suppose that the original task left `data` at its
        // site and sent `summary` to the master. After a rerun, the old `summary` may not match the
        // new `data`. To report this, count the original task as a reader of the lost `data`.
        let is_sent_to_master = |output: &ReturnedFile| output.is_archive() || output.is_for_user();
        let original = body.progress.as_ref().and_then(|progress| progress.recomputes);
        let original_as_reader =
            original.filter(|_| run_result.outputs.iter().any(is_sent_to_master));
        let kept_outputs: Vec<Digest> =
            run_result.staying().map(|file| file.digest).filter(is_kept).collect();
        if !kept_outputs.is_empty() && run_result.result.is_ok() {
            let maker = Maker {
                template: Arc::clone(template),
                body,
                wall: run_result.measured.wall,
                outputs: kept_outputs,
            };
            self.add_maker(outcome.task, maker, to_recompute.as_deref().unwrap_or_default());
        }
        let mut changed = Recomputed::default();
        for digest in to_recompute? {
            self.being_recomputed.remove(&digest);
            // If the rerun had reproduced the file, `add_maker` would have made it the source.
            if self.sources.get(&digest) != Some(&outcome.task) {
                changed.reader = changed.reader.or(self.first_readers.get(&digest).copied());
                // Report the old contents as lost only after a successful rerun. After a failed
                // one, the site may still reconnect with them.
                changed.lost.extend(run_result.result.is_ok().then_some(digest));
                match original.filter(|_| run_result.result.is_ok()) {
                    Some(original) => self.forget_for_original(digest, original),
                    None => self.forget(digest),
                }
            }
        }
        if !changed.lost.is_empty() {
            changed.reader = changed.reader.or(original_as_reader);
        }
        let outputs = run_result.outputs.iter();
        let site_outputs = outputs.filter(|output| output.location.is_at_site());
        changed.outputs.extend(site_outputs.cloned());
        Some(changed)
    }

    /// Remembers the first task that reads a file, if the file could be recomputed later.
    fn add_reader(&mut self, digest: Digest, task: TaskId) {
        if self.sources.contains_key(&digest)
            || self.being_recomputed.contains(&digest)
            || self.is_only_passed_on(digest)
        {
            self.first_readers.entry(digest).or_insert(task);
        }
    }

    /// Records a task as the maker of its kept outputs. `to_recompute` lists the outputs that the task
    /// was meant to recompute.
    fn add_maker(&mut self, task: TaskId, mut maker: Maker, to_recompute: &[Digest]) {
        let inputs: BTreeSet<Digest> = maker.inputs().collect();
        for digest in &maker.outputs {
            self.freed_but_needed.remove(digest);
        }
        // Do not make this task the source of a file that another maker reads, because that could
        // create a cycle. For example, A compresses `x` into `x.gz`, and this task unpacks `x.gz`
        // into `x`. Recomputing `x` would need `x.gz`, and recomputing `x.gz` would need `x`.
        maker.outputs.retain(|digest| {
            inputs.contains(digest)
                || !self.input_counts.contains_key(digest)
                || to_recompute.contains(digest)
        });
        if maker.outputs.is_empty() {
            return;
        }
        let produced = maker.outputs.iter().filter(|digest| !inputs.contains(digest));
        let replaced = Vec::from_iter(
            produced.filter_map(|digest| Some((*digest, *self.sources.get(digest)?))),
        );
        // Insert the new maker before removing the old sources. In the other order, an input that
        // both need would briefly be needed by no maker, and its lineage could be forgotten.
        self.insert_maker(task, maker);
        self.remove_entries(replaced);
    }

    /// Records that a site has the file again, for example after reading it from its data
    /// directories.
    pub(crate) fn note_kept(&mut self, digest: Digest) {
        self.freed_but_needed.remove(&digest);
    }

    /// Marks an output as freed, which means that no site keeps it any more.
    ///
    /// The output's lineage is still kept in two cases: another output derives from it, or it is
    /// being recomputed. A recomputation may need the makers of the inputs.
    pub(crate) fn free(&mut self, digest: Digest) {
        let is_needed =
            self.input_counts.contains_key(&digest) || self.being_recomputed.contains(&digest);
        if is_needed && self.sources.contains_key(&digest) {
            self.freed_but_needed.insert(digest);
        } else {
            self.forget(digest);
        }
    }

    /// Forgets the lineage of an output, and of any outputs that were remembered only to recompute
    /// it.
    pub(crate) fn forget(&mut self, digest: Digest) {
        self.remove_entries(self.entries_of(digest));
        self.drop_reader(digest);
    }

    /// Forgets that the task `original` produced a file, because its rerun did not reproduce the
    /// file. Later tasks that passed the file on keep their entries.
    fn forget_for_original(&mut self, digest: Digest, original: TaskId) {
        // Select the file's source, `original` itself, and the reruns of `original`.
        let belongs_to_original = |(_, task): &(Digest, TaskId)| {
            let progress = self.makers.get(task).and_then(|maker| maker.body.progress.as_ref());
            self.sources.get(&digest) == Some(task)
                || progress.and_then(|progress| progress.recomputes).unwrap_or(*task) == original
        };
        self.remove_entries(
            self.entries_of(digest).into_iter().filter(belongs_to_original).collect(),
        );
        self.drop_reader(digest);
    }

    fn entries_of(&self, digest: Digest) -> Vec<(Digest, TaskId)> {
        let tasks = self
            .passed_on_by(digest)
            .map(|(task, _)| task)
            .chain(self.sources.get(&digest).copied());
        tasks.map(|task| (digest, task)).collect()
    }

    /// Forgets a file's reader once the file can no longer be recomputed with different contents.
    fn drop_reader(&mut self, digest: Digest) {
        if !self.being_recomputed.contains(&digest)
            && !self.sources.contains_key(&digest)
            && self.passed_on_by(digest).next().is_none()
        {
            self.first_readers.remove(&digest);
        }
    }

    /// Removes entries, and any maker that is left without outputs. This cascades to the entries of
    /// freed inputs that no other maker needs.
    fn remove_entries(&mut self, mut entries: Vec<(Digest, TaskId)>) {
        while let Some((digest, task)) = entries.pop() {
            if self.passed_on.remove(&(digest, task)) {
                self.unneeded.push(digest);
            } else if self.sources.get(&digest) == Some(&task) {
                self.sources.remove(&digest);
                self.freed_but_needed.remove(&digest);
            }
            self.drop_reader(digest);
            let Some(mut maker) = self.makers.remove(&task) else {
                continue;
            };
            // Removing an output can change which inputs the maker needs. Increment the counts for
            // the new set before decrementing the old set, so that an input in both never reaches
            // zero.
            let old_inputs = maker.needed_inputs();
            maker.outputs.retain(|output| *output != digest);
            for input in maker.needed_inputs() {
                *self.input_counts.entry(input).or_default() += 1;
            }
            if !maker.outputs.is_empty() {
                self.makers.insert(task, maker);
            }
            for input in old_inputs {
                let count = self.input_counts.entry(input).or_insert(1);
                *count -= 1;
                if *count == 0 {
                    self.input_counts.remove(&input);
                    self.unneeded.push(input);
                    if self.freed_but_needed.contains(&input)
                        && !self.being_recomputed.contains(&input)
                    {
                        entries.extend(self.entries_of(input));
                    }
                }
            }
        }
    }

    /// Appends the lineage to a snapshot.
    pub(crate) fn add_to_snapshot(&self, parts: &mut Vec<StatePart>) {
        let to_stored = |(task, maker): &(&TaskId, &Maker)| {
            let made = MadeOutputs {
                body: maker.body.clone(),
                wall: maker.wall,
                outputs: maker.outputs.clone(),
            };
            (**task, made)
        };
        let makers: Vec<(&TaskId, &Maker)> = self.makers.iter().collect();
        for same_template in makers.chunk_by(|(_, one), (_, next)| one.template == next.template) {
            let Some((_, first)) = same_template.first() else {
                continue;
            };
            let batches = cut(same_template.iter().map(to_stored), |(_, made)| made.weight());
            let template = || Arc::clone(&first.template);
            let batches = batches.into_iter();
            parts.extend(batches.map(|makers| StatePart::Makers(template(), makers)));
        }
        let recomputing = self.recomputing.iter();
        let recomputing = recomputing.map(|(task, outputs)| (*task, outputs.clone()));
        let batches = cut(recomputing, |(_, outputs)| weight_of(outputs)).into_iter();
        parts.extend(batches.map(StatePart::Recomputing));
        let readers = self.first_readers.iter().map(|(digest, task)| (*digest, *task));
        parts.extend(cut(readers, |_| ITEM_BYTES).into_iter().map(StatePart::Readers));
    }

    /// Restores a maker from a snapshot.
    pub(crate) fn restore_maker(
        &mut self,
        task: TaskId,
        template: &Arc<Template>,
        stored: &MadeOutputs,
    ) {
        let maker = Maker {
            template: Arc::clone(template),
            body: stored.body.clone(),
            wall: stored.wall,
            outputs: stored.outputs.clone(),
        };
        self.insert_maker(task, maker);
    }

    /// Marks one output of a restored maker as freed.
    pub(crate) fn restore_freed(&mut self, digest: Digest) {
        self.freed_but_needed.extend(self.sources.contains_key(&digest).then_some(digest));
    }

    /// Restores a recomputing task from a snapshot.
    pub(crate) fn restore_recomputing(&mut self, task: TaskId, outputs: &[Digest]) {
        self.being_recomputed.extend(outputs);
        self.recomputing.insert(task, outputs.to_vec());
    }

    fn insert_maker(&mut self, task: TaskId, maker: Maker) {
        let inputs: BTreeSet<Digest> = maker.inputs().collect();
        for digest in &maker.outputs {
            if inputs.contains(digest) {
                self.passed_on.insert((*digest, task));
            } else {
                self.sources.insert(*digest, task);
            }
        }
        for input in maker.needed_inputs() {
            *self.input_counts.entry(input).or_default() += 1;
        }
        self.makers.insert(task, maker);
    }

    /// Takes the files that no maker needs any more; each is returned once.
    pub fn take_unneeded(&mut self) -> Vec<Digest> {
        let mut unneeded = std::mem::take(&mut self.unneeded);
        unneeded.retain(|digest| !self.input_counts.contains_key(digest));
        unneeded
    }
}

impl Maker {
    /// Returns the inputs that are needed to recompute this maker's outputs. If the maker only
    /// passes files on, those files are left out. Otherwise each file would be needed to recompute
    /// itself, and would never be freed.
    fn needed_inputs(&self) -> BTreeSet<Digest> {
        let mut inputs: BTreeSet<Digest> =
            self.inputs().filter(|_| !self.outputs.is_empty()).collect();
        if self.outputs.iter().all(|output| inputs.contains(output)) {
            for output in &self.outputs {
                inputs.remove(output);
            }
        }
        inputs
    }

    fn inputs(&self) -> impl Iterator<Item = Digest> {
        let inputs = self.template.files().chain(self.body.files());
        inputs.map(|input| input.file.digest)
    }
}
