//! Tests the tasks and statistics of the demo's replica exchange. A *rung* is one of the eight
//! temperatures. `finish_round` takes the energy at each rung, coldest first.

use super::*;

#[test]
fn first_round_has_one_task_per_temperature_and_no_input_state() {
    let exchange = exchange(SEED);
    let tasks = exchange.round_tasks();
    assert_eq!(tasks.len(), RUNGS);
    let command = arguments(&tasks[0], "ubiquitin-ca.pdb", MD_STEPS).join(" ");
    let seed = tasks[0].seed;
    let expected = "step --native ubiquitin-ca.pdb --out replica-0.round-0.state --temperature 0.55 --steps 5000";
    assert_eq!(command, format!("{expected} --seed {seed}"));
}

#[test]
fn later_rounds_continue_from_the_previous_state() {
    let mut exchange = exchange(SEED);
    exchange.finish_round(&[0.0, -80.0, -70.0, -60.0, -50.0, -40.0, -35.0, -30.0]).unwrap();
    let tasks = exchange.round_tasks();
    // The coldest replica had a higher energy (0) than its neighbour (-80), so they have swapped.
    assert_eq!((tasks[0].replica, tasks[0].rung), (1, 0));
    let command = arguments(&tasks[0], "n.pdb", 10).join(" ");
    let expected = "step --native n.pdb --state replica-1.round-0.state --out replica-1.round-1.state --temperature 0.55";
    assert_eq!(command, format!("{expected} --steps 10 --seed {}", tasks[0].seed));
}

#[test]
fn default_run_collects_enough_samples_for_the_physics_check() {
    let mut exchange = exchange(SEED);
    for _ in 0..ROUNDS {
        exchange.finish_round(&[-84.0, -78.0, -72.0, -65.0, -57.0, -49.0, -39.0, -28.0]).unwrap();
    }
    // The first 4 of the 30 rounds are not counted, which leaves 26 samples. Each pair of
    // neighbouring rungs tries to swap in every other round, so 13 times.
    assert!(exchange.pairs().iter().all(|pair| pair.tried == 13), "{:?}", exchange.pairs());
    assert!(exchange.energies().iter().all(|energy| energy.count() == 26));
}
