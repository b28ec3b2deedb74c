//! Runs the scenarios in `tests/network/campaign.py`, which cover `muster update`, site budgets and
//! problem reporting.

use super::run_network_scenario;

#[test]
fn updates_and_resumes_start_nothing_twice() {
    run_network_scenario("campaign.py", "updates");
}

#[test]
fn evicted_attempts_count_against_a_durable_budget() {
    run_network_scenario("campaign.py", "budgets");
}

#[test]
fn every_view_reports_ten_kinds_of_problems() {
    run_network_scenario("campaign.py", "problems");
}
