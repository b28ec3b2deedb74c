//! Collects the rows of `tasks.csv`. Joins each task's outcome with what was submitted: its
//! identifier, submitter and requested resources.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::served_people::OWNER;
use muster_proto::task::Template;
use muster_proto::text::csv::text_cell;
use muster_proto::wire::{Submit, Submitted};
use muster_proto::{MasterId, TaskKey};

use crate::actor::ActorId;
use crate::run::report::TaskRow;
use crate::scenario::Scenario;
use crate::task_model::TaskModel;

/// The tasks that have an outcome, and the submits that they came from.
#[derive(Debug, Default)]
pub(super) struct TaskRows {
    rows: Vec<(TaskKey, TaskRow)>,
    /// Submits that the master has not yet assigned task IDs to, by user and sequence number.
    unanswered: BTreeMap<(ActorId, u64), SubmittedRows>,
    /// The accepted submits. A task belongs to the last submit that starts at or before its ID.
    by_first_task: BTreeMap<TaskKey, SubmittedRows>,
}

#[derive(Debug)]
struct SubmittedRows {
    template: Arc<Template>,
    /// The position of each task in the scenario's job list. Empty for generated tasks.
    positions: Vec<usize>,
    master_name: String,
}

impl TaskRows {
    pub fn add_submit(&mut self, user: ActorId, master_name: &str, submit: &Submit) {
        let positions = submit.tasks.iter().filter_map(|task| TaskModel::job_from_argv(&task.argv));
        let rows = SubmittedRows {
            template: Arc::clone(&submit.template),
            positions: positions.collect(),
            master_name: master_name.to_owned(),
        };
        self.unanswered.insert((user, submit.sequence), rows);
    }

    pub fn add_submit_reply(&mut self, user: ActorId, master: MasterId, reply: &Submitted) {
        if let Ok((task, _)) = reply.result
            && let Some(rows) = self.unanswered.remove(&(user, reply.sequence))
        {
            self.by_first_task.insert(TaskKey { master, task }, rows);
        }
    }

    /// Adds a task, with the columns that describe its outcome.
    pub fn push(&mut self, key: TaskKey, row: TaskRow) {
        self.rows.push((key, row));
    }

    /// Returns the complete rows, in the order of the outcomes.
    pub fn complete(&self, scenario: &Scenario) -> Vec<TaskRow> {
        let complete = |(key, row): &(TaskKey, TaskRow)| {
            let mut row = row.clone();
            if let Some((first, submit)) = self.by_first_task.range(..=key).next_back()
                && first.master == key.master
            {
                submit.fill_row(scenario, (key.task.0 - first.task.0) as usize, &mut row);
            }
            row
        };
        self.rows.iter().map(complete).collect()
    }
}

impl SubmittedRows {
    fn fill_row(&self, scenario: &Scenario, index: usize, row: &mut TaskRow) {
        let template = &*self.template;
        row.master.clone_from(&self.master_name);
        row.category = text_cell(template.category.clone());
        let resources = template.request().resources;
        row.cores = f64::from(resources.cores_milli) / 1e3;
        (row.memory_bytes, row.gpus) = (resources.memory_bytes, resources.gpus);
        row.time_limit_s = template.policy.wall_max.map(|limit| limit.as_secs_f64());
        let work = TaskModel::index_of(template).and_then(|number| scenario.work.get(number));
        let mut person = work.and_then(|work| work.submitter.as_deref());
        if let Some(list) = work.and_then(|work| work.jobs.as_deref())
            && let Some(position) = self.positions.get(index)
        {
            let job = &list.jobs[*position];
            row.id = text_cell(job.id.clone());
            person = list.kinds[job.kind].submitter.as_deref();
        }
        row.submitter = text_cell(person.unwrap_or(OWNER).to_owned());
    }
}
