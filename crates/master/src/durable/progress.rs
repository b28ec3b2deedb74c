//! Applies the journal events that change an open or failed task.

use std::collections::BTreeSet;
use std::mem;

use muster_proto::task::{
    Checkpoint, DependencyKind, InputFile, MadeInput, TaskBody, replace_inputs,
};
use muster_proto::{AttemptNo, RelPath, TaskId};

use crate::{Amended, DurableState, OpenTask};

impl DurableState {
    /// Replaces the checkpoint of an open task.
    pub(crate) fn set_checkpoint(&mut self, task: TaskId, checkpoint: &Checkpoint) {
        self.change_task(task, |body| {
            body.progress.get_or_insert_default().checkpoint = Some(checkpoint.clone())
        });
    }

    /// Lets an open task begin without a checkpoint.
    pub(crate) fn drop_checkpoint(&mut self, task: TaskId) {
        if self
            .open
            .get(&task)
            .is_some_and(|open| open.body.checkpoint().is_some())
        {
            self.change_task(task, |body| {
                body.progress.get_or_insert_default().checkpoint = None
            });
        }
    }

    /// Counts a failed attempt that is retried.
    pub(crate) fn count_failure(&mut self, task: TaskId, attempt_no: AttemptNo) {
        self.change_task(task, |body| {
            let progress = body.progress.get_or_insert_default();
            progress.failures = progress.failures.saturating_add(1);
            progress.last_failure = Some(attempt_no);
        });
    }

    /// Gives an open task the outputs of other tasks, replacing dependencies or inputs with the
    /// same names. References are updated incrementally, because thousands may arrive one by one.
    pub(crate) fn receive_inputs(&mut self, task: TaskId, made: &[MadeInput]) {
        let Some(OpenTask { body, .. }) = self.open.get_mut(&task) else {
            return;
        };
        let mut index = self.fan_ins.take(task, body);
        let before = index.weight;
        let replaced = index.receive(body, made);
        self.open_weight = self.open_weight + index.weight - before;
        self.fan_ins.keep(task, index);
        self.add_references(made.iter().flat_map(MadeInput::all_files));
        self.remove_references(replaced.iter().flat_map(MadeInput::all_files));
    }

    /// Ends the wait of an open task. Journals of wire version 8 have its made inputs in `found`.
    pub(crate) fn make_ready(&mut self, task: TaskId, found: &[InputFile]) {
        self.change_task(task, |body| {
            body.inputs.extend_from_slice(found);
            // A dependency on a failure stays met even if that task is retried, so it is not kept.
            let met = mem::take(&mut body.dependencies).into_iter();
            let met = met.filter(|dependency| {
                matches!(
                    dependency.kind,
                    DependencyKind::Succeeded | DependencyKind::Ended
                )
            });
            body.progress.get_or_insert_default().met.extend(met);
        });
    }

    /// Applies a record of wire version 8: files that a task has saved, or that others have made.
    pub(crate) fn merge_inputs(&mut self, task: TaskId, files: &[InputFile]) {
        self.change_task(task, |body| {
            if body.dependencies.is_empty() {
                let progress = body.progress.get_or_insert_default();
                return progress.checkpoint.get_or_insert_default().merge(files);
            }
            let is_given = |name: &RelPath| files.iter().any(|file| file.name == *name);
            body.dependencies
                .retain(|dependency| !dependency.input_name().is_some_and(is_given));
            let mut inputs = mem::take(&mut body.inputs).into();
            replace_inputs(&mut inputs, files);
            body.inputs = inputs.into();
        });
    }

    /// Makes a retried task wait for any predecessors that are also being retried.
    pub(crate) fn wait_for_retries(&mut self, earlier: TaskId, task: TaskId) {
        let Some(progress) = self
            .open
            .get(&task)
            .and_then(|open| open.body.progress.as_ref())
        else {
            return;
        };
        let made = progress.made_inputs.iter().map(MadeInput::dependency);
        let again = progress
            .met
            .iter()
            .cloned()
            .chain(made)
            .filter(|dependency| {
                let mut retried = self.failed.retried_in(dependency.first, dependency.last);
                retried.any(|predecessor| self.newest(predecessor) > earlier)
            });
        let again: BTreeSet<_> = again.collect();
        if again.is_empty() {
            return;
        }
        self.change_task(task, |body| {
            let progress = body.progress.get_or_insert_default();
            progress
                .met
                .retain(|dependency| !again.contains(dependency));
            progress
                .made_inputs
                .retain(|input| !again.contains(&input.dependency()));
            body.dependencies.extend(again);
        });
    }

    /// Replaces the files of failed tasks.
    pub(crate) fn amend(&mut self, amended: &Amended) {
        let template = amended.template;
        if let Some(contents) = &amended.contents {
            self.template_count = template.0;
            self.add_template(template, contents);
        }
        for (task, body) in &amended.tasks {
            if let Some(before) = self.failed.take(*task, None) {
                self.keep_failed(
                    *task,
                    OpenTask {
                        template,
                        body: body.clone(),
                    },
                );
                self.release(&before);
            }
        }
    }

    /// Changes the body of an open task, and updates its weight and its file references.
    fn change_task(&mut self, task: TaskId, change: impl FnOnce(&mut TaskBody)) {
        let Some(OpenTask { body, .. }) = self.open.get_mut(&task) else {
            return;
        };
        self.fan_ins.forget(task);
        let (weight, before): (usize, Vec<InputFile>) =
            (body.weight(), body.files().cloned().collect());
        change(body);
        self.open_weight = self.open_weight + body.weight() - weight;
        let after: Vec<InputFile> = body.files().cloned().collect();
        self.add_references(&after);
        self.remove_references(&before);
    }
}

/// Returns `body` for a fresh run: with its made inputs, but without the state of earlier attempts.
pub(crate) fn without_attempts(mut body: TaskBody) -> TaskBody {
    if let Some(progress) = &mut body.progress {
        (
            progress.checkpoint,
            progress.failures,
            progress.last_failure,
        ) = (None, 0, None);
        progress.lease_ahead = None;
    }
    body
}
