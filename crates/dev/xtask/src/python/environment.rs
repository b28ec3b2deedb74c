//! Creates and uses Python virtual environments in the target directory.

use std::env;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::cargo;

/// A virtual environment that has pip.
pub struct Environment {
    directory: PathBuf,
}

impl Environment {
    /// Opens `target/python/NAME`, and creates it first if necessary.
    pub fn open(name: &str) -> Result<Environment> {
        let directory = cargo::target()?.join("python").join(name);
        if !directory.join("bin/pip").exists() {
            let mut venv = Command::new("python3");
            let status = venv.args(["-m", "venv", "--clear"]).arg(&directory).status();
            ensure!(
                status.context("python3 cannot be started")?.success(),
                "python3 cannot create a virtual environment; on Debian, install python3-venv"
            );
        }
        Ok(Environment { directory })
    }

    /// Returns a command that installs `packages` at the versions pinned in
    /// `tests/requirements.txt`.
    pub fn pip_install_pinned(&self, packages: &[&str]) -> Command {
        let mut pip = self.pip_install();
        pip.args(["--constraint", "tests/requirements.txt"]).args(packages);
        pip
    }

    /// Returns a `pip install` command, to which the caller adds the packages.
    pub fn pip_install(&self) -> Command {
        let mut command = self.python();
        command.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check"]);
        command
    }

    /// Returns a command that runs the interpreter at the root of the workspace.
    pub fn python(&self) -> Command {
        let mut command = Command::new(self.interpreter());
        command.current_dir(cargo::root());
        cargo::remove_package_variables(&mut command);
        self.activate(&mut command);
        command
    }

    pub fn interpreter(&self) -> PathBuf {
        self.directory.join("bin/python")
    }

    /// Sets `PATH` and `VIRTUAL_ENV` for `command`, as the environment's `activate` script would.
    pub fn activate(&self, command: &mut Command) {
        let inherited = env::var_os("PATH").unwrap_or_default();
        let bin_dir = std::iter::once(self.directory.join("bin"));
        if let Ok(path) = env::join_paths(bin_dir.chain(env::split_paths(&inherited))) {
            command.env("PATH", path);
        }
        command.env("VIRTUAL_ENV", &self.directory);
    }
}
