//! Muster emulates the API of Work Queue, the task library of CCTools. This file lists the calls
//! and tuning parameters that Muster ignores or rejects, each with the reason.

/// Returns why Muster does not support a Work Queue call or `tune` parameter, or `None` if no
/// limitation is known. Calls are identified by their Python method names.
pub fn limitation(name: &str) -> Option<&'static str> {
    parameter_limitation(name).or(match name {
        "specify_max_retries" => Some(
            "a lost worker does not use up a task's retries; the task fails after 100 lost workers",
        ),
        "specify_running_time_min" => {
            Some("tasks are matched to workers by their time limits; set a time limit for the task")
        }
        "specify_start_time_min" => {
            Some("tasks start as soon as possible; submit the task when it may start")
        }
        "specify_snapshot_file"
        | "specify_monitor_output"
        | "enable_monitoring_full"
        | "enable_monitoring with a directory"
        | "initialize_categories" => {
            Some("there is no resource monitor that writes files; see resources_measured")
        }
        "specify_category_autolabel_resource" => {
            Some("the mode of a category applies to all its resources")
        }
        "specify_priority of a queue" => {
            Some("sites give weights to projects; give the tasks priorities")
        }
        "specify_manager_preferred_connection" => {
            Some("workers connect to the address on their command line")
        }
        "specify_num_tasks_left" => Some("scheduling does not depend on the number of future tasks"),
        "specify_keepalive_interval" | "specify_keepalive_timeout" => {
            parameter_limitation("keepalive-interval")
        }
        "shutdown_workers" => Some(
            "workers are stopped by the user who started them; work_queue_worker exits after its --timeout",
        ),
        "ssl=(key, cert)" => Some("every connection uses mutual TLS with Muster's own keys"),
        _ => None,
    })
}

/// Returns why a `tune` parameter has no effect.
pub(super) fn parameter_limitation(name: &str) -> Option<&'static str> {
    Some(match name {
        "asynchrony-multiplier" | "asynchrony-modifier" => {
            "a worker automatically prefetches enough tasks to stay busy"
        }
        "min-transfer-timeout"
        | "foreman-transfer-timeout"
        | "transfer-outlier-factor"
        | "default-transfer-rate" => "a transfer continues while its connection is open",
        "keepalive-interval" | "keepalive-timeout" | "short-timeout" | "long-timeout" => {
            "links are watched by QUIC"
        }
        "category-steady-n-tasks"
        | "force-proportional-resources"
        | "force-proportional-resources-whole-tasks"
        | "proportional-resources"
        | "proportional-whole-tasks"
        | "ramp-down-heuristic"
        | "resource-submit-multiplier" => "tasks get exactly the resources that they ask for",
        "attempt-schedule-depth" => "all waiting tasks are considered",
        "hungry-minimum-factor" => "hungry() is based on the number of tasks that workers hold",
        "monitor-interval" => "there is no resource monitor",
        "wait-for-workers" => "tasks begin as soon as there is a worker",
        "wait-retrieve-many" | "max-retrievals" | "worker-retrievals" => {
            "results are returned as soon as they arrive"
        }
        _ => return None,
    })
}
