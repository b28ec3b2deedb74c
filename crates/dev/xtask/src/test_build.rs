//! Describes the build that a test command compiles and runs.

use std::env;
use std::env::consts::{DLL_PREFIX, DLL_SUFFIX, EXE_SUFFIX};
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::cargo;

/// The option of `rust-tests` and `pytest` that selects [`Profile::Optimised`].
pub const OPTIMISED_OPTION: &str = "--optimised";

/// A Cargo profile for tests. Both profiles have debug assertions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// The unoptimised build of `cargo run`.
    Dev,
    Optimised,
}

impl Profile {
    pub fn name(self) -> &'static str {
        match self {
            Profile::Dev => "dev",
            Profile::Optimised => "optimised",
        }
    }

    /// Returns where Cargo puts the `muster` binary and the Python extension.
    pub fn artifacts(self) -> Result<Artifacts> {
        let directory = cargo::target()?.join(match self {
            Profile::Dev => "debug",
            Profile::Optimised => self.name(),
        });
        Ok(Artifacts {
            muster: directory.join(format!("muster{EXE_SUFFIX}")),
            extension: directory.join(format!("{DLL_PREFIX}_core{DLL_SUFFIX}")),
        })
    }
}

/// The paths of the build artifacts that other programs use.
pub struct Artifacts {
    pub muster: PathBuf,
    /// The Python extension module.
    pub extension: PathBuf,
}

/// Cargo keeps the incremental and the other build of a profile side by side. They share all
/// packages outside the workspace.
#[derive(Clone, Copy, Debug)]
pub struct TestBuild {
    pub profile: Profile,
    is_incremental: bool,
}

impl TestBuild {
    /// The build for a whole suite, which is quickest from scratch.
    pub fn for_suite(profile: Profile) -> TestBuild {
        TestBuild { profile, is_incremental: false }
    }

    /// The build for selected tests, which is quickest after an edit. With `CARGO_INCREMENTAL=0`,
    /// this is the build of the whole suite.
    pub fn for_selection(profile: Profile) -> TestBuild {
        let is_incremental = env::var_os("CARGO_INCREMENTAL").is_none_or(|value| value != "0");
        TestBuild { profile, is_incremental }
    }

    /// Returns a cargo command with the variables of this build. The caller names the profile,
    /// because nextest has its own option for it.
    pub fn cargo(self, arguments: &[&str]) -> Command {
        let mut command = cargo::command(arguments);
        if self.is_incremental {
            // An edit recompiles whole code generation units, so they must be small.
            command.env("CARGO_INCREMENTAL", "1");
            command.env("CARGO_PROFILE_OPTIMISED_CODEGEN_UNITS", "256");
        }
        command
    }

    /// Returns the start of a command line that runs `cargo xtask SUBCOMMAND` with this build.
    pub fn xtask_words(self, subcommand: &'static str) -> Vec<&'static str> {
        let mut words = vec!["cargo", "xtask", subcommand];
        if !self.is_incremental {
            words.splice(..0, ["env", "CARGO_INCREMENTAL=0"]);
        }
        if self.profile == Profile::Optimised {
            words.push(OPTIMISED_OPTION);
        }
        words
    }
}

#[cfg(test)]
impl TestBuild {
    pub const INCREMENTAL: TestBuild = TestBuild { profile: Profile::Dev, is_incremental: true };
}
