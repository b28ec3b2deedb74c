//! `struct work_queue_task`, whose fields C applications read and write directly.

use std::ffi::c_int;
use std::sync::Weak;

use muster_embedded::work_queue::{TaskReport, TaskSpec};
use muster_host::clock::wall_ms;

use super::constants::{
    WORK_QUEUE_RESULT_RESOURCE_EXHAUSTION, WORK_QUEUE_RESULT_STDOUT_MISSING,
    WORK_QUEUE_RESULT_UNKNOWN, work_queue_result_t, work_queue_schedule_t,
};
use super::queue::SharedQueueState;
use super::resources::{muster_rmsummary_create, rmsummary};
use crate::text::OwnedText;

/// The opaque list type from `list.h`.
pub struct list;

/// The part of a task that only the library uses.
#[derive(Default)]
pub struct work_queue_task_private {
    /// The settings that have no field in the C structure.
    pub spec: TaskSpec,
    /// The queue to which the task is currently submitted, if any.
    pub queue: Weak<SharedQueueState>,
}

/// A task, which owns its strings and summaries. Times are in microseconds. The list fields are
/// NULL, and transfer times are not measured separately.
#[derive(Default)]
#[repr(C)]
pub struct work_queue_task {
    pub tag: OwnedText,
    pub command_line: OwnedText,
    pub worker_selection_algorithm: work_queue_schedule_t,
    pub output: OwnedText,
    pub input_files: *mut list,
    pub output_files: *mut list,
    pub env_list: *mut list,
    pub taskid: c_int,
    pub return_status: c_int,
    pub result: work_queue_result_t,
    pub host: OwnedText,
    pub hostname: OwnedText,
    pub coprocess: OwnedText,
    pub category: OwnedText,
    pub resource_request: c_int,
    pub priority: f64,
    pub max_retries: c_int,
    pub try_count: c_int,
    pub exhausted_attempts: c_int,
    pub fast_abort_count: c_int,
    pub time_when_submitted: u64,
    pub time_when_done: u64,
    pub disk_allocation_exhausted: c_int,
    pub min_running_time: i64,
    pub time_when_commit_start: u64,
    pub time_when_commit_end: u64,
    pub time_when_retrieval: u64,
    pub time_workers_execute_last: u64,
    pub time_workers_execute_all: u64,
    pub time_workers_execute_exhaustion: u64,
    pub time_workers_execute_failure: u64,
    pub bytes_received: i64,
    pub bytes_sent: i64,
    pub bytes_transferred: i64,
    pub resources_allocated: Option<Box<rmsummary>>,
    pub resources_measured: Option<Box<rmsummary>>,
    pub resources_requested: Option<Box<rmsummary>>,
    pub monitor_output_directory: OwnedText,
    pub monitor_snapshot_file: OwnedText,
    pub features: *mut list,
    pub time_task_submit: u64,
    pub time_task_finish: u64,
    pub time_committed: u64,
    pub time_send_input_start: u64,
    pub time_send_input_finish: u64,
    pub time_receive_result_start: u64,
    pub time_receive_result_finish: u64,
    pub time_receive_output_start: u64,
    pub time_receive_output_finish: u64,
    pub time_execute_cmd_start: u64,
    pub time_execute_cmd_finish: u64,
    pub total_transfer_time: u64,
    pub cmd_execution_time: u64,
    pub total_cmd_execution_time: u64,
    pub total_cmd_exhausted_execute_time: u64,
    pub total_time_until_worker_failure: u64,
    pub total_bytes_received: i64,
    pub total_bytes_sent: i64,
    pub total_bytes_transferred: i64,
    pub time_app_delay: u64,
    pub muster: Box<work_queue_task_private>,
}

impl work_queue_task {
    pub fn new(command_line: OwnedText) -> work_queue_task {
        let unknown = || Some(muster_rmsummary_create(-1.0));
        work_queue_task {
            command_line,
            category: OwnedText::new("default"),
            return_status: -1,
            result: WORK_QUEUE_RESULT_UNKNOWN,
            resources_allocated: unknown(),
            resources_measured: unknown(),
            resources_requested: unknown(),
            ..work_queue_task::default()
        }
    }

    /// Returns the requested resources, creating an empty summary if the field is NULL.
    pub fn requested(&mut self) -> &mut rmsummary {
        self.resources_requested.get_or_insert_with(|| muster_rmsummary_create(-1.0))
    }

    /// Builds the task's specification from the current values of the C fields.
    pub fn spec(&mut self) -> TaskSpec {
        let resources = self.requested().amounts();
        TaskSpec {
            command: self.command_line.optional().unwrap_or_default(),
            tag: self.tag.optional(),
            category: self.category.optional().unwrap_or_default(),
            priority: self.priority,
            algorithm: self.worker_selection_algorithm,
            end_ms: resources.get("end").filter(|end| **end > 0.0).map(|end| (end * 1e3) as u64),
            resources,
            ..self.muster.spec.clone()
        }
    }

    /// Prepares the task for submission: sets its id and submit time, and clears any earlier
    /// result.
    pub fn begin(&mut self, id: c_int) {
        (self.taskid, self.result, self.return_status) = (id, WORK_QUEUE_RESULT_UNKNOWN, -1);
        self.output = OwnedText::default();
        [self.time_when_submitted, self.time_task_submit] = [wall_ms() * 1_000; 2];
    }

    /// Copies the result of the finished task into the C fields.
    pub fn end(&mut self, report: &TaskReport) {
        (self.result, self.return_status) = (report.result, report.return_status);
        match report.output() {
            Ok(output) => self.output = OwnedText::new(output),
            Err(_) => self.result |= WORK_QUEUE_RESULT_STDOUT_MISSING,
        }
        let mut measured = rmsummary::of(&report.measured());
        measured.limits_exceeded = report.limits_exceeded().as_ref().map(rmsummary::of);
        measured.exit_status = report.return_status.into();
        self.resources_measured = Some(measured);
        self.resources_allocated = Some(rmsummary::of(&report.allocated));
        self.exhausted_attempts = (report.result == WORK_QUEUE_RESULT_RESOURCE_EXHAUSTION).into();
        let ended = report.ended.as_ref();
        self.set_times(
            ended.map_or_else(wall_ms, |ended| ended.record.finished_ms) * 1_000,
            report.run_us(),
        );
        self.hostname = OwnedText::new(ended.map_or("", |ended| &ended.worker));
        self.host = OwnedText::new(
            ended.map(|ended| format!("{}@{}", ended.worker, ended.site)).unwrap_or_default(),
        );
        self.try_count = ended.map_or(0, |ended| ended.attempts.cast_signed());
        let outputs = ended.iter().flat_map(|ended| &ended.downloaded.outputs);
        let bytes = outputs.map(|output| output.bytes.cast_signed()).sum();
        [
            self.bytes_received,
            self.total_bytes_received,
            self.bytes_transferred,
            self.total_bytes_transferred,
        ] = [bytes; 4];
    }

    /// Fills in the time fields. Transfers are not timed, so they appear to take no time.
    fn set_times(&mut self, end: u64, run_time_us: u64) {
        let start_us = end.saturating_sub(run_time_us).max(self.time_when_submitted);
        [
            self.time_when_commit_start,
            self.time_when_commit_end,
            self.time_committed,
            self.time_send_input_start,
            self.time_send_input_finish,
            self.time_execute_cmd_start,
        ] = [start_us; 6];
        [
            self.time_execute_cmd_finish,
            self.time_when_retrieval,
            self.time_receive_result_start,
            self.time_receive_result_finish,
            self.time_receive_output_start,
            self.time_receive_output_finish,
            self.time_when_done,
            self.time_task_finish,
        ] = [end; 8];
        [
            self.time_workers_execute_last,
            self.time_workers_execute_all,
            self.cmd_execution_time,
            self.total_cmd_execution_time,
        ] = [run_time_us; 4];
        let exhausted_time = if self.exhausted_attempts > 0 { run_time_us } else { 0 };
        [self.time_workers_execute_exhaustion, self.total_cmd_exhausted_execute_time] =
            [exhausted_time; 2];
    }
}
