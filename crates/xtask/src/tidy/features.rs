//! Checks that `cargo run` and the tests enable the same features of every shared dependency.
//!
//! Cargo resolves features for the selected packages only. If one feature of one package differs,
//! the tests compile that package again, along with everything that depends on it.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use super::Finding;
use crate::{cargo, suite};

/// Finds the packages that a build of the whole workspace cannot reuse from a smaller build.
pub fn check() -> Result<Vec<Finding>> {
    let workspace = resolve(&["--workspace"])?;
    let program = resolve(&["--package", "muster", "--edges", "no-dev"])?;
    let one_crate = resolve(&["--package", suite::EXTENSION])?;
    let mut findings = compare("crates/muster/Cargo.toml", &program, &workspace);
    findings.extend(compare("crates/python/Cargo.toml", &one_crate, &workspace));
    Ok(findings)
}

/// Returns a line with the name, version and features of each package in a build.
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

fn compare(manifest: &str, part: &str, workspace: &str) -> Vec<Finding> {
    let workspace: BTreeSet<&str> = workspace.lines().collect();
    let advise = |package| {
        let advice = format!(
            "enable the features that the workspace adds to {package}, or it is compiled twice."
        );
        Finding::of(manifest, advice)
    };
    part.lines()
        .filter(|line| !workspace.contains(line))
        .map(advise)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_package_with_other_features_is_reported() {
        let workspace = "a v1 [std]\nb v1 [default,std]\nc v1 []";

        let findings = compare("Cargo.toml", "a v1 [std]\nb v1 [std]", workspace);

        assert_eq!(findings.len(), 1);
        assert!(findings[0].what.contains("b v1 [std]"));
    }
}
