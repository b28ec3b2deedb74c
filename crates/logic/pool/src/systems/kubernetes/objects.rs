//! Builds a job's pod, Job and Secret.
//!
//! The pod's working directory is an `emptyDir` that becomes a relocatable job directory: the init
//! container puts the executable there, and a link to the script in the Secret.

use muster_proto::Resources;
use serde_json::{Value, json};

use super::{INIT_CONTAINER, JOB_LABEL, KubernetesSettings, POOL_LABEL, WORKER_CONTAINER};
use crate::Job;
use crate::systems::JobSubmission;
use crate::systems::handler::{PROGRAM_PATH, SECRET_DIR};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Worker,
    /// The pod exits once it has fetched the executable and run it. It has no Secret.
    TestRun,
}

/// Returns a pod without images and commands that fits the restricted security profile.
pub fn default_pod() -> Value {
    let container = |name: &str| {
        let security =
            json!({ "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } });
        json!([{ "name": name, "securityContext": security }])
    };
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        other => other,
    };
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "spec": {
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "terminationGracePeriodSeconds": TERMINATION_SECONDS,
            "nodeSelector": { "kubernetes.io/arch": architecture },
            "securityContext": {
                "runAsNonRoot": true,
                "runAsUser": 1000,
                "runAsGroup": 1000,
                "seccompProfile": { "type": "RuntimeDefault" },
            },
            "initContainers": container(INIT_CONTAINER),
            "containers": container(WORKER_CONTAINER),
        },
    })
}

pub fn check_pod(pod: &Value) -> Result<(), String> {
    let containers = pod["spec"]["containers"].as_array().map_or(&[][..], Vec::as_slice);
    let (true, [worker]) = (pod["kind"] == "Pod", containers) else {
        return Err(format!("it must describe a Pod whose only container is `{WORKER_CONTAINER}`"));
    };
    let mut keys = pod.as_object().into_iter().flat_map(serde_json::Map::keys);
    let known = ["apiVersion", "kind", "metadata", "spec", "status"];
    if let Some(key) = keys.find(|key| !known.contains(&key.as_str())) {
        return Err(format!("a pod has no field `{key}`; its settings belong below `spec:`"));
    }
    let is_set = |name: &&str| {
        ["requests", "limits"].iter().any(|part| !worker["resources"][part][name].is_null())
    };
    if let Some(name) = ["cpu", "memory", "ephemeral-storage"].into_iter().find(is_set) {
        return Err(format!("it sets {name}; use --cores, --memory and --disk"));
    }
    match ["image", "command", "args"].into_iter().find(|name| !worker[name].is_null()) {
        Some(name) => Err(format!("it sets the worker's {name}; use --image, --prolog and --wrap")),
        None => Ok(()),
    }
}

pub(super) fn job(
    settings: &KubernetesSettings,
    submission: &JobSubmission<'_>,
    purpose: Purpose,
) -> Value {
    let pod = pod(settings, submission, purpose);
    // The Job gets the template's labels too, because queueing systems read them there.
    let mut metadata = pod["metadata"].clone();
    metadata["name"] = json!(name(&submission.files.name));
    json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": metadata,
        "spec": {
            "backoffLimit": 0,
            "ttlSecondsAfterFinished": FINISHED_TTL_SECONDS,
            // A Job's deadline includes the time in the queue. It removes a forgotten test run.
            "activeDeadlineSeconds": (purpose == Purpose::TestRun).then_some(TEST_RUN_SECONDS),
            "template": { "metadata": pod["metadata"], "spec": pod["spec"] },
        },
    })
}

pub(super) fn secret(submission: &JobSubmission<'_>) -> Value {
    let mut metadata = metadata(&Value::Null, submission);
    metadata["name"] = json!(name(&submission.files.name));
    json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": metadata,
        "immutable": true,
        "stringData": { "script": submission.script, "identity": submission.identity },
    })
}

pub(super) fn pod(
    settings: &KubernetesSettings,
    submission: &JobSubmission<'_>,
    purpose: Purpose,
) -> Value {
    let mut spec = settings.pod["spec"].clone();
    spec["restartPolicy"] = json!("Never");
    if let Some(seconds) = submission.time_limit_seconds() {
        spec["activeDeadlineSeconds"] = json!(seconds);
    }
    push(&mut spec["volumes"], json!({ "name": "muster", "emptyDir": {} }));
    avoid_nodes(&mut spec, submission.excluded);

    let shape = &submission.job.shape;
    let fetch = fetch_command(settings, submission);
    let init = container(&mut spec["initContainers"], INIT_CONTAINER);
    complete_container(init, &settings.init_image, fetch, shape);

    let start = if purpose == Purpose::Worker { include_str!("run_script.sh") } else { "" };
    let script = include_str!("check_image.sh").to_owned() + start;
    let worker = container(&mut spec["containers"], WORKER_CONTAINER);
    request_gpus(&mut worker["resources"]["limits"], shape.gpus);
    complete_container(worker, &settings.image, vec![script], shape);
    let node_name = json!({ "fieldRef": { "fieldPath": "spec.nodeName" } });
    push(&mut worker["env"], json!({ "name": NODE_VARIABLE, "valueFrom": node_name }));
    if purpose == Purpose::Worker {
        let mount = json!({ "name": "muster-secret", "mountPath": SECRET_DIR, "readOnly": true });
        push(&mut worker["volumeMounts"], mount);
        let secret = json!({ "secretName": name(&submission.files.name) });
        push(&mut spec["volumes"], json!({ "name": "muster-secret", "secret": secret }));
    }
    let metadata = metadata(&settings.pod["metadata"], submission);
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec })
}

/// Returns the arguments that keep a worker within [`pod_limits`], and tell it its node.
pub(super) fn worker_arguments(job: &Job) -> Vec<String> {
    vec![
        format!("--cache={}M", (job.shape.disk_bytes >> 21).max(1)),
        "--limit-all-tasks".to_owned(),
        "--in-pod".to_owned(),
        format!("--host=\"${NODE_VARIABLE}\""),
    ]
}

/// Converts a job's name to a DNS label, which an object's name must be.
pub(super) fn name(job_name: &str) -> String {
    job_name.to_ascii_lowercase().replace(['_', '.'], "-")
}

/// Returns the limits of a pod whose worker offers `shape` to tasks.
///
/// The further memory is for the worker, and for what a task allocates between two measurements.
/// The further disk space is for the executable, the cache and the inputs in sandboxes.
fn pod_limits(shape: &Resources) -> [(&'static str, String); 3] {
    let memory_mib = shape.memory_bytes >> 20;
    let disk_mib = shape.disk_bytes >> 20;
    [
        ("cpu", (shape.cores_milli / 1_000).max(1).to_string()),
        ("memory", format!("{}Mi", memory_mib + memory_mib / 16 + 256)),
        ("ephemeral-storage", format!("{}Mi", 2 * disk_mib + 512)),
    ]
}

fn metadata(template: &Value, submission: &JobSubmission<'_>) -> Value {
    let mut metadata =
        json!({ "labels": template["labels"], "annotations": template["annotations"] });
    metadata["labels"][POOL_LABEL] = json!(super::pool_label(submission.definition));
    metadata["labels"][JOB_LABEL] = json!(submission.files.name);
    metadata
}

/// Returns the init container's script, followed by its arguments from `$0` on.
fn fetch_command(settings: &KubernetesSettings, submission: &JobSubmission<'_>) -> Vec<String> {
    let (sha256, proxy, urls) = match &settings.program {
        Some(program) => (program.sha256.as_str(), "on", vec![program.url.clone()]),
        None => {
            let addresses = submission.files.parent.split(',');
            let urls = addresses.map(|address| format!("http://{address}{PROGRAM_PATH}"));
            (submission.program.sha256.as_deref().unwrap_or_default(), "off", urls.collect())
        }
    };
    let start = [include_str!("fetch_program.sh"), INIT_CONTAINER, sha256, proxy];
    start.into_iter().map(str::to_owned).chain(urls).collect()
}

/// Adds the image, the shell command and the resources to a container.
fn complete_container(container: &mut Value, image: &str, script: Vec<String>, shape: &Resources) {
    container["image"] = json!(image);
    // Kubernetes expands `$(NAME)` in commands, and turns `$$` into `$`.
    let escaped = script.into_iter().map(|word| word.replace('$', "$$"));
    container["command"] =
        ["/bin/sh", "-c"].map(str::to_owned).into_iter().chain(escaped).collect();
    container["workingDir"] = json!(WORKING_DIR);
    container["terminationMessagePolicy"] = json!("FallbackToLogsOnError");
    push(&mut container["volumeMounts"], json!({ "name": "muster", "mountPath": WORKING_DIR }));
    let resources = &mut container["resources"];
    for (name, amount) in pod_limits(shape) {
        resources["limits"][name] = json!(amount);
    }
    resources["requests"] = resources["limits"].clone();
}

/// Sets the number of GPUs. If the template's limits name a kind of GPU, that kind is requested.
fn request_gpus(limits: &mut Value, gpus: u32) {
    let is_gpu = |name: &&String| name.ends_with("/gpu") || name.starts_with("nvidia.com/");
    let named = limits.as_object().and_then(|limits| limits.keys().find(is_gpu).cloned());
    if gpus > 0 || named.is_some() {
        limits[named.as_deref().unwrap_or("nvidia.com/gpu")] = json!(gpus.to_string());
    }
}

/// Keeps the pod off `hosts`, in addition to the template's own rules about nodes.
fn avoid_nodes(spec: &mut Value, hosts: &[String]) {
    // The server refuses names that no node can have.
    let is_label = |label: &str| {
        !label.is_empty()
            && label == name(label)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    for host in hosts.iter().filter(|host| host.split('.').all(is_label)) {
        let required = "requiredDuringSchedulingIgnoredDuringExecution";
        let terms = &mut spec["affinity"]["nodeAffinity"][required]["nodeSelectorTerms"];
        if terms.is_null() {
            *terms = json!([{}]);
        }
        // A node has to match only one term, so each term needs the rule.
        for term in terms.as_array_mut().into_iter().flatten() {
            let rule = json!({ "key": "metadata.name", "operator": "NotIn", "values": [host] });
            push(&mut term["matchFields"], rule);
        }
    }
}

/// Returns the container `name` in `list`, and adds it if a template has removed it.
fn container<'a>(list: &'a mut Value, name: &str) -> &'a mut Value {
    let containers = list.as_array().map_or(&[][..], Vec::as_slice);
    let index = containers.iter().position(|container| container["name"] == name);
    let count = containers.len();
    if index.is_none() {
        push(list, json!({ "name": name }));
    }
    &mut list[index.unwrap_or(count)]
}

fn push(list: &mut Value, item: Value) {
    match list.as_array_mut() {
        Some(items) => items.push(item),
        None => *list = json!([item]),
    }
}

const WORKING_DIR: &str = "/muster";
const NODE_VARIABLE: &str = "MUSTER_POD_NODE";
/// Only an upper limit: after SIGTERM, a worker gives each task its `--grace` and then exits. The
/// period cannot be the tasks' own, because a pod also runs tasks that are submitted later.
const TERMINATION_SECONDS: u64 = 3_600;
/// How long a finished Job stays if no foreman deletes it.
const FINISHED_TTL_SECONDS: u64 = 300;
const TEST_RUN_SECONDS: u64 = 300;
