//! Each check passes on the evidence of a good run, and fails alone when its claim is broken.

use muster_proto::Digest;
use muster_proto::wire::{FileStatistics, TaskCounts};

use super::super::evidence::{FinishedTask, Lookups, Project, Straggler};
use super::*;

#[test]
fn a_good_run_passes_every_check() {
    assert_eq!(failed_claims(&good_run()), [""; 0]);
}

#[test]
fn a_run_without_evidence_fails_every_check() {
    assert_eq!(failed_claims(&Evidence::default()).len(), CHECKS.len());
}

#[test]
fn each_fault_fails_its_own_check() {
    type Fault = fn(&mut Evidence);
    let faults: [(usize, Fault); 15] = [
        (0, |run| drop(run.scan.tasks.pop())),
        (0, |run| run.scan.tasks.push(run.scan.tasks[0].clone())),
        (0, |run| run.scan.counts.submitted += 1),
        (0, |run| run.exchange.counts.accounted -= 1),
        (0, |run| run.scan.failures.push("task 7 read a wrong record".to_owned())),
        (1, |run| run.energies[1] += 1e-9),
        (1, |run| run.energies.truncate(1)),
        (2, |run| run.input[1].as_mut().unwrap().fetches = 2),
        (2, |run| run.input[2] = None),
        (3, |run| run.scan = project(2, 20)),
        (3, |run| run.exchange = project(2, 20)),
        (3, |run| run.outage = 1.0..19.0),
        (4, |run| run.lookups.as_mut().unwrap().correct_count = 9),
        (4, |run| run.lookups.as_mut().unwrap().new_leader = Some("catalog-1".to_owned())),
        (5, |run| run.straggler.as_mut().unwrap().was_aborted = false),
    ];
    for (n, (check, fault)) in faults.into_iter().enumerate() {
        let mut evidence = good_run();
        fault(&mut evidence);
        assert_eq!(failed_claims(&evidence), [CHECKS[check].0], "fault {n}");
    }
}

#[test]
fn a_project_may_use_the_workers_that_the_other_does_not_want() {
    // The scan has no waiting task after 7 s, and the exchange runs on for four times as long.
    let evidence =
        Evidence { exchange: project(4, 40), scan: project(4, 8), end: 40.0, ..good_run() };
    assert_eq!(
        shares(&evidence).unwrap(),
        format!(
            "exchange got {0} and scan {0} in the 7 s when both had waiting tasks",
            percent(0.5)
        )
    );
}

#[test]
fn the_wait_for_the_input_is_not_unfair() {
    let mut evidence = Evidence { exchange: project(4, 40), end: 40.0, ..good_run() };
    for task in &mut evidence.scan.tasks {
        task.running = task.running.start + 15.0..task.running.end + 15.0;
    }
    assert_eq!(failed_claims(&evidence), [""; 0]);
}

fn failed_claims(evidence: &Evidence) -> Vec<&'static str> {
    let results = all(evidence).into_iter().zip(CHECKS);
    results
        .filter(|((result, _), _)| *result == CheckResult::NotOk)
        .map(|(_, check)| check.0)
        .collect()
}

fn good_run() -> Evidence {
    let input = FileStatistics { digest: Digest([1; 32]), bytes: 9, wanted: 20, fetches: 1 };
    Evidence {
        end: 20.0,
        exchange: project(4, 20),
        scan: project(4, 20),
        energies: vec![-80.5, -70.25],
        undisturbed_energies: vec![-80.5, -70.25],
        input: [(); 3].map(|()| Some(input)),
        lookups: Some(Lookups {
            killed_leader: "catalog-1".to_owned(),
            new_leader: Some("catalog-2".to_owned()),
            delay: 1.0,
            count: 10,
            correct_count: 10,
        }),
        straggler: Some(Straggler { delay: 2.0, was_aborted: true }),
        ..Evidence::default()
    }
}

/// Returns a project that submits all its tasks at once, and runs tasks of one second on `workers`
/// workers for `seconds`.
fn project(workers: u32, seconds: u32) -> Project {
    let tasks = (0..workers * seconds).map(|n| {
        let start = f64::from(n / workers);
        FinishedTask { site: "sge".to_owned(), submitted: 0.0, running: start..start + 1.0 }
    });
    let submitted = u64::from(workers * seconds);
    let counts = TaskCounts { submitted, accounted: submitted, ..TaskCounts::default() };
    Project { submitted, tasks: tasks.collect(), failures: Vec::new(), counts }
}
