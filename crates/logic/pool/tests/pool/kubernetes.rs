//! Tests a Kubernetes pool's objects, and its parser against listings of a real node.
//! `tests/batch/kubernetes_node.py --record` writes the listings.

use std::collections::BTreeMap;

use muster_pool::systems::check_pod;
use muster_pool::systems::default_pod;
use muster_pool::systems::{CommandInput, CommandLine, JobSubmission, KubernetesSettings, Program};
use muster_pool::{
    BatchSystem, Definition, Job, JobFiles, JobRequest, ListedJob, ListedState, Pool,
};
use muster_proto::wire::JobEndCause;
use serde_json::{Value, json};

#[test]
fn a_pod_that_cannot_start_is_stuck_and_its_trouble_is_named() {
    let troubles = [
        ("missing-image", "localhost:5000/missing:1 (--image) cannot be pulled: "),
        ("missing-init-image", "(--init-image) cannot be pulled: "),
        ("no-glibc", "lacks glibc"),
        ("old-glibc", "version `GLIBC_2.3"),
        ("no-shell", "/bin/sh does not start"),
        ("other-cpu-image", "the image is for another CPU architecture"),
        ("other-cpu-program", "the executable is for another CPU architecture"),
        ("wrong-hash", "expected SHA-256"),
        ("unreachable", "cannot reach the foreman"),
    ];
    for (sample, expected) in troubles {
        let job = first_job(sample);

        assert_eq!(job.state, ListedState::Stuck, "{sample}");
        assert!(job.reason.contains(expected), "{sample}: {}", job.reason);
    }
}

#[test]
fn states_and_end_causes_come_from_the_pod() {
    let samples = [
        ("unschedulable", ListedState::Waiting, None),
        ("running", ListedState::Running, None),
        ("completed", ListedState::Ended, None),
        ("disrupted", ListedState::Running, Some(JobEndCause::Preempted)),
        ("deleted", ListedState::Ended, Some(JobEndCause::Preempted)),
        ("evicted", ListedState::Ended, Some(JobEndCause::Disk)),
        ("oom-killed", ListedState::Running, Some(JobEndCause::Memory)),
    ];
    for (sample, state, cause) in samples {
        let listed = first_job(sample);
        let mut job = new_job();
        job.reason = listed.reason;

        assert_eq!(
            (listed.state, pool().system.listed_end_cause(&job)),
            (state, cause),
            "{sample}"
        );
    }
    assert!(first_job("unschedulable").reason.contains("Insufficient nvidia.com/gpu"));
}

#[test]
fn a_truncated_listing_is_an_error_and_not_an_empty_list() {
    let pool = pool();
    let text = sample("running");

    assert!(pool.system.listed(&pool, &BTreeMap::new(), &text[..text.len() / 2]).is_err());
}

#[test]
fn a_job_whose_secret_may_be_missing_is_replaced() {
    let pool = pool();
    let job =
        json!({ "kind": "Job", "metadata": { "labels": { "muster-job": pool.job_name(7) } } });
    let state = |id: Option<&str>| {
        let mut known = new_job();
        known.id = id.map(str::to_owned);
        let jobs = BTreeMap::from([(7, known)]);
        pool.system.listed(&pool, &jobs, &json!({ "items": [job] }).to_string()).unwrap()[0].state
    };

    assert_eq!(state(None), ListedState::Stuck);
    assert_eq!(state(Some("name")), ListedState::Waiting);
}

#[test]
fn only_the_secret_has_the_key_and_the_job_owns_it() {
    let created = r#"{"metadata": {"name": "j", "uid": "u"}}"#;
    let (job, secret) = with_submission(&pool(), &new_job(), |submission| {
        let system = &submission.definition.system;
        (system.submit(submission).remove(0), system.after_submit(submission, created).unwrap())
    });

    assert!(!format!("{job:?} {:?}", secret.words).contains(KEY));
    assert_eq!(input(&secret)["stringData"]["identity"], KEY);
    assert_eq!(input(&secret)["metadata"]["ownerReferences"][0]["uid"], "u");
    assert_eq!(input(&job)["metadata"]["name"], "muster-my-lab-0a-7");
}

#[test]
fn every_command_names_the_context_and_namespace_and_selects_only_the_pools_objects() {
    let pool = pool();
    let job = new_job();
    let name = pool.job_name(7);
    let mut commands = pool.system.cancel(&pool, &[(name.clone(), &job)], false);
    commands.extend(pool.system.output(&pool, &name, &job));
    commands.push(pool.system.list(&pool, &BTreeMap::new(), 0).remove(0).line);

    assert_eq!(commands.len(), 3);
    for command in commands.iter().map(|command| command.words.join(" ")) {
        assert!(command.starts_with("kubectl --context=c --namespace=n "), "{command}");
        assert!(command.contains("--selector=muster-pool=muster-My_Lab-0a"), "{command}");
    }
}

#[test]
fn a_pod_requests_its_limits_and_more_than_its_worker_offers() {
    let mut pool = Definition { gpus: Some(2), time_limit_ms: Some(90_000), ..pool() };
    let BatchSystem::Kubernetes(settings) = &mut pool.system else { panic!("another system") };
    settings.pod["spec"]["containers"][0]["resources"]["limits"]["amd.com/gpu"] = json!(0);
    let job = Job::new(0, JobRequest::smallest(&pool), None);

    let created = with_submission(&pool, &job, |submission| pool.system.submit(submission));

    let spec = &input(&created[0])["spec"]["template"]["spec"];
    let limits = json!({ "cpu": "1", "memory": "1344Mi", "ephemeral-storage": "4608Mi", "amd.com/gpu": "2" });
    assert_eq!(spec["containers"][0]["resources"], json!({ "limits": limits, "requests": limits }));
    assert_eq!((job.shape.memory_bytes, job.shape.disk_bytes), (1 << 30, 2 << 30));
    assert_eq!(spec["activeDeadlineSeconds"], 90);
    let rule = "/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms/0/matchFields";
    let avoided = json!([{ "key": "metadata.name", "operator": "NotIn", "values": ["n1"] }]);
    assert_eq!(spec.pointer(rule), Some(&avoided));
}

#[test]
fn a_quota_that_stays_full_never_pauses_the_pool_for_good() {
    let definition = pool();
    let mut pool = Pool::default();
    for hour in 0..10 {
        pool.jobs.insert(hour, Job::new(0, JobRequest::smallest(&definition), None));
        pool.record_refusal(hour * 3_600_000, &definition, hour, "exceeded quota");
    }

    assert!(pool.hold.is_blocking(9 * 3_600_000));
    assert_eq!(pool.final_refusal(), None);
}

#[test]
fn a_template_that_would_have_no_effect_or_set_the_size_is_refused() {
    let check = |change: fn(&mut Value)| {
        let mut pod = default_pod();
        change(&mut pod);
        check_pod(&pod)
    };

    assert_eq!(check(|pod| pod["spec"]["tolerations"] = json!([])), Ok(()));
    assert!(check(|pod| pod["tolerations"] = json!([])).unwrap_err().contains("`spec:`"));
    let sized =
        check(|pod| pod["spec"]["containers"][0]["resources"] = json!({ "limits": { "cpu": 2 } }));
    assert!(sized.unwrap_err().contains("--cores"));
}

#[test]
fn a_pod_for_the_minimum_exits_once_its_foreman_is_gone() {
    let mut job = new_job();
    job.stays_when_idle = true;

    let script = muster_pool::job_script(&pool(), &job, &JobFiles::default());

    assert!(script.contains("--idle-timeout=60s") && script.contains("--stay-while-connected"));
}

const KEY: &str = "the private key";

fn pool() -> Definition {
    let settings = KubernetesSettings {
        image: "i".to_owned(),
        init_image: "b".to_owned(),
        context: Some("c".to_owned()),
        namespace: "n".to_owned(),
        program: None,
        template: None,
        pod: default_pod(),
    };
    Definition::new("My_Lab", "0a", BatchSystem::Kubernetes(Box::new(settings)))
}

fn new_job() -> Job {
    Job::new(0, JobRequest::default(), None)
}

fn with_submission<T>(pool: &Definition, job: &Job, call: impl Fn(&JobSubmission<'_>) -> T) -> T {
    call(&JobSubmission {
        definition: pool,
        job,
        files: &JobFiles { name: pool.job_name(7), ..JobFiles::default() },
        script: "",
        identity: KEY,
        excluded: &["n1".to_owned(), "No_Node".to_owned()],
        unfinished: &[],
        program: &Program::default(),
    })
}

fn input(command: &CommandLine) -> Value {
    let CommandInput::Text(text) = &command.input else { panic!("{command:?} has no input") };
    serde_json::from_str(text).expect("JSON")
}

fn sample(name: &str) -> String {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/batch/kubernetes-samples");
    std::fs::read_to_string(format!("{root}/{name}.json")).expect(name)
}

fn first_job(name: &str) -> ListedJob {
    let pool = pool();
    pool.system.listed(&pool, &BTreeMap::new(), &sample(name)).expect("a listing").remove(0)
}
