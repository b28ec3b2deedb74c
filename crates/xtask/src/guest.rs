//! Checks that need a kernel of their own. `cargo xtask guest` tests cgroup v2 and `muster service`
//! under systemd, and `cargo xtask soak nfs` tests NFS with a quota.

use std::env;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::{Result, ensure};

use crate::{cargo, steps};

/// Builds the program unless `MUSTER_BIN` names one, and runs the checks of `tests/NAME` with it.
pub fn run(name: &str) -> Result<ExitCode> {
    let program = if let Some(given) = env::var_os("MUSTER_BIN") {
        PathBuf::from(given)
    } else {
        let built = cargo::command(&["build", "--release", "--bin", "muster"]).status()?;
        ensure!(built.success(), "the program does not build");
        cargo::target()?.join("release/muster")
    };
    let mut script = Command::new(cargo::root().join(format!("tests/{name}/run")));
    script.arg(program).arg(cargo::target()?.join(name));
    Ok(steps::exit_code(script.status()?))
}
