//! The task options that can be changed after submission, for example with `muster update`. The
//! options are stored in a `Template`.

use serde::{Deserialize, Serialize};

use super::Template;
use crate::counted::Counted;
use crate::wire::OptionChanges;
use crate::{Span, tagged_fields};

/// New values for a task's options. `None` keeps an option, and `Some(None)` removes a limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskChanges {
    pub cores_milli: Option<u32>,
    pub memory_bytes: Option<u64>,
    pub disk_bytes: Option<u64>,
    /// The number of GPUs, and the share of one GPU in thousandths ([`Template::gpu_share_milli`]).
    pub gpus: Option<(u32, u32)>,
    /// Amounts of named resources, such as licences.
    pub counted: Option<Counted>,
    pub time_limit: Option<Option<Span>>,
    pub priority: Option<i32>,
    pub retries: Option<u16>,
    /// The hosts, workers and sites at which the task must not run.
    pub excluded: Option<Vec<String>>,
    pub running_max: Option<Option<u32>>,
    pub failure_limit: Option<Option<FailureLimit>>,
}

tagged_fields!(TaskChanges {
    fixed: [],
    required: [
        cores_milli,
        memory_bytes,
        disk_bytes,
        gpus,
        counted,
        time_limit,
        priority,
        retries,
        excluded,
        running_max,
        failure_limit
    ],
    ignorable: [],
});

/// The `--max-fails` limit. Once more than `tolerated` of a command's tasks have failed, the master
/// cancels the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FailureLimit {
    /// A random id of the `muster` invocation that submitted the tasks. Tasks with the same id
    /// share one failure count, even if their templates differ.
    pub command: u64,
    /// The number of failures that do not stop the command.
    pub tolerated: u64,
    /// Whether running tasks may finish, as with `--halt soon`.
    pub keeps_running: bool,
}

impl TaskChanges {
    /// Returns all changeable options of a template.
    pub fn of(template: &Template) -> TaskChanges {
        let Template { resources, policy, .. } = template;
        TaskChanges {
            cores_milli: Some(resources.cores_milli),
            memory_bytes: Some(resources.memory_bytes),
            disk_bytes: Some(resources.disk_bytes),
            gpus: Some((resources.gpus, template.gpu_share_milli)),
            counted: Some(template.counted.clone()),
            time_limit: Some(policy.wall_max),
            priority: Some(policy.priority),
            retries: Some(policy.retries),
            excluded: Some(template.excluded.clone()),
            running_max: Some(template.running_max),
            failure_limit: Some(template.failure_limit),
        }
    }

    /// Returns `template` with these changes applied. The first update saves the original options
    /// in `submitted_options`.
    pub fn update(&self, template: &Template) -> Template {
        let mut changed = self.applied_to(template);
        if changed != *template {
            changed.submitted_options.get_or_insert_with(|| Box::new(TaskChanges::of(template)));
        }
        changed
    }

    /// Returns the new template for a command that the user repeats. `self` holds the options of
    /// the repeated command.
    ///
    /// Only options that differ from the previous command apply. Suppose that a user submits with
    /// `--memory 4G`, and then runs `muster update --memory 8G`. Repeating the command with
    /// `--resume` keeps 8G, but repeating it with `--memory 16G` sets 16G.
    pub fn resubmit(&self, template: &Template) -> Template {
        let previous = template
            .submitted_options
            .as_deref()
            .cloned()
            .unwrap_or_else(|| TaskChanges::of(template));
        let differences = self.clone().without_unchanged(&previous);
        let mut changed = differences.applied_to(template);
        if differences != TaskChanges::default() {
            // Remember this command's options for the next comparison. Options that it does not set
            // keep their values from the previous command.
            changed.submitted_options =
                Some(Box::new(TaskChanges::of(&self.applied_to(&previous.applied_to(template)))));
        }
        changed
    }

    /// Returns these changes followed by `later`, whose values take precedence.
    #[must_use]
    pub fn followed_by(self, later: TaskChanges) -> TaskChanges {
        TaskChanges {
            cores_milli: later.cores_milli.or(self.cores_milli),
            memory_bytes: later.memory_bytes.or(self.memory_bytes),
            disk_bytes: later.disk_bytes.or(self.disk_bytes),
            gpus: later.gpus.or(self.gpus),
            counted: later.counted.or(self.counted),
            time_limit: later.time_limit.or(self.time_limit),
            priority: later.priority.or(self.priority),
            retries: later.retries.or(self.retries),
            excluded: later.excluded.or(self.excluded),
            running_max: later.running_max.or(self.running_max),
            failure_limit: later.failure_limit.or(self.failure_limit),
        }
    }

    /// Removes the values that `previous` has too.
    #[must_use]
    pub fn without_unchanged(mut self, previous: &TaskChanges) -> TaskChanges {
        clear_if_equal(&mut self.cores_milli, previous.cores_milli.as_ref());
        clear_if_equal(&mut self.memory_bytes, previous.memory_bytes.as_ref());
        clear_if_equal(&mut self.disk_bytes, previous.disk_bytes.as_ref());
        clear_if_equal(&mut self.gpus, previous.gpus.as_ref());
        clear_if_equal(&mut self.counted, previous.counted.as_ref());
        clear_if_equal(&mut self.time_limit, previous.time_limit.as_ref());
        clear_if_equal(&mut self.priority, previous.priority.as_ref());
        clear_if_equal(&mut self.retries, previous.retries.as_ref());
        clear_if_equal(&mut self.excluded, previous.excluded.as_ref());
        clear_if_equal(&mut self.running_max, previous.running_max.as_ref());
        clear_if_equal(&mut self.failure_limit, previous.failure_limit.as_ref());
        self
    }

    fn applied_to(&self, template: &Template) -> Template {
        let mut changed = template.clone();
        let resources = &mut changed.resources;
        let policy = &mut changed.policy;
        resources.cores_milli = self.cores_milli.unwrap_or(resources.cores_milli);
        resources.memory_bytes = self.memory_bytes.unwrap_or(resources.memory_bytes);
        resources.disk_bytes = self.disk_bytes.unwrap_or(resources.disk_bytes);
        (resources.gpus, changed.gpu_share_milli) =
            self.gpus.unwrap_or((resources.gpus, changed.gpu_share_milli));
        policy.wall_max = self.time_limit.unwrap_or(policy.wall_max);
        policy.priority = self.priority.unwrap_or(policy.priority);
        policy.retries = self.retries.unwrap_or(policy.retries);
        changed.counted = self.counted.clone().unwrap_or(changed.counted);
        changed.excluded = self.excluded.clone().unwrap_or(changed.excluded);
        changed.running_max = self.running_max.unwrap_or(changed.running_max);
        changed.failure_limit = self.failure_limit.unwrap_or(changed.failure_limit);
        changed
    }

    /// Returns an upper bound of the encoded size in bytes.
    pub(super) fn weight(&self) -> usize {
        self.applied_to(&Template::default()).weight()
    }
}

impl From<OptionChanges> for TaskChanges {
    fn from(changes: OptionChanges) -> TaskChanges {
        TaskChanges {
            cores_milli: changes.cores_milli,
            memory_bytes: changes.memory_bytes,
            disk_bytes: changes.disk_bytes,
            time_limit: changes.time_limit.map(Some),
            priority: changes.priority,
            retries: changes.retries,
            ..TaskChanges::default()
        }
    }
}

impl Template {
    /// Returns this template with the default value for each changeable option.
    #[must_use]
    pub fn without_changeable_options(&self) -> Template {
        Template {
            submitted_options: None,
            first_template: None,
            ..TaskChanges::of(&Template::default()).applied_to(self)
        }
    }
}

fn clear_if_equal<T: PartialEq>(value: &mut Option<T>, other: Option<&T>) {
    if value.as_ref() == other {
        *value = None;
    }
}
