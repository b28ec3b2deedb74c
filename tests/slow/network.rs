//! Long scenarios on hosts that the scripts in `tests/network` build from network namespaces. The
//! tests need root.

mod campaign;
mod far_campuses;
mod file_costs;
mod login_node;
mod outages;

use std::process::Command;

use muster_testkit::require_root;

use crate::fixture::Fixture;

/// Runs one `scenario` from a script in `tests/network`.
fn run_network_scenario(script: &str, scenario: &str) {
    run_network_scenario_with(script, scenario, &[]);
}

fn run_network_scenario_with(script: &str, scenario: &str, variables: &[(&str, &str)]) {
    if !require_root("creating networks") {
        return;
    }
    let script = &format!("{}/network/{script}", env!("CARGO_MANIFEST_DIR"));
    let status = Command::new("unshare")
        .args(["--mount", "python3", "-B", script])
        .arg(Fixture::binary())
        .arg(scenario)
        .envs(variables.iter().copied())
        .status();
    assert!(status.expect("Python runs").success());
}
