//! Runs the scenarios in `tests/network/login_node.py`, which imitate a cluster's login node with
//! stalled file systems and per-user limits. The prefixes `d5_` and `w8_` refer to
//! `docs/reference/guarantees.md`.

use crate::far_campuses::run_story;

#[test]
fn d5_event_loops_make_no_call_on_a_file() {
    run_story("login_node.py", "event_loops");
}

#[test]
fn d5_stalled_disks_are_named_and_cost_no_work() {
    run_story("login_node.py", "stalls");
}

#[test]
fn catalog_replaces_a_leader_whose_disk_stalls() {
    run_story("login_node.py", "stalled_replica");
}

#[test]
fn d5_master_stops_leasing_while_its_syncs_stall() {
    run_story("login_node.py", "stalled_journal");
}

#[test]
fn burst_of_results_stays_within_per_user_limits() {
    run_story("login_node.py", "limits");
}

#[test]
fn w8_suspended_in_place_attempts_spoil_no_result_silently() {
    run_story("login_node.py", "suspended_node");
}

#[test]
fn d5_stalled_worker_does_not_hold_up_its_neighbour() {
    run_story("login_node.py", "stalled_neighbour");
}

#[test]
fn service_starts_while_a_slow_command_checks_on_it() {
    run_story("login_node.py", "slow_lock");
}
