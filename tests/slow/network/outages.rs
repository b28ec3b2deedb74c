//! Runs the scenarios in `tests/network/outages.py`, which take login nodes through outages.

use muster_testkit::skip;

use super::{run_network_scenario, run_network_scenario_with};

#[test]
fn sites_return_after_outages_with_the_systems_ssh() {
    run_network_scenario("outages.py", "table");
}

#[test]
fn sites_return_after_outages_with_a_current_ssh() {
    match std::env::var("MUSTER_TEST_SSH") {
        Ok(client) => {
            run_network_scenario_with("outages.py", "table", &[("SSH_CLIENT_PROGRAM", &client)])
        }
        Err(_) => {
            skip("the second client", "MUSTER_TEST_SSH does not name an ssh of version 10 or later")
        }
    }
}

#[test]
fn a_site_moves_to_another_login_node_only_when_its_own_is_lost() {
    run_network_scenario("outages.py", "round_robin");
}

#[test]
fn the_guide_for_laptops_works_as_printed() {
    run_network_scenario("outages.py", "guide");
}
