//! Mutation tests for the chaos checkers. Each test injects one mutant into the simulator.
//!
//! For example, `assert_caught(Mutant::SkipGrace, 400, &["leases"])` asserts that the `leases`
//! checker detects the bug within 400 seeds.

use muster_chaos::federation::{Profile, describe_seed, run_seeds};
use muster_sim::world::Mutant;

use crate::chaos::describe_first_failure;

#[test]
fn acknowledging_before_it_is_durable_is_caught() {
    assert_caught(Mutant::AckBeforeDurable, 20, &["durable", "ledger"]);
}

#[test]
fn acknowledging_a_result_before_it_is_spooled_is_caught() {
    assert_caught(Mutant::AckBeforeSpooled, 20, &["durable"]);
}

#[test]
fn a_record_that_was_never_written_is_caught() {
    assert_caught(Mutant::DropRecord, 5, &["journal", "gate"]);
}

#[test]
fn a_record_that_was_written_twice_is_caught() {
    assert_caught(Mutant::WriteTwice, 5, &["ledger", "journal", "durable"]);
}

#[test]
fn reading_a_torn_record_is_caught() {
    assert_caught(Mutant::KeepTorn, 20, &["panic", "journal"]);
}

#[test]
fn missing_epoch_check_is_caught() {
    assert_caught(Mutant::IgnoreEpoch, 60, &["ledger"]);
}

#[test]
fn forgetting_a_held_result_on_reconnect_is_caught() {
    assert_caught(Mutant::LoseInventoryReports, 20, &["nothing_left", "liveness"]);
}

#[test]
fn dropping_a_result_before_it_is_acknowledged_is_caught() {
    assert_caught(Mutant::DropReport, 20, &["liveness", "nothing_left"]);
}

#[test]
fn losing_a_redelivered_outcome_is_caught() {
    assert_caught(Mutant::LoseRedelivery, 20, &["liveness"]);
}

#[test]
fn crediting_late_result_to_current_attempt_is_caught() {
    assert_caught(Mutant::ConfuseAttempts, 40, &["ledger", "nothing_left"]);
}

#[test]
fn ignoring_inventory_after_reconnect_is_caught() {
    assert_caught(Mutant::IgnoreInventory, 20, &["leases"]);
}

#[test]
fn skipping_grace_period_is_caught() {
    assert_caught(Mutant::SkipGrace, 400, &["leases"]);
}

#[test]
fn ignoring_a_cancellation_is_caught() {
    assert_caught(Mutant::IgnoreCancel, 20, &["cancel", "cache", "nothing_left"]);
}

#[test]
fn overcommitting_a_worker_is_caught() {
    assert_caught(Mutant::OfferTooMuch, 5, &["capacity"]);
}

#[test]
fn deleting_a_needed_file_is_caught() {
    assert_caught(Mutant::ForgetPinned, 5, &["cache", "staging"]);
}

#[test]
fn treating_a_failed_fetch_as_stored_is_caught() {
    assert_caught(Mutant::UnverifiedFetch, 20, &["staging", "ledger"]);
}

#[test]
fn missing_idle_timeout_is_caught() {
    assert_caught(Mutant::NeverIdle, 20, &["liveness", "nothing_left"]);
}

#[test]
fn charging_tasks_for_a_host_that_cannot_run_them_is_caught() {
    assert_caught(Mutant::BlameForHost, 200, &["failures"]);
}

#[test]
fn charging_tasks_for_a_full_disk_is_caught() {
    assert_caught(Mutant::BlameForDisk, 100, &["ledger", "failures"]);
}

#[test]
fn same_name_workers_evicting_each_other_is_caught() {
    let checkers = ["failures", "liveness", "nothing_left", "leases"];
    assert_caught(Mutant::PushOffNamesake, 200, &checkers);
}

#[test]
fn running_a_task_by_the_template_of_another_submit_is_caught() {
    assert_caught(Mutant::ReuseTemplateNumbers, 5, &["submitted"]);
}

#[test]
fn m13_a_snapshot_without_the_other_outputs_is_caught() {
    assert_caught(Mutant::SaveOnlyState, 10, &["reference"]);
}

#[test]
fn m13_a_snapshot_without_standard_output_is_caught() {
    assert_caught(Mutant::SaveNoStdout, 10, &["reference"]);
}

#[test]
fn m13_restoring_deleted_inputs_is_caught() {
    assert_caught(Mutant::SaveNoDeletions, 10, &["reference"]);
}

#[test]
fn m13_treating_stopped_program_as_done_is_caught() {
    assert_caught(Mutant::StoppedIsDone, 10, &["reference"]);
}

#[test]
fn dropping_the_snapshot_of_a_stopped_run_is_caught() {
    assert_caught(Mutant::DropSnapshots, 10, &["progress"]);
}

#[test]
fn resetting_the_count_of_retries_at_a_restart_is_caught() {
    assert_caught(Mutant::ForgetRetries, 60, &["ledger"]);
}

#[test]
fn local_file_shadowing_predecessor_output_is_caught() {
    assert_caught(Mutant::LocalFileWins, 40, &["reference"]);
}

#[test]
fn m14_sizing_retry_by_ineligible_worker_is_caught() {
    assert_caught(Mutant::SizeByAnyWorker, 200, &["liveness"]);
}

#[test]
fn spacing_leases_instead_of_starts_is_caught() {
    assert_caught(Mutant::HalveDelay, 20, &["limits"]);
}

#[test]
fn cancelling_the_run_that_is_furthest_along_is_caught() {
    assert_caught(Mutant::CancelReturningRun, 200, &["progress"]);
}

#[test]
fn x10_a_record_that_is_durable_before_its_files_is_caught() {
    assert_caught(Mutant::SkipFileSync, 20, &["failures", "ledger"]);
}

#[test]
fn output_missing_from_site_storage_is_caught() {
    assert_caught(Mutant::SkipRelay, 20, &["storage"]);
}

#[test]
fn x11_pinned_inputs_leaving_no_space_for_results_are_caught() {
    assert_caught(Mutant::PinInputs, 40, &["liveness"]);
}

#[test]
fn x11_site_outputs_that_fill_a_site_are_caught() {
    // Use a single site, so that the outputs of many tasks accumulate there.
    let profile = Profile { foremen_min: 1, foremen_max: 1, ..Profile::default() };
    // A seed with "disks of 0 bytes" gets the minimum disk size, which fits only one task.
    let has_smallest_disks = |seed: &u64| describe_seed(*seed, &profile).starts_with("disks of 0 ");
    assert_caught_in(
        &profile,
        Mutant::PinSiteOutputs,
        (0..1_000).filter(has_smallest_disks),
        &["liveness"],
    );
}

#[test]
fn s1_unreported_site_backlog_is_caught() {
    let sites = Profile::named("sites").expect("the `sites` profile exists");
    assert_caught_in(&sites, Mutant::HideBacklog, 0..100, &["idle_fit"]);
}

#[test]
fn s2_charging_tasks_for_a_missing_program_is_caught() {
    let sites = Profile::named("sites").expect("the `sites` profile exists");
    assert_caught_in(&sites, Mutant::BlameForProgram, 0..50, &["host_faults"]);
}

#[test]
fn beginning_work_on_a_stalled_disk_is_caught() {
    assert_caught(Mutant::IgnoreStall, 40, &["stalls"]);
}

#[test]
fn x10_a_lost_result_that_counts_as_done_is_caught() {
    assert_caught_in(&Profile::named("files").unwrap(), Mutant::HideLoss, 0..50, &["ledger"]);
}

#[test]
fn x10_a_read_error_that_fails_a_task_is_caught() {
    let files = Profile::named("files").unwrap();
    assert_caught_in(&files, Mutant::ReadErrorFails, 0..100, &["failures"]);
}

/// Asserts that one of `checkers` detects `mutant`, and that the same seed passes without it.
fn assert_caught(mutant: Mutant, seeds_max: u64, checkers: &[&str]) {
    assert_caught_in(&Profile::default(), mutant, 0..seeds_max, checkers);
}

fn assert_caught_in(
    profile: &Profile,
    mutant: Mutant,
    seeds: impl Iterator<Item = u64>,
    checkers: &[&str],
) {
    let mutated = Profile { mutant: Some(mutant), ..*profile };
    let failures = seeds.filter_map(|seed| run_seeds(seed..seed + 1, &mutated).failures.pop());
    let failure = { failures }
        .find(|failure| checkers.contains(&failure.checker.as_str()))
        .expect("an expected checker detects the mutant");
    let healthy = run_seeds(failure.seed..failure.seed + 1, profile);
    assert!(healthy.failures.is_empty(), "{}", describe_first_failure(&healthy));
    println!("{mutant:?}: caught by {} with seed number {}", failure.checker, failure.seed + 1);
}
