//! Task keys, which let a restarted application find the tasks that it submitted earlier. One key
//! yields one result, across restarts of the application and the master (guarantee U3).
//!
//! The master looks up a key when its task is submitted, and keeps the key until the application
//! has taken the result and closed its queue. Nothing is stored on the application's host, so the
//! application may be killed at any time.

use std::collections::BTreeMap;

use muster_plan::ensemble::{compared_variables, is_session_variable};
use muster_plan::task_options::identity_of;
use muster_proto::submit::SubmitKey;
use muster_proto::task::{Argv, Command, TaskBody, Template};
use muster_proto::task_set::{TaskRange, TaskSet, tasks_of};
use muster_proto::wire::WorkKey;
use muster_proto::{TaskId, tagged};
use serde::Serialize;

use super::PendingTask;
use crate::connect::client::calls::in_submit;

/// The keys of one queue.
#[derive(Debug, Default)]
pub(super) struct TaskKeys {
    /// For each key's digest, the latest task with that key, by its number in this queue.
    numbers: BTreeMap<[u8; 16], u64>,
    /// The tasks that have keys.
    keyed: TaskSet,
    /// The tasks that each task depends on, so that their keys are released along with it. Tasks
    /// before the first keyed task are left out, because they cannot depend on a keyed task.
    predecessors: BTreeMap<TaskId, Vec<TaskRange>>,
}

impl TaskKeys {
    /// Assigns a key to task `number`. Returns false if another unfinished task holds the key.
    pub fn claim(&mut self, key: &WorkKey, number: u64, is_open: impl Fn(u64) -> bool) -> bool {
        let holder = self.numbers.entry(key.name).or_insert(number);
        if *holder == number || !is_open(*holder) {
            *holder = number;
        }
        *holder == number
    }

    /// Records a submitted task and its dependencies.
    pub fn add(&mut self, id: TaskId, task: &PendingTask) {
        if task.key.is_some() {
            self.keyed.insert(id);
        }
        if !self.keyed.is_empty() && !task.body.dependencies.is_empty() {
            let ranges =
                task.body.dependencies.iter().map(|dependency| (dependency.first, dependency.last));
            self.predecessors.insert(id, ranges.collect());
        }
    }

    /// Records keyed tasks that an earlier process submitted.
    pub fn add_earlier(&mut self, tasks: impl Iterator<Item = TaskId>) {
        self.keyed.extend(tasks.map(|task| (task, task)));
    }

    /// Returns the keyed tasks to release when the queue closes: those whose results the
    /// application has `taken`, and their transitive dependencies.
    pub fn tasks_to_release(&self, mut taken: TaskSet) -> Vec<TaskId> {
        // One pass in descending order is enough, because a task's predecessors have lower ids.
        for (task, predecessors) in self.predecessors.iter().rev() {
            if taken.contains(*task) {
                taken.extend(predecessors.iter().copied());
            }
        }
        let released = self.keyed.ranges().flat_map(|range| taken.present_in(range));
        released.flat_map(tasks_of).collect()
    }
}

/// Returns the wire form of a task's key, if it has one. It consists of three digests: `name`
/// covers the category and the key, `identity` covers what the task computes, and `options` covers
/// the task's settings.
pub(super) fn work_key(task: &PendingTask) -> Option<WorkKey> {
    let template = &*task.template;
    let TaskBody { argv, outputs, .. } = &task.body;
    let outputs = &outputs[..outputs.len() - usize::from(task.returns_unnamed_files)];
    let name = digest(&(&template.category, task.key.as_ref()?));
    // An in-place task inherits the application's whole environment, and so may a function call.
    // Ignore the variables that differ between login sessions, and the one that names an executor.
    let is_call = matches!(template.command, Command::Call(_));
    let is_ignored = |name: &str| {
        (is_call || template.in_place.is_some()) && is_session_variable(name)
            || is_call && name == "MUSTER_EXECUTOR"
    };
    let variables = compared_variables(template).filter(|(name, _)| !is_ignored(name));
    // The key of a call covers its command, whose pickles differ between processes.
    let (command, argv) =
        if is_call { (&Command::Noop, &Argv::default()) } else { (&template.command, argv) };
    let directory = template.in_place.as_ref().map(|in_place| &in_place.directory);
    let software = task.body.software.as_ref().or(template.software.as_ref());
    let identity = digest(&(
        (command, argv, Vec::from_iter(variables)),
        (directory, &template.streams, &template.outputs, outputs),
        software.map(|software| software.file.digest),
    ));
    let identity = match &task.body.destinations[..] {
        [] => identity,
        destinations => digest(&(identity, destinations)),
    };
    Some(WorkKey {
        name,
        identity: u64::from_le_bytes(identity),
        options: u64::from_le_bytes(digest(&options_of(template))),
    })
}

/// Returns a copy of a keyed task's settings with the `submit` field set.
///
/// The master applies one concurrency or rate limit to the tasks of a submit. The submit's
/// id must survive a restart of the application, so that a limit of 4 running tasks also counts the
/// tasks from before the restart. The id is therefore derived from the category and, for tasks
/// with a limit, from their options.
pub(super) fn in_keyed_submit(template: &Template) -> Template {
    let has_limits = template.running_max.is_some() || template.start_interval.is_some();
    let options = has_limits.then(|| options_of(template));
    in_submit(template, SubmitKey(digest(&("keys", &template.category, options))))
}

/// Strips a template down to its options, by removing the environment, inputs, directory and
/// software.
fn options_of(template: &Template) -> Template {
    Template {
        environment: Vec::new(),
        inputs: Vec::new(),
        in_place: None,
        software: None,
        ..identity_of(template)
    }
}

fn digest<const N: usize>(value: &impl Serialize) -> [u8; N] {
    let mut bytes = Vec::new();
    tagged::append(value, &mut bytes);
    muster_study::digest::hash_prefix(&bytes)
}
