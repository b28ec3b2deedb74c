//! Tests for `muster sim replay`, which simulates the tasks in a master's journal again with other
//! workers or policies. The expected values come from the six tasks in `events`, at the end.

use std::sync::Arc;

use muster_experiments::{ScenarioSource, simulate_scenario};
use muster_master::{Opened, Submitted};
use muster_proto::diagnostic::ExitCode;
use muster_proto::machine::Record as _;
use muster_proto::outcome::{Failure, Outcome, OutcomeKind, ResourceUsage, RunResult};
use muster_proto::task::{Argv, Command, Policy, TaskBody, Template};
use muster_proto::{AttemptNo, Epoch, MasterId, Resources, Span, TaskId, TemplateId};
use muster_sim::run::RunReport;
use muster_store::journal::{Journal, Limits};

use super::*;

#[test]
fn statistics_match_the_journal() {
    let statistics = RunStatistics::of(&recorded_run());
    assert_eq!((statistics.tasks, statistics.done, statistics.failed), (6, 2, 1));
    assert_eq!((statistics.cancelled, statistics.given_up, statistics.open), (1, 1, 1));
    // `starts` counts how often the master started.
    assert_eq!((statistics.attempts, statistics.starts), (9, 1));
    // Three tasks of the category "fit" ran, for 2, 4 and 6 s.
    let fit = statistics.categories["fit"];
    assert_eq!((fit.runs, fit.mean_s, fit.longest_s), (3, 4.0, 6.0));
    assert!((fit.sd_s - (8.0_f64 / 3.0).sqrt()).abs() < 1e-9, "{fit:?}");
    let w2 = statistics.sites["campus"]["w2"];
    assert_eq!((w2.runs, w2.core_s), (1, 4.0));
    assert_eq!(statistics.failures["ended with exit code 3"], 1);
    // The task that was given up counts as a failure too.
    assert_eq!(statistics.failures.values().sum::<u64>(), 2);
    let text = statistics.text();
    assert!(text.contains("campus, workers: 2"), "{text}");
}

#[test]
fn replay_uses_recorded_run_times_or_the_mean() {
    let run = recorded_run();
    let workers = WorkerChoice { workers_per_site: Some(1), cores: None };
    let report = simulate(&run, workers, &[]).expect("the scenario is valid");
    // The single worker runs two successful tasks (2 s and 4 s), a 6 s task that fails twice, and
    // two unmeasured tasks at the mean of 4 s. The cancelled task is left out.
    let expected = 2.0 + 4.0 + 2.0 * 6.0 + 2.0 * 4.0;
    assert_eq!((report.submitted, report.received, report.failed), (5, 4, 1));
    assert!(
        (expected..expected + 2.0).contains(&report.makespan_s),
        "{expected} s, not {}",
        report.makespan_s
    );
}

#[test]
fn replay_applies_worker_and_policy_overrides() {
    let run = recorded_run();
    let workers = WorkerChoice { workers_per_site: None, cores: Some(4) };
    let simulate_with = |key: &str, value: &str| {
        let set = [(key.to_owned(), value.to_owned())];
        simulate(&run, workers, &set).expect("the scenario is valid")
    };
    let without_retries = simulate_with("retries", "0");
    assert_eq!(without_retries.assigned, 5, "nothing is tried again");
    assert!(without_retries.makespan_s < 9.0, "{}", without_retries.makespan_s);
    // `worst` is the name of a scheduling algorithm, but `best` is not.
    assert_eq!(simulate_with("algorithm", "worst").received, 4);
    let bad = simulate(&run, workers, &[("algorithm".to_owned(), "best".to_owned())]);
    assert!(bad.is_err(), "no such algorithm");
}

#[test]
fn only_master_journals_with_outcomes_are_replayable() {
    let dir = tempfile::tempdir().expect("a directory");
    let read = |name: &str, events: &[MasterEvent]| {
        let path = dir.path().join(name);
        write_journal(&path, events);
        read_journal(&path, &LoggedRun::default())
    };
    let run = read("whole", &events()).expect("the complete journal is replayable");
    assert_eq!(run.ran().count(), 3);
    for (name, events, message) in [
        ("unmeasured", &events()[..2], "no task has run"),
        ("empty", &events()[..1], "no tasks were submitted"),
        // Without the master's `Opened` event, the journal is taken for a foreman's.
        ("foreman", &events()[1..], "a foreman's journal"),
    ] {
        let error = read(name, events).expect_err("the journal is rejected");
        assert_eq!((error.code(), error.exit_code()), ("MU0607", ExitCode::Usage));
        assert!(error.to_string().contains(message), "{error}");
    }
}

#[test]
fn all_algorithms_are_simulated_by_default() {
    let args = |algorithm: &[&str], set: &[&str]| ReplayArgs {
        journal: PathBuf::new(),
        algorithm: algorithm.iter().map(|name| (*name).to_owned()).collect(),
        set: set.iter().map(|set| (*set).to_owned()).collect(),
        workers_per_site: None,
        cores: None,
        seed: 0,
        json: false,
    };
    // Each count includes one baseline simulation without overrides. So the six algorithms give
    // 6 + 1 simulations, and two algorithms with two `fast_abort` values give 2 * 2 + 1.
    let count = |args| overrides_per_simulation(&args).map(|settings| settings.len());
    assert_eq!(count(args(&[], &[])).expect("the default options are valid"), 7);
    assert_eq!(count(args(&["time"], &[])).expect("one algorithm is valid"), 2);
    assert_eq!(
        count(args(&["time", "files"], &["fast_abort=2,3"]))
            .expect("two algorithms with two overrides are valid"),
        5
    );
    assert!(count(args(&[], &["nonsense"])).is_err());
}

fn simulate(
    run: &JournaledRun,
    workers: WorkerChoice,
    set: &[Override],
) -> Result<RunReport, SimError> {
    let mut logged = LoggedRun::default();
    logged.add_journal(run);
    let source = ScenarioSource::of_text("replay", logged.scenario(workers).unwrap().text);
    Ok(simulate_scenario("replay", &source.scenario(set)?, 0, set, false))
}

/// Six tasks: two succeed, one fails, one is cancelled, one is given up, and one is unfinished.
fn recorded_run() -> JournaledRun {
    let mut run = JournaledRun::default();
    events().into_iter().for_each(|event| run.apply(event));
    run
}

fn events() -> Vec<MasterEvent> {
    let template = Template {
        command: Command::Exec(Argv::new(&["/bin/fit"]).expect("the arguments are valid")),
        environment: Vec::new(),
        inputs: Vec::new(),
        outputs: Vec::new(),
        resources: Resources::cores(1),
        policy: Policy { retries: 1, ..Policy::default() },
        category: "fit".to_owned(),
        ..Template::default()
    };
    let ran = |worker: &str, seconds: u64, result| OutcomeKind::Ran {
        attempt_no: AttemptNo { epoch: Epoch(1), n: 1 },
        ran: Arc::new(RunResult {
            measured: ResourceUsage { wall: Span::secs(seconds), ..ResourceUsage::default() },
            ..RunResult::without_run(worker.to_owned(), result)
        }),
    };
    let outcome = |task, attempts, kind| Outcome {
        task: TaskId(task),
        kind,
        attempts,
        site: "campus".into(),
        output_dir: None,
        mixed_input: None,
    };
    vec![
        MasterEvent::Opened(Opened { master: MasterId(7), epoch: Epoch(1) }),
        MasterEvent::Submitted(Submitted {
            session: 1,
            sequence: 1,
            template: TemplateId(1),
            contents: Some(Arc::new(template)),
            first: TaskId(1),
            tasks: vec![TaskBody::default(); 6],
            part: None,
            keys: Vec::new(),
        }),
        MasterEvent::Accounted(vec![
            // Task ID, number of attempts, outcome.
            outcome(1, 1, ran("w1", 2, Ok(()))),
            outcome(2, 2, ran("w2", 4, Ok(()))),
            outcome(3, 2, ran("w1", 6, Err(Failure::Exit(3)))),
            outcome(4, 1, OutcomeKind::Cancelled),
            outcome(5, 3, OutcomeKind::GivenUp(Failure::LostTooOften)),
        ]),
    ]
}

fn write_journal(path: &Path, events: &[MasterEvent]) {
    let (mut journal, _) = Journal::open(path, Limits::default(), |_, _| {}).expect("a journal");
    for event in events {
        let mut bytes = Vec::new();
        event.encode(&mut bytes);
        journal.append(&bytes);
    }
    journal.commit().expect("the journal is committed");
}
