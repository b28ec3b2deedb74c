//! Runs many seeds of a primary and its standbys, with and without mutants.

use muster_chaos::standby::{StandbyCounts, StandbyMutant, run_seed};

#[test]
fn m15_nothing_acknowledged_is_lost_and_one_master_acknowledges() {
    let all_counts: Vec<StandbyCounts> = (0..300)
        .map(|seed| {
            run_seed(seed, None).unwrap_or_else(|violation| panic!("seed {seed}: {violation:?}"))
        })
        .collect();
    let seeds_with = |count: fn(&StandbyCounts) -> u64| {
        all_counts.iter().filter(|counts| count(counts) > 0).count()
    };

    // The seeds must cover each kind of recovery, and most seeds must be recoverable.
    assert!(seeds_with(|counts| counts.take_overs) > 100);
    assert!(seeds_with(|counts| counts.recovered_disks) > 30);
    assert!(seeds_with(|counts| counts.fenced) > 30);
    assert!(seeds_with(|counts| counts.resumed) > 3);
    assert!(seeds_with(|counts| counts.unrecoverable) < 60);
}

#[test]
fn each_mutant_of_the_standby_is_found() {
    for (mutant, checkers) in [
        (StandbyMutant::AcknowledgeBeforeMirror, &["in_sync"][..]),
        (StandbyMutant::PromoteStaleStandby, &["nothing_lost", "one_primary"]),
        (StandbyMutant::AloneWithoutCatalog, &["in_sync", "one_primary"]),
        (StandbyMutant::RecordBeforeFile, &["files"]),
        (StandbyMutant::RestartWithoutCatalog, &["in_sync", "nothing_lost", "one_primary"]),
    ] {
        let violation = (0..200).find_map(|seed| run_seed(seed, Some(mutant)).err());

        assert!(
            violation.as_ref().is_some_and(|violation| checkers.contains(&violation.checker)),
            "{mutant:?}: {violation:?}"
        );
    }
}

#[test]
fn same_seed_gives_the_same_result() {
    assert_eq!(run_seed(7, None), run_seed(7, None));
}
