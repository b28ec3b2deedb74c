//! Splits a queue's pending tasks into batches, one per submit request.
//!
//! Tasks are grouped by template. Tasks with a key are batched separately from the others.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;

use muster_proto::Digest;
use muster_proto::limits::{BATCH_MAX, BODY_BYTES_MAX};
use muster_proto::task::Template;

use super::PendingTask;

/// Splits tasks into batches that each fit one request. Either all tasks of a batch have keys, or
/// none. Tasks are grouped by template, in order of first appearance.
pub(super) fn into_batches(tasks: Vec<PendingTask>) -> Vec<Vec<PendingTask>> {
    let mut batches: Vec<Vec<PendingTask>> = Vec::new();
    let mut bytes = 0;
    for task in group_by_template(tasks).into_iter().flatten() {
        let batch = batches.last().map_or(&[][..], Vec::as_slice);
        let shares_template = batch.last().is_some_and(|last| has_same_template(last, &task));
        let task_bytes = task.body.weight() + KEY_BYTES;
        let template_bytes = task.template.weight();
        // The size of the last batch if this task joins it.
        bytes += task_bytes + if shares_template { 0 } else { template_bytes };
        let fits = batch.last().is_some_and(|last| last.key.is_some() == task.key.is_some())
            && batch.len() < BATCH_MAX
            && bytes <= BODY_BYTES_MAX;
        match batches.last_mut().filter(|_| fits) {
            Some(batch) => batch.push(task),
            None => {
                bytes = task_bytes + template_bytes;
                batches.push(vec![task]);
            }
        }
    }
    batches
}

pub(super) fn has_same_template(one: &PendingTask, other: &PendingTask) -> bool {
    Arc::ptr_eq(&one.template, &other.template)
}

/// Returns the input files of `tasks`, without duplicates.
pub(super) fn unique_files<'a>(
    tasks: impl Iterator<Item = &'a PendingTask>,
) -> Vec<(Digest, PathBuf)> {
    let mut files = BTreeMap::new();
    let mut directories = HashSet::new();
    for task in tasks {
        files.extend(task.files.iter().cloned());
        if let Some(directory) = &task.map_directory
            && directories.insert(Arc::as_ptr(directory))
        {
            files.extend(directory.inputs.files.iter().cloned());
        }
    }
    files.into_iter().collect()
}

/// Groups tasks by template and by whether they have keys, in the order of their first tasks.
fn group_by_template(tasks: Vec<PendingTask>) -> Vec<Vec<PendingTask>> {
    let mut indexes: HashMap<(*const Template, bool), usize> = HashMap::new();
    let mut groups: Vec<Vec<PendingTask>> = Vec::new();
    for task in tasks {
        let group_key = (Arc::as_ptr(&task.template), task.key.is_some());
        let index = *indexes.entry(group_key).or_insert(groups.len());
        if index == groups.len() {
            groups.push(Vec::new());
        }
        groups[index].push(task);
    }
    groups
}

/// Upper bound on the encoded size of a task's key.
const KEY_BYTES: usize = 40;
