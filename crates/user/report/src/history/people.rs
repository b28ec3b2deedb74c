//! Tallies tasks and core-hours per submitter from an event log.

use std::collections::BTreeMap;

use muster_proto::TaskId;
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::served_people::OWNER;

use super::{GROUPS_MAX, bounded_entry};
use crate::amounts::{count, number, percent, share};
use crate::table::Table;

/// The submitted tasks and resource usage of each person in a project.
#[derive(Clone, Debug, Default)]
pub struct People {
    by_name: BTreeMap<String, Person>,
    /// The submitter of each range of tasks, keyed by the range's first task.
    submitters: BTreeMap<TaskId, String>,
}

#[derive(Clone, Debug, Default)]
struct Person {
    /// Tasks that are queued or running.
    open: u64,
    done: u64,
    failed: u64,
    /// Core seconds of the attempts that produced an outcome.
    core_s: f64,
    /// Core seconds of all attempts, including lost ones, or zero if the log does not record them.
    all_attempts_core_s: f64,
}

impl Person {
    fn used_s(&self) -> f64 {
        self.core_s.max(self.all_attempts_core_s)
    }
}

impl People {
    pub(super) fn add_submit(&mut self, first: TaskId, tasks: u64, submitter: Option<&str>) {
        let name = submitter.unwrap_or(OWNER);
        if self.submitter_of(first) != name {
            self.submitters.insert(first, name.to_owned());
        }
        let person = self.person(name.to_owned());
        person.open = person.open.saturating_add(tasks);
    }

    pub(super) fn set_all_attempts_time(&mut self, name: &str, core_s: f64) {
        self.person(name.to_owned()).all_attempts_core_s = core_s;
    }

    pub(super) fn add_retry(&mut self, failed: TaskId, new: TaskId) {
        let name = self.submitter_of(failed).to_owned();
        self.add_submit(new, 1, Some(&name));
    }

    pub(super) fn add_ended(&mut self, record: &TaskRecord, core_s: f64) {
        // The tasks of a submit that was logged without a name were added to the `open`
        // count of the project's owner. Subtract from that same count, even if `record.submitter`
        // names someone else.
        let attributed_to = self.submitter_of(record.task).to_owned();
        if let Some(person) = self.by_name.get_mut(&attributed_to) {
            person.open = person.open.saturating_sub(1);
        }
        let person = self.person(record.submitter.as_deref().unwrap_or(OWNER).to_owned());
        person.done += u64::from(record.state == TaskState::Done);
        person.failed += u64::from(record.state == TaskState::Failed);
        person.core_s += core_s;
    }

    /// Returns a table with a row per person. The table is empty if only the project's owner
    /// submitted tasks and no time went into lost attempts.
    pub fn table(&self) -> Table {
        let columns = ["person", "queued or running", "done", "failed", "core-hours", "share"];
        let mut table = Table::new("Tasks by person", columns);
        if self.by_name.iter().all(|(name, person)| {
            name == OWNER && person.all_attempts_core_s <= person.core_s + 1.0
        }) {
            return table;
        }
        let total_s = self.by_name.values().map(Person::used_s).sum();
        for (name, person) in &self.by_name {
            table.push([
                name.clone(),
                count(person.open),
                count(person.done),
                count(person.failed),
                number(person.used_s() / 3_600.0),
                percent(share(person.used_s(), total_s)),
            ]);
        }
        table
    }

    fn submitter_of(&self, task: TaskId) -> &str {
        self.submitters.range(..=task).next_back().map_or(OWNER, |(_, name)| name)
    }

    fn person(&mut self, name: String) -> &mut Person {
        bounded_entry(&mut self.by_name, name, GROUPS_MAX)
    }
}
