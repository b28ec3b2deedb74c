//! The request to retry tasks with changed options.

use serde::{Deserialize, Serialize};

use crate::ids::TaskId;
use crate::tagged_fields;
use crate::task::Template;
use crate::time::Span;
use crate::wire::RetryTasks;

/// Retries tasks like [`RetryTasks`], but changes the options of some tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryChanged {
    /// Pairs of `(task to retry, task number of its retry)`. The retry's number is `None` unless
    /// the client has already submitted the retry itself.
    pub tasks: Vec<(TaskId, Option<TaskId>)>,
    /// The subset of `tasks` to which the changes apply.
    pub changed: Vec<TaskId>,
    /// The new options of the `changed` tasks.
    pub changes: OptionChanges,
}

impl From<RetryTasks> for RetryChanged {
    fn from(frame: RetryTasks) -> RetryChanged {
        RetryChanged { tasks: frame.tasks, changed: Vec::new(), changes: OptionChanges::default() }
    }
}

/// The options that a retry replaces. `None` keeps an option.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OptionChanges {
    /// The new number of cores, in thousandths.
    pub cores_milli: Option<u32>,
    /// The new memory limit.
    pub memory_bytes: Option<u64>,
    /// The new limit on disk space.
    pub disk_bytes: Option<u64>,
    /// The new limit on the run time.
    pub time_limit: Option<Span>,
    /// The new maximum number of retries.
    pub retries: Option<u16>,
    /// The new priority; greater numbers run first.
    pub priority: Option<i32>,
    /// Whether a task starts from the last checkpoint of its failed or cancelled attempt.
    pub continues: bool,
}

tagged_fields!(OptionChanges {
    fixed: [],
    required: [cores_milli, memory_bytes, disk_bytes, time_limit, retries, priority, continues],
    ignorable: [],
});

impl OptionChanges {
    /// Overwrites each option in `template` for which a new value is set.
    pub fn apply(&self, template: &mut Template) {
        let resources = &mut template.resources;
        let policy = &mut template.policy;
        resources.cores_milli = self.cores_milli.unwrap_or(resources.cores_milli);
        resources.memory_bytes = self.memory_bytes.unwrap_or(resources.memory_bytes);
        resources.disk_bytes = self.disk_bytes.unwrap_or(resources.disk_bytes);
        policy.wall_max = self.time_limit.or(policy.wall_max);
        policy.retries = self.retries.unwrap_or(policy.retries);
        policy.priority = self.priority.unwrap_or(policy.priority);
    }
}
