//! Applies the journal events that change an open or failed task. For example, a task saves a
//! checkpoint, or receives an input that another task made (a `MadeInput`).
//!
//! Each change also updates the reference counts of the task's files, and `open_weight`, the
//! estimated size of all open tasks in bytes.

use std::collections::BTreeSet;
use std::mem;

use muster_proto::task::{Checkpoint, DependencyKind, InputFile, MadeInput, TaskBody};
use muster_proto::{AttemptNo, TaskId};

use crate::{Amended, DurableState, OpenTask};

impl DurableState {
    /// Replaces the checkpoint of an open task.
    pub(crate) fn set_checkpoint(&mut self, task: TaskId, checkpoint: &Checkpoint) {
        self.change_task(task, |body| {
            body.progress.get_or_insert_default().checkpoint = Some(checkpoint.clone())
        });
    }

    /// Discards an open task's checkpoint, so that it starts from scratch.
    pub(crate) fn drop_checkpoint(&mut self, task: TaskId) {
        if self.open.get(&task).is_some_and(|open| open.body.checkpoint().is_some()) {
            self.change_task(task, |body| body.progress.get_or_insert_default().checkpoint = None);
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
    /// same names. File references are updated incrementally, because thousands of inputs may
    /// arrive one by one.
    pub(crate) fn receive_inputs(&mut self, task: TaskId, made_inputs: &[MadeInput]) {
        let Some(OpenTask { body, .. }) = self.open.get_mut(&task) else {
            return;
        };
        // `fan_ins` caches an index for each task that waits for many inputs.
        let mut index = self.fan_ins.take(task, body);
        let old_weight = index.weight;
        let replaced = index.receive(body, made_inputs);
        self.open_weight = self.open_weight + index.weight - old_weight;
        self.fan_ins.keep(task, index);
        self.add_references(made_inputs.iter().flat_map(MadeInput::all_files));
        self.remove_references(replaced.iter().flat_map(MadeInput::all_files));
    }

    /// Marks all of an open task's dependencies as met.
    pub(crate) fn make_ready(&mut self, task: TaskId) {
        self.change_task(task, |body| {
            // Remember the met dependencies, so that a retry can wait for them again. Omit
            // dependencies that required a predecessor to fail, because they stay met even if the
            // predecessor is retried.
            let met = mem::take(&mut body.dependencies).into_iter();
            let met = met.filter(|dependency| {
                matches!(dependency.kind, DependencyKind::Succeeded | DependencyKind::Ended)
            });
            body.progress.get_or_insert_default().met.extend(met);
        });
    }

    /// Makes `task`, the retry of `failed_task`, wait for any predecessors that are also being
    /// retried.
    pub(crate) fn wait_for_retries(&mut self, failed_task: TaskId, task: TaskId) {
        let Some(progress) = self.open.get(&task).and_then(|open| open.body.progress.as_ref())
        else {
            return;
        };
        // The dependencies that were already met are in two places: in `met`, or turned into a made
        // input.
        let made_inputs = progress.made_inputs.iter().map(MadeInput::dependency);
        let reopened = progress.met.iter().cloned().chain(made_inputs).filter(|dependency| {
            let mut retried = self.failed.retried_in(dependency.first, dependency.last);
            // Wait only for retries that were created after `failed_task`, and therefore have
            // higher task numbers.
            retried.any(|predecessor| self.latest_retry(predecessor) > failed_task)
        });
        let reopened: BTreeSet<_> = reopened.collect();
        if reopened.is_empty() {
            return;
        }
        self.change_task(task, |body| {
            let progress = body.progress.get_or_insert_default();
            progress.met.retain(|dependency| !reopened.contains(dependency));
            progress.made_inputs.retain(|input| !reopened.contains(&input.dependency()));
            body.dependencies.extend(reopened);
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
            if let Some(old_task) = self.failed.take(*task, None) {
                self.keep_failed(*task, OpenTask { template, body: body.clone() });
                self.release_failed(&old_task);
            }
        }
    }

    /// Changes the body of an open task, and updates its weight and its file references.
    fn change_task(&mut self, task: TaskId, change: impl FnOnce(&mut TaskBody)) {
        let Some(OpenTask { body, .. }) = self.open.get_mut(&task) else {
            return;
        };
        self.fan_ins.forget(task);
        let old_weight: usize = body.weight();
        let old_files: Vec<InputFile> = body.files().cloned().collect();
        change(body);
        self.open_weight = self.open_weight + body.weight() - old_weight;
        let new_files: Vec<InputFile> = body.files().cloned().collect();
        self.add_references(&new_files);
        self.remove_references(&old_files);
    }
}

/// Returns `body` for a fresh execution: with its made inputs, but without the state of earlier
/// attempts.
pub(crate) fn without_attempts(mut body: TaskBody) -> TaskBody {
    if let Some(progress) = &mut body.progress {
        (progress.checkpoint, progress.failures, progress.last_failure) = (None, 0, None);
        progress.lease_ahead = None;
    }
    body
}
