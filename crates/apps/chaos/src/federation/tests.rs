//! Checks that seeds are deterministic (guarantee T1), and how failures are reported. The tests that
//! run many seeds are in `crates/sim/tests/slow`.

use super::*;

#[test]
fn t1_the_same_seed_gives_the_same_events() {
    let hash = |seed| run_seed(seed, &Profile::default(), None).event_hash.value();
    for seed in 0..3 {
        assert_eq!(hash(seed), hash(seed), "seed {seed}");
    }
    assert_ne!(hash(0), hash(1));
}

#[test]
fn each_seed_has_its_own_description_and_faults() {
    let profile = Profile::default();
    let first_line = |seed| describe_seed(seed, &profile).lines().next().map(str::to_owned);
    assert_eq!(first_line(7), first_line(7));
    let descriptions: std::collections::BTreeSet<_> = (0..20).map(first_line).collect();
    assert_eq!(descriptions.len(), 20, "each seed has a different description");
    let fault_kind_count = |seed| generate_world(seed, &profile).fault_plan.weighted_kinds.len();
    // Seeds with a single fault kind are rare, because all other kinds must be left out by chance.
    // Search many seeds to find one.
    assert!(
        (0..4_000).any(|seed| fault_kind_count(seed) == 1)
            && (0..200).any(|seed| fault_kind_count(seed) > 3)
    );
}

#[test]
fn unknown_profile_error_lists_the_valid_names() {
    let result = Profile::named("mild").map(|profile| profile.name);
    let message = result.expect_err("the profile name is unknown").to_string();
    assert_eq!(
        message,
        "there is no profile \"mild\": choose one of default, pairs, crashes, network, disks, files, large, fair, sites, away, updates, nodes, catalog, standby"
    );
}

#[test]
fn failure_report_ends_with_the_command_to_reproduce_it() {
    let profile =
        Profile { mutant: Some(muster_sim::world::Mutant::OfferTooMuch), ..Profile::default() };
    let report = run_seeds(0..1, &profile);
    let failure = report.failures.first().expect("the mutant is detected");
    assert!(!failure.transcript.is_empty(), "the failure has a transcript");
    let text = failure.to_string();
    assert!(
        text.ends_with("again: muster sim chaos --profile default --first 0 --seeds 1\n"),
        "{text}"
    );
}
