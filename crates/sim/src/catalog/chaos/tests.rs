//! Checks that the catalog keeps its guarantees under random faults, and that the chaos tests
//! detect every mutant (a deliberately injected bug).

use super::{FaultMode, run_seed, run_seeds};
use crate::catalog::conditions::CatalogMutant;

#[test]
fn c1_chaos_runs_are_linearizable_and_heal() {
    let totals = run_seeds(0..20);
    assert!(
        totals.crashes > 50 && totals.cuts > 50 && totals.pauses > 25,
        "there were faults: {totals:?}"
    );
    assert!(
        totals.wipes > 3 && totals.changes > 50,
        "members came and went: {totals:?}"
    );
    assert!(
        totals.calls > 5_000 && totals.watched > 1_000 && totals.gaps > 5,
        "there was work: {totals:?}"
    );
}

#[test]
fn t1_the_same_seed_gives_the_same_chaos_run() {
    for seed in 3..6 {
        assert_eq!(
            run_seeds(seed..seed + 1),
            run_seeds(seed..seed + 1),
            "seed {seed}"
        );
    }
}

/// Asserts that some seed detects the mutant, and that the same seed passes without it.
fn assert_caught(mutant: CatalogMutant) {
    let failing_seed = (0..60).find(|seed| run_seed(*seed, mutant, FaultMode::Injected).is_err());
    let seed = failing_seed.unwrap_or_else(|| panic!("no seed finds {mutant:?}"));
    run_seed(seed, mutant, FaultMode::NotInjected)
        .unwrap_or_else(|error| panic!("seed {seed}, nothing planted: {error}"));
}

#[test]
fn a_replica_that_answers_reads_because_it_believes_it_leads_is_caught() {
    assert_caught(CatalogMutant::LeaseRead);
}

#[test]
fn a_snapshot_that_forgets_the_membership_is_caught() {
    assert_caught(CatalogMutant::ForgetMembership);
}

#[test]
fn an_acknowledgement_before_the_disk_has_it_is_caught() {
    assert_caught(CatalogMutant::AckBeforeSync);
}

#[test]
fn c4_a_wiped_replica_that_votes_as_its_old_self_is_caught() {
    assert_caught(CatalogMutant::VoteAfterWipe);
}

#[test]
fn a_replica_that_founds_a_catalog_of_its_own_after_losing_its_disk_is_caught() {
    assert_caught(CatalogMutant::FoundAfterWipe);
}

#[test]
fn c11_a_follower_that_only_refers_to_the_leader_is_caught() {
    assert_caught(CatalogMutant::ReferToLeader);
}
