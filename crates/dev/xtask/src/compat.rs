//! `cargo xtask compat REVISION NAME`: builds a revision from git history, and archives the state
//! that it writes. `tests/compat/README.md` describes the archives.

use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context as _, Result, ensure};

use crate::cargo;
use crate::steps::{EarlyEnd, StepRunner};

/// Builds the revision, and writes `tests/compat/states/NAME.tar.gz`.
pub fn run(revision: &str, name: &str) -> Result<ExitCode> {
    let rev_parse = git(&["rev-parse", "--verify", "--quiet", &format!("{revision}^{{commit}}")])
        .output()
        .context("git cannot be started")?;
    ensure!(
        rev_parse.status.success(),
        "git does not know {revision}; a shallow clone needs `git fetch --unshallow`."
    );
    let commit = String::from_utf8(rev_parse.stdout)?.trim().to_owned();
    let sources = cargo::target()?.join("compat").join(&commit);
    fs::create_dir_all(&sources)?;
    let mut steps = StepRunner::default();
    let result = run_steps(&mut steps, &commit, &sources, name);
    steps.print_times();
    steps.finish(result)
}

fn run_steps(
    steps: &mut StepRunner,
    commit: &str,
    sources: &Path,
    name: &str,
) -> Result<(), EarlyEnd> {
    let archive = sources.with_extension("tar");
    steps.run("export", git(&["archive", commit, "--output"]).arg(&archive))?;
    // The revisions share a target directory, so their files must be newer than the last build.
    steps.run(
        "unpack",
        Command::new("tar").args(["--touch", "-xf"]).arg(&archive).current_dir(sources),
    )?;
    let mut old_build =
        cargo::command(&["build", "--locked", "--package=muster", "--target-dir=../target"]);
    old_build.args(QUICK_BUILD.map(|setting| format!("--config=profile.dev.{setting}")));
    steps.run("build the release", old_build.current_dir(sources))?;
    let mut make_state = Command::new("python3");
    make_state
        .arg(cargo::root().join("tests/compat/make_state.py"))
        .arg(sources.with_file_name("target/debug/muster"))
        .arg(cargo::root().join(format!("tests/compat/states/{name}.tar.gz")));
    steps.run("make the state", &mut make_state)
}

fn git(arguments: &[&str]) -> Command {
    let mut command = Command::new("git");
    command.args(arguments).current_dir(cargo::root());
    command
}

/// Profile overrides for a fast build. A revision may optimise its development builds, which takes
/// several times as long.
const QUICK_BUILD: [&str; 4] =
    ["opt-level=0", "package.'*'.opt-level=0", "debug=false", "incremental=false"];
