//! Tests of replica exchange, which simulates copies (replicas) of a system at several temperatures
//! and swaps them between neighbouring temperatures. The system here is a two-dimensional
//! oscillator, for which the results are known.
//!
//! The potential energy at temperature T is distributed as exp(-E/T)/T, so its mean and standard
//! deviation are both T. Two neighbouring temperatures with the ratio r accept the fraction 2 /
//! (1 + r) of their swaps.
//!
//! The arguments of `plan` are the coldest and hottest temperature, the number of rungs, the seed,
//! and the number of equilibration rounds: initial rounds that the statistics leave out.

use super::*;

#[test]
fn acceptance_rate_matches_theory() {
    let exchange = run_ensemble(plan(1.0, 5.0625, 5, 21, 100), Memory::None, 20_000);
    for pair in exchange.pairs() {
        // Each pair is tried in every second one of the 19,900 counted rounds.
        assert_eq!(pair.tried, 9_950);
        // The temperature ratio is 1.5, so theory predicts 2 / 2.5 = 0.8.
        let observed = pair.acceptance().unwrap();
        let expected = pair.acceptance_expected().unwrap();
        assert!((observed - 0.8).abs() < 0.02, "{observed}");
        assert!((expected - 0.8).abs() < 0.01, "{expected}");
    }
}

#[test]
fn swaps_preserve_each_rungs_energy_distribution() {
    // With `Memory::Long`, a replica usually keeps its energy, so each rung's distribution depends
    // mostly on the swaps.
    let exchange = run_ensemble(plan(1.0, 8.0, 6, 4, 100), Memory::Long, 100_000);
    for (temperature, energy) in
        exchange.plan().ladder.temperatures().iter().zip(exchange.energies())
    {
        let mean = energy.mean() / temperature;
        let spread = energy.standard_deviation() / temperature;
        assert!((mean - 1.0).abs() < 0.05, "mean {mean} at {temperature}");
        assert!((spread - 1.0).abs() < 0.05, "spread {spread} at {temperature}");
    }
    assert_eq!(exchange.check_physics(), Ok(()));
}

#[test]
fn replicas_visit_all_rungs_equally_often() {
    let exchange = run_ensemble(plan(1.0, 2.0, 4, 9, 100), Memory::None, 20_000);
    for walk in exchange.paths() {
        assert_eq!(walk.len(), 20_001);
        assert!(
            walk.windows(2).all(|step| step[0].abs_diff(step[1]) <= 1),
            "a swap moves a replica by one rung"
        );
        for rung in 0..4 {
            let share =
                walk.iter().filter(|visited| **visited == rung).count() as f64 / walk.len() as f64;
            assert!((share - 0.25).abs() < 0.03, "rung {rung}: {share}");
        }
    }
}

#[test]
fn result_is_determined_by_the_seed() {
    let run = |seed| run_ensemble(plan(1.0, 2.0, 4, seed, 100), Memory::Long, 200);
    assert_eq!(run(1), run(1));
    assert_ne!(run(1).paths(), run(2).paths());
}

#[test]
fn even_rounds_try_even_pairs_and_odd_rounds_odd_ones() {
    let mut exchange = Exchange::new(plan(1.0, 2.0, 5, 1, 0));
    let mut rungs_tried = || {
        let swaps = exchange.finish_round(&[0.0; 5]).unwrap();
        (swaps.round, swaps.tried.iter().map(|swap| swap.rung).collect::<Vec<_>>())
    };
    // Each value is (round, the colder rung of each pair that was tried).
    assert_eq!(rungs_tried(), (0, vec![0, 2]));
    assert_eq!(rungs_tried(), (1, vec![1, 3]));
    assert_eq!(rungs_tried(), (2, vec![0, 2]));
}

#[test]
fn each_rung_gets_one_task_with_its_replicas_state() {
    let mut exchange = Exchange::new(plan(1.0, 2.0, 3, 1, 0));
    let round_0 = exchange.round_tasks();
    assert_eq!(round_0, exchange.round_tasks());
    assert_eq!(round_0.iter().map(|task| task.rung).collect::<Vec<_>>(), [0, 1, 2]);
    assert!(round_0.iter().all(|task| task.state_in.is_none()));
    assert_eq!(round_0[2].state_out, "replica-2.round-0.state");

    // A colder replica of higher energy always swaps, so replicas 0 and 1 trade places.
    let swaps = exchange.finish_round(&[5.0, 1.0, 2.0]).unwrap();
    let swap = Swap {
        rung: 0,
        replica_cold: 0,
        replica_hot: 1,
        probability: 1.0,
        result: SwapResult::Accepted,
    };
    assert_eq!(swaps.tried, [swap]);
    let round_1 = exchange.round_tasks();
    assert_eq!(exchange.replicas(), [1, 0, 2]);
    assert_eq!((round_1[0].replica, round_1[0].temperature), (1, 1.0));
    assert_eq!(round_1[0].state_in.as_deref(), Some("replica-1.round-0.state"));
    assert_eq!(round_1[0].state_out, "replica-1.round-1.state");
    // Each replica's rung before and after the swap.
    assert_eq!(exchange.paths(), [vec![0, 1], vec![1, 0], vec![2, 2]]);

    let mut seeds: Vec<u64> = round_0.iter().chain(&round_1).map(|task| task.seed).collect();
    seeds.sort_unstable();
    seeds.dedup();
    assert_eq!(seeds.len(), 6, "each task has its own seed");
}

#[test]
fn swap_with_huge_energy_cost_is_refused() {
    let mut exchange = Exchange::new(plan(1.0, 2.0, 2, 1, 0));
    let swaps = exchange.finish_round(&[0.0, 1e6]).unwrap();
    assert_eq!((swaps.tried[0].probability, swaps.tried[0].result), (0.0, SwapResult::Refused));
    assert_eq!(exchange.replicas(), [0, 1]);
}

#[test]
fn equilibration_rounds_swap_but_record_no_statistics() {
    let mut exchange = Exchange::new(plan(1.0, 2.0, 2, 1, 2));
    for _ in 0..2 {
        exchange.finish_round(&[1e9, 0.0]).unwrap();
    }
    assert_eq!(exchange.replicas(), [1, 0], "the replicas swap once during equilibration");
    assert_eq!(exchange.pairs(), [SwapStats::default()]);
    assert!(exchange.energies().iter().all(|energy| energy.count() == 0));
    exchange.finish_round(&[3.0, 4.0]).unwrap();
    assert_eq!(exchange.energies().iter().map(Statistics::mean).collect::<Vec<_>>(), [3.0, 4.0]);
}

#[test]
fn invalid_energies_leave_the_state_unchanged() {
    let mut exchange = Exchange::new(plan(1.0, 2.0, 2, 1, 0));
    let before = exchange.clone();
    let short = exchange.finish_round(&[1.0]).unwrap_err();
    assert_eq!(short.to_string(), "a round of 2 tasks needs as many energies, not 1");
    let not_finite = exchange.finish_round(&[1.0, f64::NAN]).unwrap_err();
    assert_eq!(
        not_finite.to_string(),
        "the task on rung 1 reported an energy that is not a number"
    );
    assert_eq!(exchange, before);
}

#[test]
fn geometric_ladder_has_equal_ratios_and_rejects_invalid_ranges() {
    let ladder = Ladder::geometric(1.0, 8.0, 4).unwrap();
    for (actual, expected) in ladder.temperatures().iter().zip([1.0, 2.0, 4.0, 8.0]) {
        assert!((actual - expected).abs() < 1e-12, "{actual}");
    }
    let error_for = |coldest, hottest, rungs| {
        Ladder::geometric(coldest, hottest, rungs).unwrap_err().to_string()
    };
    assert_eq!(error_for(1.0, 2.0, 1), "a ladder needs 2 to 10000 temperatures, not 1");
    let message = "the temperatures of a ladder must be positive and increasing";
    assert_eq!(error_for(2.0, 1.0, 3), format!("{message}, not from 2 to 1"));
    assert_eq!(error_for(0.0, 1.0, 3), format!("{message}, not from 0 to 1"));
    assert_eq!(error_for(1.0, f64::INFINITY, 3), format!("{message}, not from 1 to inf"));
    assert_eq!(error_for(f64::NAN, 1.0, 3), format!("{message}, not from NaN to 1"));
    assert_eq!(
        error_for(1.0, 1.0 + f64::EPSILON, 3),
        format!("{message}, not from 1 to 1.0000000000000002")
    );
}

#[test]
fn statistics_stay_accurate_with_a_large_offset() {
    let mut statistics = Statistics::default();
    assert_eq!(
        (statistics.mean(), statistics.standard_deviation(), statistics.standard_error()),
        (0.0, 0.0, 0.0)
    );
    [4.0, 7.0, 13.0, 16.0].into_iter().for_each(|number| statistics.add(1e9 + number));
    assert_eq!((statistics.count(), statistics.mean()), (4, 1e9 + 10.0));
    assert!((statistics.standard_deviation() - 30f64.sqrt()).abs() < 1e-6);
    assert!((statistics.standard_error() - 30f64.sqrt() / 2.0).abs() < 1e-6);
}

#[test]
fn physics_check_detects_ignored_temperature() {
    let mut exchange = Exchange::new(plan(1.0, 2.0, 4, 1, 0));
    // Every rung reports energies with mean 1, whatever its temperature.
    for round in 0..400 {
        let energies: Vec<f64> = (0..4).map(|replica| exponential(round, replica)).collect();
        exchange.finish_round(&energies).unwrap();
    }
    let faults = exchange.check_physics().unwrap_err();
    assert!(
        faults.iter().any(|fault| fault.contains("from temperature 1.0000 to 2.0000")),
        "{faults:?}"
    );
}

#[test]
fn physics_check_detects_bad_rung_spacing() {
    let mut far = Exchange::new(plan(1.0, 2.0, 2, 1, 0));
    let mut near = Exchange::new(plan(1.0, 2.0, 2, 1, 0));
    let mut short = Exchange::new(plan(1.0, 2.0, 2, 1, 0));
    // The energies imitate rungs that are too far apart to swap, or so near that they always swap.
    for round in 0..40 {
        far.finish_round(&[exponential(round, 0), 1e4]).unwrap();
        near.finish_round(&[1.0, 1.0]).unwrap();
    }
    assert_eq!(
        far.check_physics().unwrap_err(),
        ["swaps between temperatures 1.0000 and 2.0000 were never accepted (0 of 20)"]
    );
    let faults = near.check_physics().unwrap_err();
    assert_eq!(
        faults[1],
        "swaps between temperatures 1.0000 and 2.0000 were always accepted (20 of 20)"
    );
    assert!(faults[0].starts_with(
        "the mean energy does not rise from temperature 1.0000 to 2.0000: 1.000 to 1.000"
    ));
    short.finish_round(&[1.0, 2.0]).unwrap();
    assert_eq!(
        short.check_physics().unwrap_err(),
        ["fewer than 10 rounds were counted: too few for a check"]
    );
}

/// Whether a replica's energy is resampled in every round (`None`) or kept in 70% of rounds
/// (`Long`).
enum Memory {
    None,
    Long,
}

/// Runs oscillators through `rounds` rounds.
fn run_ensemble(plan: ExchangePlan, memory: Memory, rounds: u32) -> Exchange {
    let mut states = vec![0.0; plan.ladder.temperatures().len()];
    let mut exchange = Exchange::new(plan);
    for _ in 0..rounds {
        let energies: Vec<f64> = exchange
            .round_tasks()
            .iter()
            .map(|task| {
                let keeps_energy = match memory {
                    Memory::None => false,
                    Memory::Long => task.seed % 10 < 7,
                };
                if !keeps_energy {
                    states[task.replica] = task.temperature * exponential(task.round, task.replica);
                }
                states[task.replica]
            })
            .collect();
        exchange.finish_round(&energies).unwrap();
    }
    exchange
}

fn plan(
    coldest: f64,
    hottest: f64,
    rungs: usize,
    seed: u64,
    equilibration_rounds: u32,
) -> ExchangePlan {
    ExchangePlan {
        ladder: Ladder::geometric(coldest, hottest, rungs).unwrap(),
        seed,
        equilibration_rounds,
    }
}

/// Returns an exponential deviate with mean 1, independent of the ensemble's own random numbers.
fn exponential(round: u32, replica: usize) -> f64 {
    -(1.0 - draw::random_fraction(77, draw::Purpose::Task { round, replica })).ln()
}
