//! Runs many seeds of each chaos profile.

use std::ops::Range;

use muster_chaos::checkers::{Feature, FeaturePair, Scope};
use muster_chaos::federation::{ChaosReport, Profile, run_seeds};

/// The features that take effect on less than one task in a few hundred.
const RARE_FEATURES: [Feature; 5] = [
    Feature::Recomputation,
    Feature::ChangedInput,
    Feature::Overtaking,
    Feature::Speculation,
    Feature::FastAbort,
];
/// The number of seeds per profile. `cargo xtask soak` runs more.
const SEEDS: u64 = 500;
/// Maximum number of seeds to try before a feature pair counts as not covered.
const SEEDS_PER_PAIR_MAX: usize = 100;

/// Every pair of product features, such as checkpoints and retries, must be exercised together. For
/// each pair that is not yet covered, runs seeds that are steered towards the pair.
///
/// Normally both features must affect the same task (`Scope::Task`). If one of them is rare, it is
/// enough that both occur in the same simulation (`Scope::World`). `cargo xtask soak` makes no such
/// exception.
#[test]
fn steered_seeds_reach_every_feature_and_pair() {
    let profile = Profile::named("pairs").unwrap();
    let pair_count = FeaturePair::all().count();
    let mut report = ChaosReport::default();
    for (first_seed, pair) in (0..).zip(FeaturePair::all()) {
        let is_rare = RARE_FEATURES.contains(&pair.0) || RARE_FEATURES.contains(&pair.1);
        // A pair has an exclusion reason if its features cannot both affect one task.
        let scope =
            if is_rare || pair.exclusion_reason().is_some() { Scope::World } else { Scope::Task };
        // Seed `n` is steered towards pair number `n % pair_count`.
        let mut seeds = (first_seed..).step_by(pair_count).take(SEEDS_PER_PAIR_MAX);
        while !report.coverage.contains(scope, pair) {
            let seed = seeds.next().unwrap_or_else(|| panic!("{pair} is not reached"));
            println!("seed {seed} for {pair}");
            report.merge(assert_seeds_pass(seed..seed + 1, &profile));
        }
    }
    println!("all pairs are reached after {} seeds", report.seeds);
}

#[test]
fn many_seeds_with_all_faults_break_no_guarantee() {
    assert_seeds_pass(0..SEEDS, &Profile::default());
}

#[test]
fn many_seeds_of_shared_sites_waste_no_slot() {
    assert_seeds_pass(0..SEEDS, &Profile::named("sites").unwrap());
}

#[test]
fn many_seeds_with_tasks_that_span_nodes_break_no_guarantee() {
    assert_seeds_pass(0..SEEDS / 5, &Profile::named("nodes").unwrap());
}

#[test]
fn many_seeds_with_absent_masters_break_no_guarantee() {
    assert_seeds_pass(0..SEEDS / 5, &Profile::named("away").unwrap());
}

#[test]
fn x10_many_seeds_with_lost_and_unreadable_files_break_no_guarantee() {
    assert_seeds_pass(0..SEEDS / 2, &Profile::named("files").unwrap());
}

/// These seeds reach a lost withdrawal, a task that avoids its restarted worker, and a late site
/// that disconnects again.
#[test]
fn seeds_with_rare_situations_break_no_guarantee() {
    for (profile, seed) in [("files", 2_093), ("files", 2_563), ("away", 1_183)] {
        assert_seeds_pass(seed..seed + 1, &Profile::named(profile).unwrap());
    }
}

#[test]
fn many_seeds_of_the_catalog_break_no_guarantee() {
    assert_seeds_pass(0..SEEDS, &Profile::named("catalog").unwrap());
}

#[test]
fn many_seeds_of_a_primary_and_its_standbys_break_no_guarantee() {
    assert_seeds_pass(0..SEEDS, &Profile::named("standby").unwrap());
}

#[test]
fn every_profile_passes_a_few_seeds() {
    for profile in Profile::all() {
        let is_expensive = profile.name == "large" || profile.name == "fair";
        let seeds = if is_expensive { 1 } else { 5 };
        let report = run_seeds(0..seeds, &profile);
        assert!(report.failures.is_empty(), "{}", describe_first_failure(&report));
    }
}

/// Each master must get over 30% of its fair share. The threshold is low because the masters
/// contend for only a few task durations, so their shares can be far from even.
#[test]
fn q1_masters_that_share_a_foreman_starve_no_one() {
    let fair = Profile::named("fair").expect("the profile exists");
    let report = run_seeds(0..4, &fair);
    assert!(report.failures.is_empty(), "{}", describe_first_failure(&report));
    let share = report.share.expect("the shares were measured");
    assert!(share.least_share > 0.3, "{share:?}");
}

/// Asserts that the seeds violate no guarantee, and cover no feature pair that is listed as
/// impossible.
fn assert_seeds_pass(seeds: Range<u64>, profile: &Profile) -> ChaosReport {
    let report = run_seeds(seeds.clone(), profile);
    assert!(report.failures.is_empty(), "{}", describe_first_failure(&report));
    for pair in FeaturePair::all().filter(|pair| pair.exclusion_reason().is_some()) {
        assert!(
            !report.coverage.contains(Scope::Task, pair),
            "seeds {seeds:?} cover {pair}, which is listed as impossible"
        );
    }
    report
}

pub fn describe_first_failure(report: &ChaosReport) -> String {
    report.failures.iter().take(1).map(ToString::to_string).collect()
}

/// Runs seeds that have exposed rare bugs. The bugs involved:
/// - a write to a full cache
/// - a lease left behind by a rejected report
/// - a lost output that reappeared as site data
/// - a moved task that waits for a site which refuses it
/// - a task that avoids a repaired worker
/// - site data of waiting tasks on a full disk
/// - a task that was leased before its predecessors ended, and that a restarted foreman lost
/// - the files of a replaced result
/// - a cancelled attempt listed in a late inventory
/// - a task that waits for space behind a long run
#[test]
fn regression_seeds_pass() {
    let profile = Profile::named("default").expect("the default profile exists");
    for seed in
        [57, 431, 1_345, 2_457, 2_587, 2_845, 6_087, 6_891, 7_380, 10_009, 15_259, 16_891, 16_915]
    {
        let report = run_seeds(seed..seed + 1, &profile);
        assert!(report.failures.is_empty(), "{}", report.failures[0]);
    }
}
