//! The master's ids of tasks for which others wait.
//!
//! A program names them by their numbers at its queue. Such a number stands in the place of the id until the task is submitted.

use std::collections::BTreeMap;

use muster_proto::TaskId;
use muster_proto::task::TaskBody;

/// Ids of tasks for which others wait.
#[derive(Debug, Default)]
pub(super) struct AwaitedTasks {
    /// None as long as a task is not submitted.
    ids: BTreeMap<u64, Option<TaskId>>,
    /// Ids of tasks whose outcome the program has not taken.
    ended: BTreeMap<u64, TaskId>,
}

/// Returns the numbers for which a task waits. An id that is known already has no first task.
pub(super) fn awaited_by(body: &TaskBody) -> impl Iterator<Item = u64> {
    let dependencies = body.dependencies.iter();
    dependencies
        .filter(|it| it.first != TaskId(0))
        .map(|it| it.last.0)
}

impl AwaitedTasks {
    /// Notes that another task waits for this one.
    pub fn add(&mut self, number: u64, id: Option<TaskId>) {
        let id = id.or_else(|| self.ended.get(&number).copied());
        self.ids.entry(number).or_insert(id);
    }

    /// Notes the id of a task.
    pub fn register(&mut self, number: u64, id: TaskId) {
        if let Some(awaited) = self.ids.get_mut(&number) {
            *awaited = Some(id);
        }
    }

    /// Notes that the outcome of a task has arrived.
    pub fn end(&mut self, number: u64, id: TaskId) {
        self.ended.insert(number, id);
    }

    /// Notes that the program has the outcome.
    pub fn take(&mut self, number: u64) {
        self.ended.remove(&number);
    }

    /// Puts ids in the place of numbers. Returns a number without an id: that task could not be submitted.
    pub fn resolve(&self, body: &mut TaskBody) -> Result<(), u64> {
        for dependency in &mut body.dependencies {
            let number = dependency.last.0;
            let id = match dependency.first {
                TaskId(0) => Some(dependency.last),
                _ => self.ids.get(&number).copied().flatten(),
            };
            let id = id.ok_or(number)?;
            (dependency.first, dependency.last) = (id, id);
        }
        Ok(())
    }
}
