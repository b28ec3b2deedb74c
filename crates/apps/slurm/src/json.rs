//! Formats jobs for the `--json` option of the emulated Slurm commands. Only a subset of Slurm's
//! fields is included.
//!
//! A job's `state()` is a pair such as `("RUNNING", "R")`, and its `exit()` is (exit code, signal).

use serde_json::{Value, json};

use crate::listing::JobWithState;
use crate::{CLUSTER, SLURM_VERSION};

pub fn document(jobs: impl Iterator<Item = Value>) -> String {
    let jobs: Value = jobs.collect();
    format!(
        "{:#}\n",
        json!({ "meta": { "Slurm": { "release": SLURM_VERSION } }, "errors": [], "jobs": jobs })
    )
}

/// Formats a job for `squeue --json`. `exit_code` is a `wait` status: the script's exit code in the
/// high byte, and the signal in the low byte.
pub fn squeue_job(entry: &JobWithState) -> Value {
    let job = entry.job();
    let element = entry.allocation.element;
    let [input, output, error] =
        entry.allocation.stream_paths().map(|path| path.display().to_string());
    let fields = json!({
        "array_job_id": element.map_or(0, |_| entry.allocation.array_number()),
        "array_task_id": element.map(|element| element.index),
        "job_state": entry.state().0,
        "state_reason": entry.reason(),
        "exit_code": entry.exit().0 << 8 | entry.exit().1,
        "user_name": job.user,
        "user_id": job.uid,
        "comment": job.label("comment"),
        "features": job.label("constraint"),
        "dependency": job.dependency.as_deref().unwrap_or_default(),
        "command": job.command,
        "current_working_directory": job.directory,
        "standard_input": input,
        "standard_output": output,
        "standard_error": error,
        "cpus": job.total_cores(),
        "tasks": job.tasks.unwrap_or(1),
        "node_count": job.node_count(),
        "memory_per_node": job.memory_mib,
        "time_limit": job.limit_minutes,
        "submit_time": entry.submit_s().unwrap_or(0),
        "start_time": entry.start_s().unwrap_or(0),
        "end_time": entry.end_s().unwrap_or(0),
        "restart_cnt": entry.attempt().map_or(0, |run| run.restarts),
    });
    add_common_fields(fields, entry)
}

/// Formats a job for `sacct --json`.
pub fn sacct_job(entry: &JobWithState) -> Value {
    let job = entry.job();
    let element = entry.allocation.element;
    let exit = match entry.exit() {
        (0, 0) => json!({ "status": "SUCCESS", "return_code": 0 }),
        (code, 0) => json!({ "status": "ERROR", "return_code": code }),
        (_, signal) => {
            json!({ "status": "SIGNALED", "return_code": null, "signal": { "signal_id": signal } })
        }
    };
    let fields = json!({
        "array": {
            "job_id": element.map_or(0, |_| entry.allocation.array_number()),
            "task_id": element.map(|element| element.index),
        },
        "state": { "current": entry.state().0, "reason": entry.reason() },
        "exit_code": exit,
        "user": job.user,
        "comment": { "job": job.labels.get("comment") },
        "constraints": job.label("constraint"),
        "working_directory": job.directory,
        "required": { "CPUs": job.total_cores(), "memory": job.memory_mib },
        "time": {
            "submission": entry.submit_s().unwrap_or(0),
            "start": entry.start_s().unwrap_or(0),
            "end": entry.end_s().unwrap_or(0),
            "elapsed": entry.elapsed_s(),
            "limit": job.limit_minutes,
        },
    });
    add_common_fields(fields, entry)
}

fn add_common_fields(mut fields: Value, entry: &JobWithState) -> Value {
    fields["job_id"] = json!(entry.allocation.number);
    fields["name"] = json!(entry.job().name);
    fields["cluster"] = json!(CLUSTER);
    fields["nodes"] = json!(entry.host().unwrap_or_default());
    for label in ["account", "partition", "qos"] {
        fields[label] = json!(entry.job().label(label));
    }
    fields
}
