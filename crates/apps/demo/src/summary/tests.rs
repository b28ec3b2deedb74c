//! Tests of the checks and tables that summarise a replica-exchange run.
//!
//! A rung is one temperature. A full run has 30 rounds with a task for each of 8 rungs: 240 tasks.

use muster_proto::Time;
use muster_proto::outcome::RunResult;
use muster_proto::wire::{StatusReply, TaskCounts};

use super::*;

#[test]
fn a_plausible_ensemble_passes_all_checks() {
    let (exchange, record) = simulate_run(ensemble::ROUNDS);
    let checks = checks(&exchange, &record);
    let verdicts: Vec<_> = checks.iter().map(|(check, _)| check.word()).collect();
    assert_eq!(verdicts, ["ok", "ok", "ok"], "{checks:?}");
    assert!(!has_failed(&checks));
}

#[test]
fn short_runs_skip_the_physics_check() {
    let (exchange, record) = simulate_run(5);
    let checks = checks(&exchange, &record);
    // The physics check, at index 1, stays open (undecided).
    assert_eq!(checks[1].0, CheckResult::Open);
    assert!(!has_failed(&checks));
}

#[test]
fn falling_energies_fail_the_physics_check() {
    let mut exchange = ensemble::exchange(1);
    for _ in 0..ensemble::ROUNDS {
        let falling: Vec<f64> = (0..ensemble::RUNGS).map(|rung| -(rung as f64)).collect();
        exchange.finish_round(&falling).expect("the energies are finite");
    }
    let checks = checks(&exchange, &Record::new(&exchange, 4));
    assert!(checks.iter().any(|(check, _)| *check == CheckResult::NotOk));
    assert!(has_failed(&checks));
}

#[test]
fn a_task_failure_replaces_the_other_checks() {
    let (exchange, mut record) = simulate_run(ensemble::ROUNDS);
    record.add_failure("the task of round 3 failed".to_owned());
    let checks = checks(&exchange, &record);
    assert_eq!(checks, [(CheckResult::NotOk, "the task of round 3 failed".to_owned())]);
}

#[test]
fn attempt_table_accounts_for_every_attempt() {
    let (_, mut record) = simulate_run(ensemble::ROUNDS);
    // Of 245 attempts, 240 have a result and 4 were lost, which leaves 1.
    record.add_status(Time(1), status(245, &[("link", 3), ("evicted", 1)]));
    let rows = ledger(&record).rows;
    let number = |name: &str| -> i64 {
        let row =
            rows.iter().find(|row| row[0] == name).unwrap_or_else(|| panic!("{name}: {rows:?}"));
        row[1].parse().expect("a number")
    };
    // The table reads as a sum, whose terms are the rows that begin with `=` or `+`.
    let parts: i64 =
        rows.iter().filter(|row| row[0].starts_with(['=', '+'])).map(|row| number(&row[0])).sum();
    assert_eq!(parts, number("Attempts assigned"));
    assert_eq!(number("+ handed back or still out"), 1);
}

#[test]
fn the_tables_have_a_row_for_each_temperature_and_pair() {
    let (exchange, record) = simulate_run(ensemble::ROUNDS);
    assert_eq!(energies(&exchange, &record).rows.len(), ensemble::RUNGS);
    assert_eq!(pairs(&exchange).rows.len(), ensemble::RUNGS - 1);
    assert_eq!(
        progress(&exchange, &record, 30),
        "30 of 30 rounds, 240 of 240 tasks, 0 under way, 0 lost"
    );
}

/// Simulates a run with realistic energies, which rise with temperature and overlap between
/// neighbouring temperatures.
fn simulate_run(rounds: u32) -> (Exchange, Record) {
    let mut exchange = ensemble::exchange(ensemble::SEED);
    let mut record = Record::new(&exchange, 4);
    for round in 0..rounds {
        let energies: Vec<f64> = (0..ensemble::RUNGS)
            .map(|rung| {
                let noise = f64::from((round * 7 + rung as u32 * 5) % 11) - 5.0;
                -84.0 + 8.0 * rung as f64 + 2.0 * noise
            })
            .collect();
        exchange.finish_round(&energies).expect("the energies are finite");
        for rung in 0..ensemble::RUNGS {
            let now = Time(u64::from(round) * 300_000 + rung as u64 * 1_000);
            record.add_result(now, ["site-a", "site-b"][rung % 2], &result(rung));
        }
    }
    record.add_status(Time(u64::from(rounds) * 300_000), status(u64::from(record.received()), &[]));
    (exchange, record)
}

fn result(rung: usize) -> RunResult {
    RunResult::without_run(format!("w{}", rung % 4), Ok(()))
}

fn status(attempts: u64, losses: &[(&str, u64)]) -> StatusReply {
    StatusReply {
        tasks: Box::new(TaskCounts { submitted: 240, attempts, ..TaskCounts::default() }),
        losses: losses.iter().map(|(name, count)| ((*name).to_owned(), *count)).collect(),
        ..StatusReply::default()
    }
}
