//! Checks that the catalog keeps its guarantees under random faults, and that the chaos tests
//! detect every mutant.

use muster_chaos::catalog::chaos::{MutantMode, run_seed, run_seeds};
use muster_chaos::catalog::conditions::CatalogMutant;

#[test]
fn c1_chaos_runs_are_linearizable_and_heal() {
    let totals = run_seeds(0..20);
    assert!(
        totals.crashes > 50 && totals.partitions > 50 && totals.pauses > 25,
        "too few faults were injected: {totals:?}"
    );
    assert!(
        totals.wipes > 3 && totals.membership_changes > 50,
        "too few disk wipes or membership changes: {totals:?}"
    );
    assert!(
        totals.calls > 5_000 && totals.watched_changes > 1_000 && totals.watcher_relists > 5,
        "too little client activity: {totals:?}"
    );
}

#[test]
fn t1_the_same_seed_gives_the_same_chaos_run() {
    for seed in 3..6 {
        assert_eq!(run_seeds(seed..seed + 1), run_seeds(seed..seed + 1), "seed {seed}");
    }
}

/// Asserts that some seed detects the mutant, and that the same seed passes without it.
fn assert_caught(mutant: CatalogMutant) {
    let failing_seed = (0..60).find(|seed| run_seed(*seed, mutant, MutantMode::Injected).is_err());
    let seed = failing_seed.unwrap_or_else(|| panic!("no seed finds {mutant:?}"));
    run_seed(seed, mutant, MutantMode::NotInjected)
        .unwrap_or_else(|error| panic!("seed {seed} fails without the mutant: {error}"));
}

#[test]
fn detects_read_without_quorum() {
    assert_caught(CatalogMutant::LeaseRead);
}

#[test]
fn detects_snapshot_with_stale_membership() {
    assert_caught(CatalogMutant::ForgetMembership);
}

#[test]
fn detects_ack_before_fsync() {
    assert_caught(CatalogMutant::AckBeforeSync);
}

#[test]
fn c4_detects_wiped_replica_reusing_its_node_id() {
    assert_caught(CatalogMutant::VoteAfterWipe);
}

#[test]
fn detects_wiped_replica_bootstrapping_a_new_catalog() {
    assert_caught(CatalogMutant::FoundAfterWipe);
}

#[test]
fn c11_detects_follower_that_redirects_instead_of_forwarding() {
    assert_caught(CatalogMutant::ReferToLeader);
}
