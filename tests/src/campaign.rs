//! Runs the scenarios in `tests/network/campaign.py`, which cover `muster update`, site budgets and
//! problem reporting.

use crate::far_campuses::run_story;

#[test]
fn updates_and_resumes_start_nothing_twice() {
    run_story("campaign.py", "updates");
}

#[test]
fn evicted_attempts_count_against_a_durable_budget() {
    run_story("campaign.py", "budgets");
}

#[test]
fn every_view_shows_ten_kinds_of_trouble() {
    run_story("campaign.py", "problems");
}
