//! Checks that `cargo run` and the tests enable the same features of every shared dependency.
//!
//! Cargo resolves features only for the selected packages. If a dependency's features differ
//! between two builds, cargo compiles it twice, along with everything that depends on it.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use super::Finding;
use crate::{cargo, suite};

/// Reports dependencies whose features differ between a single-package build and a workspace build.
pub fn check() -> Result<Vec<Finding>> {
    let workspace = resolve(&["--workspace"])?;
    let binary_build = resolve(&["--package", "muster", "--edges", "no-dev"])?;
    let extension_build = resolve(&["--package", suite::PYTHON_EXTENSION])?;
    let mut findings = compare("crates/muster/Cargo.toml", &binary_build, &workspace);
    findings.extend(compare("crates/python/Cargo.toml", &extension_build, &workspace));
    Ok(findings)
}

/// Lists the packages in a build, one per line, with name, version and features.
fn resolve(selection: &[&str]) -> Result<String> {
    let mut tree = cargo::command(&["tree", "--prefix", "none", "--format", "{p} [{f}]"]);
    let output = tree.args(["--color", "never"]).args(selection).output()?;
    ensure!(
        output.status.success(),
        "cargo tree failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?.replace(" (*)", ""))
}

fn compare(manifest: &str, partial_build: &str, workspace: &str) -> Vec<Finding> {
    let workspace: BTreeSet<&str> = workspace.lines().collect();
    let to_finding = |package| {
        let advice = format!(
            "enable the features that the workspace adds to {package}, or it is compiled twice."
        );
        Finding::in_file(manifest, advice)
    };
    partial_build.lines().filter(|line| !workspace.contains(line)).map(to_finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_packages_with_different_features_are_reported() {
        let workspace = "a v1 [std]\nb v1 [default,std]\nc v1 []";

        let findings = compare("Cargo.toml", "a v1 [std]\nb v1 [std]", workspace);

        assert_eq!(findings.len(), 1);
        assert!(findings[0].advice.contains("b v1 [std]"));
    }
}
