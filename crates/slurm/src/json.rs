//! Formats jobs for `--json`, with a subset of Slurm's fields.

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

/// Formats a job for `squeue --json`.
pub fn of_queue(listed: &JobWithState) -> Value {
    let (job, element) = (listed.job(), listed.allocation.element);
    let [input, output, error] = listed
        .allocation
        .stream_paths()
        .map(|path| path.display().to_string());
    let own = json!({
        "array_job_id": element.map_or(0, |_| listed.allocation.array_number()),
        "array_task_id": element.map(|element| element.index),
        "job_state": listed.state().0,
        "state_reason": listed.reason(),
        "exit_code": listed.exit().0 << 8 | listed.exit().1,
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
        "cpus": job.cores(),
        "tasks": job.tasks.unwrap_or(1),
        "node_count": 1,
        "memory_per_node": job.memory_mib,
        "time_limit": job.limit_minutes,
        "submit_time": listed.submit_s().unwrap_or(0),
        "start_time": listed.start_s().unwrap_or(0),
        "end_time": listed.end_s().unwrap_or(0),
        "restart_cnt": listed.run().map_or(0, |run| run.restarts),
    });
    with_common(own, listed)
}

/// Formats a job for `sacct --json`.
pub fn of_accounting(listed: &JobWithState) -> Value {
    let (job, element) = (listed.job(), listed.allocation.element);
    let exit = match listed.exit() {
        (0, 0) => json!({ "status": "SUCCESS", "return_code": 0 }),
        (code, 0) => json!({ "status": "ERROR", "return_code": code }),
        (_, signal) => {
            json!({ "status": "SIGNALED", "return_code": null, "signal": { "signal_id": signal } })
        }
    };
    let own = json!({
        "array": {
            "job_id": element.map_or(0, |_| listed.allocation.array_number()),
            "task_id": element.map(|element| element.index),
        },
        "state": { "current": listed.state().0, "reason": listed.reason() },
        "exit_code": exit,
        "user": job.user,
        "comment": { "job": job.labels.get("comment") },
        "constraints": job.label("constraint"),
        "working_directory": job.directory,
        "required": { "CPUs": job.cores(), "memory": job.memory_mib },
        "time": {
            "submission": listed.submit_s().unwrap_or(0),
            "start": listed.start_s().unwrap_or(0),
            "end": listed.end_s().unwrap_or(0),
            "elapsed": listed.elapsed_s(),
            "limit": job.limit_minutes,
        },
    });
    with_common(own, listed)
}

fn with_common(mut fields: Value, listed: &JobWithState) -> Value {
    fields["job_id"] = json!(listed.allocation.number);
    fields["name"] = json!(listed.job().name);
    fields["cluster"] = json!(CLUSTER);
    fields["nodes"] = json!(listed.host().unwrap_or_default());
    for label in ["account", "partition", "qos"] {
        fields[label] = json!(listed.job().label(label));
    }
    fields
}
