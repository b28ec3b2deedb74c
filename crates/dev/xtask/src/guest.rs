//! Runs the checks that need a separate kernel. `cargo xtask guest` tests cgroup v2 and `muster
//! service` under systemd, and `cargo xtask soak nfs` tests NFS with a quota.

use std::env;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::{Result, ensure};

use crate::{cargo, steps};

/// Runs `tests/NAME/run` with the binary in `MUSTER_BIN`, or with a fresh release build if that is
/// unset.
pub fn run(name: &str) -> Result<ExitCode> {
    let program = if let Some(path) = env::var_os("MUSTER_BIN") {
        PathBuf::from(path)
    } else {
        let status = cargo::command(&["build", "--release", "--bin", "muster"]).status()?;
        ensure!(status.success(), "the program does not build");
        cargo::target()?.join("release/muster")
    };
    let mut script = Command::new(cargo::root().join(format!("tests/{name}/run")));
    script.arg(program).arg(cargo::target()?.join(name));
    Ok(steps::exit_code(script.status()?))
}
