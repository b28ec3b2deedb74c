//! Work Queue functions that are unnecessary or unsupported in Muster.
//!
//! An unsupported function calls `refuse`, which prints a warning and sets `errno`. The first
//! argument of `refuse` is the function's name. The second is either the explanation, or a key
//! under which `refuse` looks up the explanation.

use std::ffi::c_int;

use super::constants::{
    WORK_QUEUE_DEFAULT_KEEPALIVE_INTERVAL, WORK_QUEUE_DEFAULT_KEEPALIVE_TIMEOUT, work_queue_file_t,
};
use super::messages::refuse;
use super::queue::work_queue;
use super::resources::rmsummary;
use super::task_struct::work_queue_task;
use crate::text::{OwnedText, Text};

/// Does nothing, because caches identify files by their contents.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_invalidate_cached_file(
    _queue: Option<&work_queue>,
    _local: Text,
    _kind: work_queue_file_t,
) {
}

/// Does nothing, because a named queue always registers with the catalog, if there is one.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_manager_mode(_queue: Option<&work_queue>, _mode: c_int) {}

/// Does nothing, because the statistics always include the capacity.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_estimate_capacity_on(_queue: Option<&work_queue>, _on: c_int) {
}

/// Returns 1, because tasks are always measured. If a directory is given, warns that no files are
/// written to it.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_enable_monitoring(
    _queue: Option<&work_queue>,
    directory: Text,
    _watchdog: c_int,
) -> c_int {
    if directory.bytes().is_some() {
        refuse("enable_monitoring", "enable_monitoring with a directory");
    }
    1
}

/// Returns 1, and warns that no time series are written.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_enable_monitoring_full(
    _queue: Option<&work_queue>,
    _directory: Text,
    _watchdog: c_int,
) -> c_int {
    refuse("enable_monitoring_full", "enable_monitoring_full");
    1
}

/// Not supported.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_enable_category_resource(
    _queue: Option<&work_queue>,
    _category: Text,
    _resource: Text,
    _on: c_int,
) -> c_int {
    refuse("enable_category_resource", "specify_category_autolabel_resource");
    0
}

/// Not supported.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_initialize_categories(
    _queue: Option<&work_queue>,
    _most: Option<&rmsummary>,
    _path: Text,
) {
    refuse("initialize_categories", "initialize_categories");
}

/// Not supported.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_shut_down_workers(
    _queue: Option<&work_queue>,
    _count: c_int,
) -> c_int {
    refuse("shut_down_workers", "shutdown_workers");
    0
}

/// Only the default value is supported.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_priority(_queue: Option<&work_queue>, priority: c_int) {
    if priority != 0 {
        refuse("specify_priority", "specify_priority of a queue");
    }
}

/// Only the default value is supported.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_num_tasks_left(_queue: Option<&work_queue>, count: c_int) {
    if count > 0 {
        refuse("specify_num_tasks_left", "specify_num_tasks_left");
    }
}

/// Only the default value is supported.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_keepalive_interval(
    _queue: Option<&work_queue>,
    seconds: c_int,
) {
    if seconds != WORK_QUEUE_DEFAULT_KEEPALIVE_INTERVAL {
        refuse("specify_keepalive_interval", "specify_keepalive_interval");
    }
}

/// Only the default value is supported.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_keepalive_timeout(
    _queue: Option<&work_queue>,
    seconds: c_int,
) {
    if seconds != WORK_QUEUE_DEFAULT_KEEPALIVE_TIMEOUT {
        refuse("specify_keepalive_timeout", "specify_keepalive_timeout");
    }
}

/// Only the default value is supported.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_manager_preferred_connection(_queue: Option<&work_queue>, mode: Text) {
    if mode.bytes() != Some(b"by_ip") {
        refuse("manager_preferred_connection", "specify_manager_preferred_connection");
    }
}

/// Not supported.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_debug_path(_queue: Option<&work_queue>, _path: Text) {
    refuse("specify_debug_path", "Muster does not register logs with a log server");
}

/// Only the default value is supported.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_tlq_port(_queue: Option<&work_queue>, port: c_int) {
    if port != 0 {
        refuse("specify_tlq_port", "Muster does not register logs with a log server");
    }
}

/// Not supported.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_set_bandwidth_limit(_queue: Option<&work_queue>, _bandwidth: Text) {
    refuse("set_bandwidth_limit", "set bandwidth limits at the foreman of each site");
}

/// Not supported.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_get_effective_bandwidth(_queue: Option<&work_queue>) -> f64 {
    refuse("get_effective_bandwidth", "the time of transfers is not measured");
    0.0
}

/// Not supported. The caller must free the returned string.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_get_worker_summary(_queue: Option<&work_queue>) -> OwnedText {
    refuse("get_worker_summary", "use work_queue_workers_summary");
    OwnedText::new("n/a")
}

/// Only the default value is supported.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_max_retries(
    _task: Option<&mut work_queue_task>,
    retries: i64,
) {
    if retries > 0 {
        refuse("task_specify_max_retries", "specify_max_retries");
    }
}

/// Only the default value is supported.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_running_time_min(
    _task: Option<&mut work_queue_task>,
    seconds: i64,
) {
    if seconds > 0 {
        refuse("task_specify_running_time_min", "specify_running_time_min");
    }
}

/// Not supported.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_task_specify_monitor_output(
    _task: Option<&mut work_queue_task>,
    _directory: Text,
) {
    refuse("task_specify_monitor_output", "specify_monitor_output");
}

/// Not supported.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_snapshot_file(
    _task: Option<&mut work_queue_task>,
    _path: Text,
) -> c_int {
    refuse("specify_snapshot_file", "specify_snapshot_file");
    0
}

/// Not supported. Returns NULL.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_generate_disk_alloc_full_filename(
    _directory: Text,
    _id: c_int,
) -> OwnedText {
    refuse("generate_disk_alloc_full_filename", "workers do not create loop devices");
    OwnedText::default()
}
