//! Reads the state of each job from the JSON of its Job and its pod.
//!
//! The pod decides, because a Job looks the same whether its pod runs, cannot start or was refused.
//! Decisions use only reason codes and exit statuses. Messages are quoted.

use std::collections::BTreeMap;

use muster_proto::wire::JobEndCause::{self, Disk, Memory, NodeFailure, Preempted, TimeLimit};
use serde_json::Value;

use super::{INIT_CONTAINER, JOB_LABEL, WORKER_CONTAINER, objects};
use crate::{Definition, Job, ListedJob, ListedState};

#[derive(Clone, Copy)]
struct JobObjects<'a> {
    job: &'a Value,
    pod: Option<&'a Value>,
}

/// Parses the output of `kubectl get jobs,pods --output=json`.
pub(super) fn parse_listing(
    definition: &Definition,
    jobs: &BTreeMap<u64, Job>,
    stdout: &str,
) -> Result<Vec<ListedJob>, String> {
    let list: Value = serde_json::from_str(stdout).unwrap_or_default();
    let items = list["items"].as_array().ok_or("`kubectl get` printed an incomplete list")?;
    let mut by_name = BTreeMap::new();
    for item in items {
        let Some(name) = item["metadata"]["labels"][JOB_LABEL].as_str() else {
            continue;
        };
        let objects = by_name.entry(name).or_insert(JobObjects { job: &Value::Null, pod: None });
        if item["kind"] == "Pod" {
            objects.pod = Some(item);
        } else {
            objects.job = item;
        }
    }
    let to_listed_job = |(name, objects): (&str, JobObjects<'_>)| {
        let (mut state, mut reason) = objects.pod.map_or_else(|| job_state(objects.job), pod_state);
        // A job gets its id once its Secret exists. Without the Secret, its pod would wait forever.
        let known = definition.job_number(name).and_then(|number| jobs.get(&number));
        if let Some(job) = known.filter(|job| job.id.is_none() && state == ListedState::Waiting) {
            state = ListedState::Stuck;
            reason = with_detail("its submission was not completed", &job.reason);
        }
        if known.is_some_and(|job| job.cancelled_ms.is_some() && job.failure.is_empty()) {
            "the pool has deleted the pod".clone_into(&mut reason);
        }
        let id = objects::name(name);
        ListedJob { name: name.to_owned(), id, cluster: None, state, reason, granted: None }
    };
    Ok(by_name.into_iter().map(to_listed_job).collect())
}

/// Returns the cause that `pod_state` or `job_state` has put into a job's reason.
pub(super) fn end_cause_in(reason: &str) -> Option<JobEndCause> {
    let mut causes = JobEndCause::ALL.into_iter().map(|(cause, _)| cause);
    causes.find(|cause| reason.starts_with(describe(*cause)))
}

fn describe(cause: JobEndCause) -> &'static str {
    match cause {
        TimeLimit => "the pod reached its deadline",
        Memory => "the pod exceeded its memory",
        Disk => "the pod exceeded its disk space",
        Preempted => "the pod was preempted, evicted or deleted",
        NodeFailure => "the pod's node failed",
    }
}

/// Returns the state of a Job that has no pod.
fn job_state(job: &Value) -> (ListedState, String) {
    let has_had_pod = ["succeeded", "failed"].iter().any(|count| !job["status"][count].is_null());
    if has_had_pod || condition(job, "Failed", "True").is_some() {
        // A pod that has ended by itself stays as long as its Job.
        (ListedState::Ended, describe(Preempted).to_owned())
    } else if job["spec"]["suspend"] == true {
        (ListedState::Waiting, "the Job is suspended".to_owned())
    } else {
        let reason = "the Job has no pod yet; `muster pool try` shows whether a quota prevents it";
        (ListedState::Waiting, reason.to_owned())
    }
}

fn pod_state(pod: &Value) -> (ListedState, String) {
    let status = &pod["status"];
    let state = match text(&status["phase"]) {
        "Succeeded" | "Failed" => ListedState::Ended,
        "Pending" => ListedState::Waiting,
        _ => ListedState::Running,
    };
    if let Some((cause, message)) = end_cause(pod) {
        return (state, with_detail(describe(cause), message));
    }
    if let Some(trouble) = start_trouble(pod) {
        return (ListedState::Stuck, trouble);
    }
    let worker = &container(pod, "containerStatuses", WORKER_CONTAINER)["state"];
    let reason = if let Some(unscheduled) = condition(pod, "PodScheduled", "False") {
        let architecture = pod["spec"]["nodeSelector"]["kubernetes.io/arch"].as_str();
        let nodes = architecture.map(|name| format!(" (It selects {name} nodes.)"));
        with_detail("no node takes the pod", text(&unscheduled["message"]))
            + &nodes.unwrap_or_default()
    } else if let Some(code) = worker["terminated"]["exitCode"].as_i64() {
        format!("exit status {code}")
    } else if state == ListedState::Waiting {
        "the pod is mounting its volumes, pulling its images or fetching Muster".to_owned()
    } else if state == ListedState::Ended {
        let reason =
            with_detail("the pod ended before its worker started", text(&status["message"]));
        return (ListedState::Stuck, reason);
    } else {
        text(&status["phase"]).to_owned()
    };
    (state, reason)
}

/// Returns why Kubernetes has ended the pod or is ending it, and its own message.
fn end_cause(pod: &Value) -> Option<(JobEndCause, &str)> {
    let status = &pod["status"];
    if let Some(disruption) = condition(pod, "DisruptionTarget", "True") {
        let cause = match text(&disruption["reason"]) {
            "DeletionByTaintManager" | "DeletionByPodGC" => NodeFailure,
            _ => Preempted,
        };
        return Some((cause, text(&disruption["message"])));
    }
    let end = &container(pod, "containerStatuses", WORKER_CONTAINER)["state"]["terminated"];
    let cause = match text(&status["reason"]) {
        "DeadlineExceeded" => TimeLimit,
        // An eviction for the node's sake is a disruption. This one is for the pod's own limit.
        "Evicted" => Disk,
        // With cgroup v1, the reason also appears if a task was killed and the worker went on.
        _ if end["reason"] == "OOMKilled" && end["exitCode"] != 0 => Memory,
        _ if !pod["metadata"]["deletionTimestamp"].is_null() => Preempted,
        _ => return None,
    };
    Some((cause, text(&status["message"])))
}

/// Returns why the pod will never run its job's script.
fn start_trouble(pod: &Value) -> Option<String> {
    let lists = ["initContainerStatuses", "containerStatuses"].map(|list| &pod["status"][list]);
    let mut containers = lists.into_iter().filter_map(Value::as_array).flatten();
    containers.find_map(container_trouble)
}

fn container_trouble(container: &Value) -> Option<String> {
    let name = text(&container["name"]);
    let image = text(&container["image"]);
    let waiting = &container["state"]["waiting"];
    let end = &container["state"]["terminated"];
    let option = if name == INIT_CONTAINER { "--init-image" } else { "--image" };
    let summary = match text(&waiting["reason"]) {
        "ErrImagePull" | "ImagePullBackOff" | "ErrImageNeverPull" | "InvalidImageName" => {
            Some(format!("the image {image} ({option}) cannot be pulled"))
        }
        "CreateContainerConfigError" => Some(format!("the container {name} cannot be created")),
        _ => None,
    };
    if let Some(summary) = summary {
        return Some(with_detail(&summary, text(&waiting["message"])));
    }
    // The statuses from 81 on and the message `started` come from the scripts beside this file.
    let message = text(&end["message"]).trim();
    let summary = match (name, end["exitCode"].as_i64()?) {
        (_, 0) => return None,
        (WORKER_CONTAINER, _) if message == "started" => return None,
        _ if end["reason"] == "StartError" => {
            format!("/bin/sh does not start in the image {image}")
        }
        (INIT_CONTAINER, 81) => "the pod cannot reach the foreman, or --program-url, to fetch \
             Muster; check the network policy and --address"
            .to_owned(),
        (INIT_CONTAINER, 82) => "the executable does not have the expected SHA-256".to_owned(),
        (INIT_CONTAINER, 83) => "the executable is for another CPU architecture".to_owned(),
        (WORKER_CONTAINER, 84) => {
            format!("the image {image} lacks glibc or libgcc_s, which Muster needs")
        }
        (WORKER_CONTAINER, 85) => {
            format!("Muster does not start in the image {image}, whose glibc is probably too old")
        }
        // Depending on its version, the container runtime reports a failed `exec` with either status.
        (WORKER_CONTAINER | INIT_CONTAINER, 1 | 255) if !message.is_empty() => format!(
            "the shell of the image {image} ({option}) fails, probably because the image is for \
             another CPU architecture"
        ),
        (WORKER_CONTAINER, _) => return None,
        (_, code) => format!("the container {name} exited with status {code}"),
    };
    Some(with_detail(&summary, message))
}

fn container<'a>(pod: &'a Value, list: &str, name: &str) -> &'a Value {
    let mut containers = pod["status"][list].as_array().into_iter().flatten();
    containers.find(|container| container["name"] == name).unwrap_or(&Value::Null)
}

fn condition<'a>(object: &'a Value, kind: &str, status: &str) -> Option<&'a Value> {
    let mut conditions = object["status"]["conditions"].as_array()?.iter();
    conditions.find(|condition| condition["type"] == kind && condition["status"] == status)
}

fn with_detail(summary: &str, detail: &str) -> String {
    let words = Vec::from_iter(detail.split_whitespace());
    let detail = String::from_iter(words.join(" ").chars().take(DETAIL_CHARS_MAX));
    if detail.is_empty() { summary.to_owned() } else { format!("{summary}: {detail}") }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

const DETAIL_CHARS_MAX: usize = 400;
