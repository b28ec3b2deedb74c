//! Tests of the chaos tests: they are deterministic, pass for all profiles, and find every mutant.

mod mutants;

use super::*;
use crate::checkers::{Feature, FeaturePair, Scope};

/// The features that take effect on less than one task in a few hundred.
const RARE: [Feature; 5] = [
    Feature::Recomputation,
    Feature::ChangedInput,
    Feature::Overtaking,
    Feature::Speculation,
    Feature::FastAbort,
];
/// The seeds that always run.
const SEEDS_MIN: u64 = 500;
/// The seeds within which every feature is reached. The test stops as soon as it has all.
const COVERING_SEEDS_MAX: u64 = 2_000;

#[test]
fn t1_the_same_seed_gives_the_same_events() {
    let hash = |seed| run_seed(seed, &Profile::default(), None).event_hash.value();
    for seed in 0..3 {
        assert_eq!(hash(seed), hash(seed), "seed {seed}");
    }
    assert_ne!(hash(0), hash(1));
}

/// Pairs with a rare feature need thousands of seeds to meet on one task: `cargo xtask soak`.
#[test]
fn chaos_runs_break_no_promise_and_reach_every_feature_and_pair() {
    let mut report = ChaosReport::default();
    let missing = |report: &ChaosReport| {
        let mut missing = report.coverage.missing(Scope::Task);
        missing.retain(|FeaturePair(one, other)| !RARE.contains(one) && !RARE.contains(other));
        missing.extend(report.coverage.missing(Scope::World));
        missing
    };
    while report.seeds < SEEDS_MIN
        || (report.seeds < COVERING_SEEDS_MAX && !missing(&report).is_empty())
    {
        report.merge(run_seeds(
            report.seeds..report.seeds + 1,
            &Profile::default(),
        ));
        assert!(report.failures.is_empty(), "{}", told(&report));
        let reached = |pair: &FeaturePair| report.coverage.contains(Scope::Task, *pair);
        let excluded = (FeaturePair::all().filter(reached)).find(|it| it.exclusion().is_some());
        assert_eq!(excluded, None, "seed {} reaches it", report.seeds - 1);
    }
    assert_eq!(missing(&report), [], "not reached");
    println!("all reached after {} seeds", report.seeds);
}

#[test]
fn a_little_of_every_profile_breaks_no_promise() {
    for profile in Profile::all() {
        let is_dear = profile.name == "large" || profile.name == "fair";
        let seeds = if is_dear { 1 } else { 5 };
        let report = run_seeds(0..seeds, &profile);
        assert!(report.failures.is_empty(), "{}", told(&report));
    }
}

#[test]
fn a_seed_says_what_it_is_made_of_and_picks_its_own_faults() {
    let profile = Profile::default();
    let first_line = |seed| {
        describe_seed(seed, &profile)
            .lines()
            .next()
            .map(str::to_owned)
    };
    assert_eq!(first_line(7), first_line(7));
    let descriptions: std::collections::BTreeSet<_> = (0..20).map(first_line).collect();
    assert_eq!(descriptions.len(), 20, "no two alike");
    let kinds = |seed| {
        generate_world(seed, &profile)
            .fault_plan
            .weighted_kinds
            .len()
    };
    assert!((0..1_000).any(|seed| kinds(seed) == 1) && (0..200).any(|seed| kinds(seed) > 3));
}

#[test]
fn an_unknown_profile_is_refused_with_the_names_of_those_there_are() {
    let refused = Profile::named("mild").map(|profile| profile.name);
    let sentence = refused.expect_err("there is none").to_string();
    assert_eq!(
        sentence,
        "there is no profile \"mild\": choose one of default, crashes, network, disks, large, fair, sites, catalog, standby"
    );
}

#[test]
fn a_failure_ends_with_the_line_that_repeats_it() {
    let profile = Profile {
        mutant: Some(crate::world::Mutant::OfferTooMuch),
        ..Profile::default()
    };
    let report = run_seeds(0..1, &profile);
    let failure = report.failures.first().expect("it offers what it has not");
    assert!(
        !failure.transcript.is_empty(),
        "the tasks concerned are told of"
    );
    let text = failure.to_string();
    assert!(
        text.ends_with("again: muster sim chaos --profile default --first 0 --seeds 1\n"),
        "{text}"
    );
}

/// These contentions are as short as a few runs, after which a share can be far from even.
#[test]
fn q1_masters_that_share_a_foreman_starve_no_one() {
    let fair = Profile::named("fair").expect("it is one of all");
    let report = run_seeds(0..4, &fair);
    assert!(report.failures.is_empty(), "{}", told(&report));
    let share = report.share.expect("they contend long enough");
    assert!(share.least_share > 0.3, "{share:?}");
}

fn told(report: &ChaosReport) -> String {
    report
        .failures
        .iter()
        .take(1)
        .map(ToString::to_string)
        .collect()
}

/// Each has shown a rare fault: a write at a full cache; a lease that a refused report has left
/// behind; an output that was gone and came back as site data; a moved task that waits for a site
/// which refuses it; a task that avoids a repaired worker; site data of waiting tasks on a full disk;
/// a lease ahead that a restarted foreman has lost; the files of a replaced result; a cancelled
/// attempt that a late inventory lists; a task that waits for space behind a long run.
#[test]
fn seeds_that_have_broken_a_promise_hold() {
    let profile = super::Profile::named("default").expect("a profile");
    for seed in [
        57, 431, 1_345, 2_457, 2_587, 2_845, 6_087, 6_891, 7_380, 10_009, 15_259, 16_891, 16_915,
    ] {
        let report = super::run_seeds(seed..seed + 1, &profile);
        assert!(report.failures.is_empty(), "{}", report.failures[0]);
    }
}
