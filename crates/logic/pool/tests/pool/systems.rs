//! Tests the parsing of batch system output, and the generated job script.
//!
//! The test pool has the name `p` and the id `0a`, so its job number 4 is named `muster-p-0a-4`.

use std::collections::BTreeMap;

use muster_pool::systems::CommandSettings;
use muster_pool::{
    BatchSystem, Definition, Job, JobFiles, JobId, JobRequest, ListedState, job_script,
};
use muster_proto::Resources;

fn definition(system: BatchSystem) -> Definition {
    let text = r#"{"name":"p","id":"0a","system":"slurm","min_workers":0,"max_workers":9,"backlog":2,"queue_time_ms":1000,
        "time_limit_ms":7200000,"idle_ms":300000,"cores_milli":null,"memory_bytes":null,"gpus":null,"no_memory":false,"prolog":null,
        "epilog":null,"wrap":null,"options":[],"environment":{},"job_dir":null,"parent":null,"desired":"running","resumed":0}"#;
    let definition: Definition = serde_json::from_str(text).expect("a definition");
    Definition { system, ..definition }
}

fn request(cores: u32) -> JobRequest {
    JobRequest { owned_nodes: 0, shape: Resources::cores(cores), time_limit_ms: None }
}

/// Parses `stdout` for a pool that knows one job: `muster-p-0a-4`, with the id `12.head`. Returns
/// `("ID NAME", state, reason)` for each listed job.
fn parse_listing(system: BatchSystem, stdout: &str) -> Vec<(String, ListedState, String)> {
    let definition = definition(system);
    let mut job = Job::new(0, request(1), None);
    job.id = Some("12.head".to_owned());
    let jobs = BTreeMap::from([(4, job)]);
    let jobs = definition.system.listed(&definition, &jobs, stdout);
    let jobs = jobs.expect("a complete list").into_iter();
    jobs.map(|job| (format!("{} {}", job.id, job.name), job.state, job.reason)).collect()
}

fn job(id_and_name: &str, state: ListedState, reason: &str) -> (String, ListedState, String) {
    (id_and_name.to_owned(), state, reason.to_owned())
}

#[test]
fn slurm_states_and_job_ids_are_parsed() {
    let stdout = "12|PENDING|muster-p-0a-1|JobHeldUser\n13|RUNNING|muster-p-0a-2|None\n14|CANCELLED by 0|muster-p-0a-3|None\n";
    let expected = [
        job("12 muster-p-0a-1", ListedState::Waiting, "pending: JobHeldUser"),
        job("13 muster-p-0a-2", ListedState::Running, "running"),
        job("14 muster-p-0a-3", ListedState::Ended, "cancelled by 0"),
    ];
    assert_eq!(parse_listing(BatchSystem::Slurm, stdout), expected);
    let id = |stdout| BatchSystem::Slurm.job_id(stdout);
    let remote_id = JobId { number: "4711".to_owned(), cluster: Some("other".to_owned()) };
    assert_eq!(id("4711;other\n"), Some(remote_id));
    assert_eq!(id("quota: 3 of 9\n4711\nbye\n"), Some("4711".to_owned().into()));
    assert_eq!(id("2026\n4711\n"), None, "ambiguous output yields no job id");
    assert_eq!(id("sbatch: error\n"), None);
}

#[test]
fn grid_engine_states_are_parsed() {
    let job_list = |id, state| {
        format!(
            "<job_list state=\"x\"><JB_job_number>{id}</JB_job_number><JB_name>muster-p-0a-{id}</JB_name><state>{state}</state></job_list>"
        )
    };
    let stdout = job_list(1, "r") + &job_list(2, "Eqw") + &job_list(3, "hqw") + "</job_info>";
    let expected = [
        job("1 muster-p-0a-1", ListedState::Running, "runs (r)"),
        job("2 muster-p-0a-2", ListedState::Stuck, "error state (Eqw)"),
        job("3 muster-p-0a-3", ListedState::Waiting, "held (hqw)"),
    ];
    assert_eq!(parse_listing(BatchSystem::GridEngine, &stdout), expected);
    let definition = definition(BatchSystem::GridEngine);
    let truncated = definition.system.listed(&definition, &BTreeMap::new(), "<job_info>");
    assert!(truncated.is_err(), "a truncated listing is an error");
}

#[test]
fn htcondor_hold_reason_is_parsed() {
    // The columns are name, id, status (5 is held, 2 is running) and hold reason.
    let stdout = "muster-p-0a-1 7 5 Cannot open the log file\nmuster-p-0a-2 8 2 undefined\n";
    let expected = [
        job("7 muster-p-0a-1", ListedState::Stuck, "held: Cannot open the log file"),
        job("8 muster-p-0a-2", ListedState::Running, "runs"),
    ];
    assert_eq!(parse_listing(BatchSystem::HtCondor, stdout), expected);
}

#[test]
fn custom_command_jobs_have_the_states_that_the_user_has_named() {
    let states = [("PEND", ListedState::Waiting), ("EXIT", ListedState::Ended)];
    let states = states.map(|(word, state)| (word.to_owned(), state)).into();
    let system = BatchSystem::Command(CommandSettings { states, ..CommandSettings::default() });

    let listed = parse_listing(
        system,
        "1 PEND muster-p-0a-7\n2 EXIT muster-p-0a-8\n3 PENDING muster-p-0a-9",
    );

    let expected = [ListedState::Waiting, ListedState::Ended, ListedState::Present];
    assert_eq!(Vec::from_iter(listed.iter().map(|(_, state, _)| *state)), expected);
}

#[test]
fn a_command_pool_of_an_earlier_release_is_stored_unchanged() {
    let stored = r#"{"command":{"submit":"s","list":"l","cancel":"c"}}"#;

    let system: BatchSystem = serde_json::from_str(stored).unwrap();

    assert_eq!(system.delivery(), muster_pool::systems::Delivery::Shared);
    assert_eq!(serde_json::to_string(&system).unwrap(), stored);
}

#[test]
fn custom_command_jobs_are_matched_by_name_or_id() {
    let cancel = "qdel {id}; echo {x}".to_owned();
    let system = BatchSystem::Command(CommandSettings { cancel, ..CommandSettings::default() });
    // The first line matches by id. The second matches by name, which then also serves as the id.
    let stdout = "12.head  me  long  R\n99 muster-p-0a-7 Q\n";
    let expected = [
        job("12.head muster-p-0a-4", ListedState::Present, "12.head  me  long  R"),
        job("muster-p-0a-7 muster-p-0a-7", ListedState::Present, "99 muster-p-0a-7 Q"),
    ];
    assert_eq!(parse_listing(system.clone(), stdout), expected);
    assert_eq!(system.job_id("Job <31> is submitted"), Some("31".to_owned().into()));
    assert_eq!(
        system.job_id("Memory reservation is (MB): 2048\nJob <7> is submitted"),
        Some("7".to_owned().into())
    );
    // Job ids of the Flux batch system, which may have no digit.
    for (stdout, id) in
        [("ƒ2Ab3\n", "ƒ2Ab3"), ("fAbC\n", "fAbC"), ("warning: 2 queues\nƒAbC\n", "ƒAbC")]
    {
        assert_eq!(system.job_id(stdout), Some(id.to_owned().into()));
    }
    // The pool's job was last listed with id 7, which now belongs to the unrelated job `thesis`.
    let mut stale_job = Job::new(0, request(1), None);
    (stale_job.id, stale_job.reason) = (Some("7".to_owned()), "7 me muster-p-0a-1".to_owned());
    let jobs = BTreeMap::from([(1, stale_job.clone())]);
    let pool = definition(system.clone());
    let ids = |stdout| {
        Vec::from_iter(system.listed(&pool, &jobs, stdout).unwrap().into_iter().map(|job| job.id))
    };
    assert!(ids("7 me thesis\n").is_empty());
    assert_eq!(ids("7 me thesis\n8 me muster-p-0a-1\n"), ["muster-p-0a-1"]);
    // The cancel command quotes the id for the shell, and leaves an unknown placeholder as it is.
    stale_job.id = Some("$(reboot)".to_owned());
    let cancel = system.cancel(&definition(system.clone()), &[("n".to_owned(), &stale_job)], false);
    assert_eq!(cancel[0].words[2], "qdel '$(reboot)'; echo {x}");
}

#[test]
fn job_script_execs_the_worker_or_forwards_signals() {
    let mut definition = definition(BatchSystem::Slurm);
    let files = JobFiles {
        installed_program: None,
        name: "muster-p-0a-1".to_owned(),
        site: "campus".to_owned(),
        parent: "head:9124".to_owned(),
        directory: "/d".to_owned(),
        program: "/my home/muster".to_owned(),
        identity: "/d/identity".to_owned(),
        hidden: vec!["/keys".to_owned()],
    };
    let job = Job::new(0, request(2), None);
    let script = job_script(&definition, &job, &files);
    let exec = "exec '/my home/muster' worker head:9124 --site=campus --name=muster-p-0a-1 --identity=/d/identity \
                --idle-timeout=300s --result-timeout=1h --trust=owner --hide=/keys --requested=2,0,0 --time-limit=7200s\n";
    assert!(script.ends_with(exec), "{script}");
    // With an epilog, the shell must outlive the worker, so it forwards signals instead.
    definition.epilog = Some("echo bye".to_owned());
    let script = job_script(&definition, &job, &files);
    for line in ["7200s &", "trap 'kill -USR2 ", "echo bye\nexit"] {
        assert!(script.contains(line), "{script}");
    }
}
