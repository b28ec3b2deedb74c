//! The functions of `work_queue.h` that create tasks and set their options. The functions for input
//! and output files are in `task_files`.

use std::ffi::c_int;

use super::constants::work_queue_schedule_t;
use super::messages::checked;
use super::resources::{muster_rmsummary_merge_override, rmsummary};
use super::task_struct::work_queue_task;
use crate::text::Text;

/// Creates a task that runs a command with `/bin/sh`.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_create(command: Text) -> Box<work_queue_task> {
    Box::new(work_queue_task::new(command.copy()))
}

/// Creates a task with the same specification.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_clone(
    task: Option<&work_queue_task>,
) -> Option<Box<work_queue_task>> {
    let task = task?;
    let mut copy = work_queue_task {
        tag: task.tag.clone(),
        category: task.category.clone(),
        coprocess: task.coprocess.clone(),
        priority: task.priority,
        worker_selection_algorithm: task.worker_selection_algorithm,
        resources_requested: task.resources_requested.clone(),
        ..work_queue_task::new(task.command_line.clone())
    };
    copy.muster.spec = task.muster.spec.clone();
    Some(Box::new(copy))
}

/// Frees a task. If the task is still in a queue, it is cancelled.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_delete(task: Option<Box<work_queue_task>>) {
    if let Some(task) = task
        && let Some(queue) = task.muster.queue.upgrade()
        // Locking fails in a forked child, which must not cancel its parent's task.
        && queue.manager.lock().is_ok()
    {
        checked("task_delete", || queue.cancel(task.taskid));
    }
}

/// Replaces the command.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_command(
    task: Option<&mut work_queue_task>,
    command: Text,
) {
    if let Some(task) = task {
        task.command_line = command.copy();
    }
}

/// Sets a string that the application can use to identify the task.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_tag(task: Option<&mut work_queue_task>, tag: Text) {
    if let Some(task) = task {
        task.tag = tag.copy();
    }
}

/// Sets the task's category.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_category(
    task: Option<&mut work_queue_task>,
    category: Text,
) {
    if let Some(task) = task {
        task.category = category.copy();
    }
}

/// Sets the task's priority. Higher numbers run first.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_priority(
    task: Option<&mut work_queue_task>,
    priority: f64,
) {
    if let Some(task) = task {
        task.priority = priority;
    }
}

/// Sets one of `WORK_QUEUE_SCHEDULE_*`.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_algorithm(
    task: Option<&mut work_queue_task>,
    algorithm: work_queue_schedule_t,
) {
    if let Some(task) = task {
        task.worker_selection_algorithm = algorithm;
    }
}

/// Prefers a host or site.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_preferred_host(
    task: Option<&mut work_queue_task>,
    host: Text,
) {
    if let Some(task) = task {
        task.muster.spec.preferred.extend(host.optional());
    }
}

/// Runs the task only on workers that have this feature.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_feature(task: Option<&mut work_queue_task>, name: Text) {
    if let Some(task) = task {
        task.muster.spec.features.extend(name.optional());
    }
}

/// Sets an environment variable for the task. A NULL value removes the variable.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_environment_variable(
    task: Option<&mut work_queue_task>,
    name: Text,
    value: Text,
) {
    if let Some(task) = task {
        task.muster.spec.environment.extend(name.optional().map(|name| (name, value.optional())));
    }
}

/// Sets the number of CPU cores. A negative value selects the category's setting, or one core.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_cores(task: Option<&mut work_queue_task>, cores: c_int) {
    if let Some(task) = task {
        task.requested().cores = cores.into();
    }
}

/// Sets the number of GPUs.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_gpus(task: Option<&mut work_queue_task>, gpus: c_int) {
    if let Some(task) = task {
        task.requested().gpus = gpus.into();
    }
}

/// Limits the task's memory.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_memory(
    task: Option<&mut work_queue_task>,
    megabytes: i64,
) {
    if let Some(task) = task {
        task.requested().memory = megabytes as f64;
    }
}

/// Limits the task's disk space.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_disk(task: Option<&mut work_queue_task>, megabytes: i64) {
    if let Some(task) = task {
        task.requested().disk = megabytes as f64;
    }
}

/// Sets the task's deadline, measured from the Unix epoch.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_end_time(
    task: Option<&mut work_queue_task>,
    microseconds: i64,
) {
    if let Some(task) = task {
        task.requested().end = to_seconds_or_unset(microseconds);
    }
}

/// Limits the task's run time.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_running_time(
    task: Option<&mut work_queue_task>,
    microseconds: i64,
) {
    if let Some(task) = task {
        task.requested().wall_time = to_seconds_or_unset(microseconds);
    }
}

/// Limits the task's run time.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_running_time_max(
    task: Option<&mut work_queue_task>,
    seconds: i64,
) {
    if let Some(task) = task {
        task.requested().wall_time = to_seconds_or_unset(seconds.saturating_mul(1_000_000));
    }
}

/// Requests every resource that is set in the summary.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_resources(
    task: Option<&mut work_queue_task>,
    resources: Option<&rmsummary>,
) {
    if let Some(task) = task {
        muster_rmsummary_merge_override(Some(task.requested()), resources);
    }
}

/// Not supported for a time that is still in the future at submission: the task is then returned as
/// `WORK_QUEUE_RESULT_FORSAKEN`.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_start_time_min(
    task: Option<&mut work_queue_task>,
    microseconds: i64,
) {
    if let Some(task) = task {
        task.requested().start = to_seconds_or_unset(microseconds);
    }
}

/// Not supported: the task is returned as `WORK_QUEUE_RESULT_FORSAKEN`.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_coprocess(
    task: Option<&mut work_queue_task>,
    name: Text,
) {
    if let Some(task) = task {
        task.coprocess = name.copy();
    }
}

fn to_seconds_or_unset(microseconds: i64) -> f64 {
    if microseconds > 0 { microseconds as f64 / 1e6 } else { -1.0 }
}
