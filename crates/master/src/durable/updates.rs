//! Applies the journal events for new options and for holds. Options are stored in a *template*
//! that many tasks share, so a task gets new options by moving to another template.

use std::sync::Arc;

use muster_proto::TemplateId;
use muster_proto::submit::SubmitKey;
use muster_proto::task::{TaskChanges, Template};
use muster_proto::task_set::{TaskRange, tasks_of};
use serde::{Deserialize, Serialize};

use crate::DurableState;

/// Tasks that move to a template with different options. This is part of the journal format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedTasks {
    /// The new template.
    pub template: TemplateId,
    /// The template's contents, if this is its first use.
    pub contents: Option<Arc<Template>>,
    /// The numbers of the moved tasks.
    pub ranges: Vec<TaskRange>,
}

/// The tasks that one command submits, or that a program submits in one category.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TaskSeries {
    pub submit: SubmitKey,
    /// The submitter, or `None` for the project's owner.
    pub person: Option<String>,
    pub category: String,
}

impl TaskSeries {
    /// Returns the series of a template's tasks, or `None` if they belong to no submit.
    pub fn of(template: &Template) -> Option<TaskSeries> {
        Some(TaskSeries {
            submit: template.submit?,
            person: template.submitter.clone(),
            category: template.category.clone(),
        })
    }
}

/// An update of the tasks that a session has yet to submit. This is part of the journal format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaterTasks {
    pub series: TaskSeries,
    pub changes: TaskChanges,
    pub is_held: bool,
}

impl DurableState {
    /// Returns the update for the tasks that `session` submits with `template`, if there is one.
    pub(crate) fn update_of_new_tasks(
        &self,
        session: u64,
        template: &Template,
    ) -> Option<&LaterTasks> {
        let later = self.later_tasks.get(&session)?;
        (TaskSeries::of(template)? == later.series).then_some(later)
    }

    pub(super) fn move_tasks(&mut self, moved: &MovedTasks) {
        if let Some(contents) = &moved.contents {
            self.template_count = moved.template.0;
            self.add_template(moved.template, contents);
        }
        for task in moved.ranges.iter().copied().flat_map(tasks_of) {
            if let Some(open_task) = self.open.get_mut(&task) {
                let old_template = std::mem::replace(&mut open_task.template, moved.template);
                self.add_template_refs(moved.template, 1);
                self.remove_template_ref(old_template);
            }
        }
    }

    pub(super) fn release_holds(&mut self, ranges: &[TaskRange]) {
        for task in ranges.iter().copied().flat_map(tasks_of) {
            self.held.remove(task);
        }
    }
}
