//! Long scenarios on hosts that the scripts in `tests/network` build from network namespaces. The
//! tests need root.

mod campaign;
mod far_campuses;
mod file_costs;
mod login_node;

use std::process::Command;

use muster_testkit::require_root;

use crate::fixture::Fixture;

/// Runs one `scenario` from a script in `tests/network`.
fn run_network_scenario(script: &str, scenario: &str) {
    if !require_root("creating networks") {
        return;
    }
    let script = &format!("{}/network/{script}", env!("CARGO_MANIFEST_DIR"));
    let status = Command::new("unshare")
        .args(["--mount", "python3", "-B", script])
        .arg(Fixture::binary())
        .arg(scenario)
        .status();
    assert!(status.expect("Python runs").success());
}
