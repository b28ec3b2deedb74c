//! The functions of `work_queue.h` that report a queue's statistics and status.

use std::ffi::c_int;
use std::mem::MaybeUninit;
use std::{io, ptr};

use muster_embedded::work_queue::StatsScope;
use serde::Deserialize;

use super::queue::{with_manager, work_queue};
use super::resources::{muster_rmsummary_create, rmsummary};
use crate::text::{OwnedText, Text};

/// Queue statistics. Times are in microseconds. Transfer times and the workers' memory, disk and
/// GPUs are always 0. Most fields from `total_workers_connected` on are Work Queue's aliases.
#[derive(Default, Deserialize)]
#[repr(C)]
pub struct work_queue_stats {
    pub workers_connected: c_int,
    pub workers_init: c_int,
    pub workers_idle: c_int,
    pub workers_busy: c_int,
    pub workers_able: c_int,
    pub workers_joined: c_int,
    pub workers_removed: c_int,
    pub workers_released: c_int,
    pub workers_idled_out: c_int,
    pub workers_fast_aborted: c_int,
    pub workers_blocked: c_int,
    pub workers_lost: c_int,
    pub tasks_waiting: c_int,
    pub tasks_on_workers: c_int,
    pub tasks_running: c_int,
    pub tasks_with_results: c_int,
    pub tasks_submitted: c_int,
    pub tasks_dispatched: c_int,
    pub tasks_done: c_int,
    pub tasks_failed: c_int,
    pub tasks_cancelled: c_int,
    pub tasks_exhausted_attempts: c_int,
    pub time_when_started: u64,
    pub time_send: u64,
    pub time_receive: u64,
    pub time_send_good: u64,
    pub time_receive_good: u64,
    pub time_status_msgs: u64,
    pub time_internal: u64,
    pub time_polling: u64,
    pub time_application: u64,
    pub time_workers_execute: u64,
    pub time_workers_execute_good: u64,
    pub time_workers_execute_exhaustion: u64,
    pub bytes_sent: i64,
    pub bytes_received: i64,
    pub bandwidth: f64,
    pub capacity_tasks: c_int,
    pub capacity_cores: c_int,
    pub capacity_memory: c_int,
    pub capacity_disk: c_int,
    pub capacity_gpus: c_int,
    pub capacity_instantaneous: c_int,
    pub capacity_weighted: c_int,
    pub total_cores: i64,
    pub total_memory: i64,
    pub total_disk: i64,
    pub committed_cores: i64,
    pub committed_memory: i64,
    pub committed_disk: i64,
    pub max_cores: i64,
    pub max_memory: i64,
    pub max_disk: i64,
    pub min_cores: i64,
    pub min_memory: i64,
    pub min_disk: i64,
    pub manager_load: f64,
    pub total_workers_connected: c_int,
    pub total_workers_joined: c_int,
    pub total_workers_removed: c_int,
    pub total_workers_lost: c_int,
    pub total_workers_idled_out: c_int,
    pub total_workers_fast_aborted: c_int,
    pub tasks_complete: c_int,
    pub total_tasks_dispatched: c_int,
    pub total_tasks_complete: c_int,
    pub total_tasks_failed: c_int,
    pub total_tasks_cancelled: c_int,
    pub total_exhausted_attempts: c_int,
    pub start_time: u64,
    pub total_send_time: u64,
    pub total_receive_time: u64,
    pub total_good_transfer_time: u64,
    pub total_execute_time: u64,
    pub total_good_execute_time: u64,
    pub total_exhausted_execute_time: u64,
    pub total_bytes_sent: i64,
    pub total_bytes_received: i64,
    pub capacity: f64,
    pub efficiency: f64,
    pub idle_percentage: f64,
    pub total_gpus: i64,
    pub committed_gpus: i64,
    pub max_gpus: i64,
    pub min_gpus: i64,
    pub port: c_int,
    pub priority: c_int,
    pub workers_ready: c_int,
    pub workers_full: c_int,
    pub total_worker_slots: c_int,
    pub avg_capacity: c_int,
    pub workers_blacklisted: c_int,
}

/// Fills `stats`. A foreman counts as one worker.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_get_stats(
    queue: Option<&work_queue>,
    stats: Option<&mut MaybeUninit<work_queue_stats>>,
) {
    fill(queue, StatsScope::Master, stats);
}

/// Like `work_queue_get_stats`, but includes the workers connected to foremen.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_get_stats_hierarchy(
    queue: Option<&work_queue>,
    stats: Option<&mut MaybeUninit<work_queue_stats>>,
) {
    fill(queue, StatsScope::Hierarchy, stats);
}

/// Fills in the statistics for the tasks of one category.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_get_stats_category(
    queue: Option<&work_queue>,
    category: Text,
    stats: Option<&mut MaybeUninit<work_queue_stats>>,
) {
    fill(queue, StatsScope::Category(category.optional().as_deref().unwrap_or("default")), stats);
}

/// Returns a JSON list, which the caller must free. `request` is "queue", "tasks", "workers" or
/// "categories".
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_status(queue: Option<&work_queue>, request: Text) -> OwnedText {
    let status = with_manager("status", queue, |manager| manager.status(&request.required()?));
    status.map(|status| OwnedText::new(status.to_string())).unwrap_or_default()
}

/// Returns a NULL-terminated array that gives the number of `workers` for each number of `cores`.
/// The caller must free the summaries and the array.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_workers_summary(queue: Option<&work_queue>) -> *mut *mut rmsummary {
    let counts = with_manager("workers_summary", queue, |manager| manager.workers_by_cores());
    let summaries = counts.into_iter().flatten().map(|(cores, workers)| {
        let mut summary = muster_rmsummary_create(-1.0);
        (summary.cores, summary.workers) = (cores as f64, workers as f64);
        Box::into_raw(summary)
    });
    summaries.chain([ptr::null_mut()]).collect::<Vec<_>>().leak().as_mut_ptr()
}

fn fill(
    queue: Option<&work_queue>,
    scope: StatsScope<'_>,
    stats: Option<&mut MaybeUninit<work_queue_stats>>,
) {
    // Convert through JSON, which matches the statistics to the C fields by name.
    let current_stats = with_manager("get_stats", queue, |manager| {
        Ok(serde_json::from_value(manager.stats(scope)?.to_json()).map_err(io::Error::other)?)
    });
    if let Some(stats) = stats {
        stats.write(current_stats.unwrap_or_default());
    }
}
