//! Runs cargo, and asks it for the paths of the workspace and its artifacts.

use std::env::consts::EXE_SUFFIX;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use serde_json::Value;

/// Returns the workspace root.
pub fn root() -> PathBuf {
    // Prefer the variable's run-time value. Checkouts that share a target directory also share the
    // xtask binary, so the compile-time value may point to another checkout.
    let manifest_dir = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
    let manifest_dir = manifest_dir.unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    manifest_dir.ancestors().nth(3).unwrap_or(&manifest_dir).to_path_buf()
}

/// Returns a cargo command that runs in the workspace root, using the same cargo that started
/// xtask.
pub fn command(arguments: &[&str]) -> Command {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo"));
    let mut command = Command::new(cargo);
    command.args(arguments).current_dir(root());
    remove_package_variables(&mut command);
    command
}

/// Removes the `CARGO_PKG_*` and `CARGO_MANIFEST_*` variables that `cargo run` set for xtask from a
/// command's environment.
///
/// Some build scripts read these variables. If cargo saw different values under xtask and in a
/// shell, each switch between the two would rebuild half of the workspace.
pub fn remove_package_variables(command: &mut Command) {
    let is_package_variable =
        |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(is_package_variable) {
            command.env_remove(name);
        }
    }
}

/// Returns the output of `cargo metadata` for the host platform.
///
/// Other platforms are filtered out, so that cargo does not download packages that the build does
/// not need.
pub fn metadata() -> Result<Value> {
    let host = host()?;
    let result =
        command(&["metadata", "--format-version", "1", "--filter-platform", &host]).output();
    let output = result.context("cargo cannot be started")?;
    if !output.status.success() {
        bail!("cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    serde_json::from_slice(&output.stdout).context("cargo metadata did not answer in JSON")
}

/// Returns whether `package` has a target named `target`, according to [`metadata`].
pub fn has_target(metadata: &Value, package: &str, target: &str) -> bool {
    fn find<'a>(list: &'a Value, name: &str) -> Option<&'a Value> {
        list.as_array()?.iter().find(|item| item["name"] == name)
    }
    find(&metadata["packages"], package)
        .is_some_and(|package| find(&package["targets"], target).is_some())
}

/// Returns where `cargo build --release` puts the `muster` binary.
pub fn release_binary() -> Result<PathBuf> {
    Ok(target()?.join("release").join(format!("muster{EXE_SUFFIX}")))
}

/// Returns cargo's target directory.
pub fn target() -> Result<PathBuf> {
    let metadata = metadata()?;
    let target = metadata["target_directory"].as_str();
    Ok(target.context("cargo metadata names no target directory")?.into())
}

/// Returns whether `cargo-nextest` is installed.
pub fn has_nextest() -> bool {
    succeeds(&["nextest", "--version"])
}

/// Runs cargo silently with `arguments`, and returns whether it succeeded.
pub fn succeeds(arguments: &[&str]) -> bool {
    command(arguments).output().is_ok_and(|output| output.status.success())
}

/// Returns the target triple of this host.
pub fn host() -> Result<String> {
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| OsString::from("rustc"));
    let output = Command::new(rustc)
        .arg("-vV")
        .current_dir(root())
        .output()
        .context("rustc cannot be started")?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let host = text
        .lines()
        .find_map(|line| line.strip_prefix("host: "))
        .context("rustc -vV names no host")?;
    Ok(host.to_owned())
}
