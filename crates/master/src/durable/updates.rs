//! Applies the journal events for two changes to unfinished tasks: new options, and the release
//! from a hold. Options are stored in a *template* that many tasks share, so a task gets new
//! options by moving to another template.

use std::sync::Arc;

use muster_proto::TemplateId;
use muster_proto::task::Template;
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

impl DurableState {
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
