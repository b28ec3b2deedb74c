//! Runs workers on Kubernetes, using `kubectl`. Each job is a Job with one pod, and a Secret that
//! the Job owns.
//!
//! Every object has a label that names its pool, and every command that reads or deletes objects
//! selects by that label. `objects.rs` builds the objects, and `states.rs` reads them.

mod objects;
mod states;

use std::collections::BTreeMap;

use muster_proto::Resources;
use muster_proto::wire::JobEndCause;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use self::objects::{check_pod, default_pod};
use super::handler::{Delivery, Handler};
use super::{CommandInput, CommandLine, JobShape, JobSubmission, ListCommand};
use crate::{Definition, Job, JobId, ListedJob, ProgramUrl};
use objects::Purpose;

/// Where a Kubernetes pool creates its pods, and what they run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KubernetesSettings {
    /// The image in which workers and their tasks run.
    pub image: String,
    /// The image of the init container, which fetches the executable.
    pub init_image: String,
    /// The context of `kubectl`. `None` stands for the service account of the foreman's own pod.
    pub context: Option<String>,
    pub namespace: String,
    /// Where pods fetch the executable, unless the foreman serves it.
    pub program: Option<ProgramUrl>,
    /// The user's template, as written.
    pub template: Option<String>,
    /// [`default_pod`], with the user's template merged in.
    pub pod: Value,
}

impl KubernetesSettings {
    /// BusyBox, pinned by the digest of its index for all CPU architectures.
    pub const DEFAULT_INIT_IMAGE: &str =
        "busybox:1.37.0@sha256:37f7b378a29ceb4c551b1b5582e27747b855bbfaa73fa11914fe0df028dc581f";

    fn kubectl(&self, definition: &Definition, args: &[&str]) -> CommandLine {
        let mut line = CommandLine::new(["kubectl"]);
        line.words.extend(self.context.iter().map(|context| format!("--context={context}")));
        line.words.push(format!("--namespace={}", self.namespace));
        line.words.extend(definition.options.iter().cloned());
        line.words.extend(args.iter().map(|arg| (*arg).to_owned()));
        line
    }

    /// The object goes to standard input, so that no process list or log shows a key.
    fn create(&self, definition: &Definition, object: &Value, options: &[&str]) -> CommandLine {
        self.kubectl(definition, &[&["create", "--filename=-"], options].concat())
            .with_input(CommandInput::Text(object.to_string()))
    }
}

impl Handler for KubernetesSettings {
    fn name(&self) -> &'static str {
        "kubernetes"
    }

    fn submit(&self, submission: &JobSubmission<'_>) -> Vec<CommandLine> {
        let job = objects::job(self, submission, Purpose::Worker);
        vec![self.create(submission.definition, &job, &["--validate=false", "--output=json"])]
    }

    fn job_id(&self, stdout: &str) -> Option<JobId> {
        let job: Value = serde_json::from_str(stdout).ok()?;
        Some(job["metadata"]["name"].as_str()?.to_owned().into())
    }

    /// Creates the Secret after the Job, so that it never exists without its owner.
    fn after_submit(&self, submission: &JobSubmission<'_>, stdout: &str) -> Option<CommandLine> {
        let mut secret = objects::secret(submission);
        let job: Value = serde_json::from_str(stdout).ok()?;
        let name = &job["metadata"]["name"];
        let uid = &job["metadata"]["uid"];
        secret["metadata"]["ownerReferences"] =
            json!([{ "apiVersion": "batch/v1", "kind": "Job", "name": name, "uid": uid }]);
        Some(self.create(submission.definition, &secret, &["--validate=false", "--output=name"]))
    }

    /// The trial includes a pod, because the server accepts a Job whose pod it would refuse.
    fn trial(&self, submission: &JobSubmission<'_>) -> Option<CommandLine> {
        let mut items = [
            objects::pod(self, submission, Purpose::Worker),
            objects::job(self, submission, Purpose::Worker),
            objects::secret(submission),
        ];
        for item in &mut items {
            // The trial job's own name may be taken by a test run.
            item["metadata"]["name"] = json!(objects::name(&submission.files.name) + "t");
        }
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": items });
        Some(self.create(submission.definition, &list, &["--dry-run=server", "--output=name"]))
    }

    fn login_check(&self, definition: &Definition) -> Option<CommandLine> {
        Some(self.kubectl(definition, &["get", "--raw=/api"]))
    }

    /// The room within a quota changes all the time.
    fn needs_trial(&self, _job: &Job, _is_default_request: bool) -> bool {
        true
    }

    fn has_only_temporary_refusals(&self) -> bool {
        true
    }

    fn test_run(&self, submission: &JobSubmission<'_>) -> Option<CommandLine> {
        let job = objects::job(self, submission, Purpose::TestRun);
        Some(self.create(submission.definition, &job, &["--validate=false", "--output=name"]))
    }

    fn list(
        &self,
        definition: &Definition,
        _jobs: &BTreeMap<u64, Job>,
        _user: u32,
    ) -> Vec<ListCommand> {
        let selector = format!("--selector={POOL_LABEL}={}", pool_label(definition));
        vec![self.kubectl(definition, &["get", "jobs,pods", &selector, "--output=json"]).into()]
    }

    fn listed(
        &self,
        definition: &Definition,
        jobs: &BTreeMap<u64, Job>,
        stdout: &str,
    ) -> Result<Vec<ListedJob>, String> {
        states::parse_listing(definition, jobs, stdout)
    }

    fn listed_end_cause(&self, job: &Job) -> Option<JobEndCause> {
        states::end_cause_in(&job.reason)
    }

    fn list_interval_ms(&self) -> u64 {
        5_000
    }

    fn cancel(
        &self,
        definition: &Definition,
        jobs: &[(String, &Job)],
        at_once: bool,
    ) -> Vec<CommandLine> {
        let delete = |jobs: &[(String, &Job)]| {
            let names = Vec::from_iter(jobs.iter().map(|(name, _)| name.as_str()));
            let selector = selector(definition, &names);
            let mut args = vec!["delete", "secrets,jobs,pods", &selector, "--wait=false"];
            args.extend(at_once.then_some("--force"));
            self.kubectl(definition, &args)
        };
        jobs.chunks(NAMES_PER_SELECTOR).map(delete).collect()
    }

    fn keeps_ended_jobs(&self) -> bool {
        true
    }

    fn output(&self, definition: &Definition, name: &str, _job: &Job) -> Option<CommandLine> {
        let selector = selector(definition, &[name]);
        let container = format!("--container={WORKER_CONTAINER}");
        Some(self.kubectl(definition, &["logs", &selector, &container, "--tail=1000"]))
    }

    fn job_shape(&self, _definition: &Definition) -> JobShape {
        let fixes_time = !self.pod["spec"]["activeDeadlineSeconds"].is_null();
        JobShape { fixes_time, ..JobShape::default() }
    }

    fn default_size(&self, cores: u64) -> Option<Resources> {
        let memory_bytes = cores << 30;
        let disk_bytes = cores * (2 << 30);
        Some(Resources { memory_bytes, disk_bytes, ..Resources::default() })
    }

    /// Some clusters ban users whose pods request resources and leave them idle.
    fn default_idle_ms(&self) -> u64 {
        60_000
    }

    fn delivery(&self) -> Delivery {
        Delivery::Secret
    }

    fn worker_arguments(&self, job: &Job) -> Vec<String> {
        objects::worker_arguments(job)
    }

    fn has_joined_options(&self) -> bool {
        true
    }

    fn refused_options(&self) -> &'static [(&'static [&'static str], &'static str)] {
        &[
            (&["--context", "--namespace", "-n"], "put --context and --namespace before `--`"),
            (&["--token", "--password"], "logs would show it; put it in the kubeconfig"),
        ]
    }
}

fn pool_label(definition: &Definition) -> String {
    definition.job_prefix().trim_end_matches('-').to_owned()
}

/// Returns the option that selects the objects of the jobs with these `names`.
fn selector(definition: &Definition, names: &[&str]) -> String {
    format!(
        "--selector={POOL_LABEL}={},{JOB_LABEL} in ({})",
        pool_label(definition),
        names.join(",")
    )
}

const POOL_LABEL: &str = "muster-pool";
/// Holds the job's name, which may have characters that an object's name may not have.
const JOB_LABEL: &str = "muster-job";
const WORKER_CONTAINER: &str = "worker";
const INIT_CONTAINER: &str = "fetch-muster";
/// Keeps a selector well below the system's limit on the length of an argument.
const NAMES_PER_SELECTOR: usize = 200;
