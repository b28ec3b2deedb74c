//! Runs the scenarios in `tests/network/login_node.py`, which imitate a cluster's login node with
//! stalled file systems and per-user limits.

use super::run_network_scenario;

#[test]
fn d5_event_loops_do_no_file_io() {
    run_network_scenario("login_node.py", "event_loops");
}

#[test]
fn d5_stalled_disks_are_reported_and_lose_no_work() {
    run_network_scenario("login_node.py", "stalls");
}

#[test]
fn catalog_replaces_a_leader_whose_disk_stalls() {
    run_network_scenario("login_node.py", "stalled_replica");
}

#[test]
fn d5_master_stops_leasing_while_its_syncs_stall() {
    run_network_scenario("login_node.py", "stalled_journal");
}

#[test]
fn burst_of_results_stays_within_per_user_limits() {
    run_network_scenario("login_node.py", "limits");
}

#[test]
fn w8_suspended_in_place_attempts_never_corrupt_results_silently() {
    run_network_scenario("login_node.py", "suspended_node");
}

#[test]
fn d5_stalled_worker_does_not_hold_up_its_neighbour() {
    run_network_scenario("login_node.py", "stalled_neighbour");
}

#[test]
fn service_starts_while_a_slow_command_checks_on_it() {
    run_network_scenario("login_node.py", "slow_lock");
}
