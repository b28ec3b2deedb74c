//! `cargo xtask tidy`: checks project rules that neither the compiler nor Clippy can enforce.
//!
//! Each check is a pure function over the dependency graph or over file contents, so it can be
//! tested with made-up violations. This file only reads the source tree and calls the checks. A
//! finding names the file and line, and says in one sentence what to do.

use std::fmt;
use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context as _, Result, ensure};

use crate::cargo;

mod commands;
pub mod dependencies;
mod documents;
mod features;
mod guarantees;
mod links;
mod modules;
mod skips;
mod sources;

/// A rule violation, with its location and advice on fixing it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    path: String,
    line: Option<usize>,
    advice: String,
}

impl Finding {
    fn at_line(file: &File, line: usize, advice: impl Into<String>) -> Self {
        Self { path: file.path.clone(), line: Some(line), advice: advice.into() }
    }

    fn in_file(path: &str, advice: impl Into<String>) -> Self {
        Self { path: path.to_owned(), line: None, advice: advice.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "{}:{line}: {}", self.path, self.advice),
            None => write!(f, "{}: {}", self.path, self.advice),
        }
    }
}

/// A text file in the workspace.
pub struct File {
    /// Relative to the root of the workspace, with forward slashes.
    path: String,
    text: String,
}

impl File {
    fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    /// Returns the lines with their 1-based numbers.
    fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text.lines().enumerate().map(|(index, line)| (index + 1, line))
    }
}

/// Prints every finding and fails if there is one.
pub fn run() -> Result<ExitCode> {
    let findings = collect_findings()?;
    for finding in &findings {
        println!("{finding}");
    }
    if findings.is_empty() {
        println!("tidy");
        return Ok(ExitCode::SUCCESS);
    }
    println!("{} findings", findings.len());
    Ok(ExitCode::FAILURE)
}

/// Checks the whole tree, and returns the findings in sorted order.
fn collect_findings() -> Result<Vec<Finding>> {
    let files = read_files(&cargo::root())?;
    let graph = dependencies::PackageGraph::read(&cargo::metadata()?)?;
    let mut findings = dependencies::check(&graph);
    findings.extend(features::check()?);
    findings.extend(modules::check(&files));
    findings.extend(files.iter().flat_map(sources::check));
    findings.extend(files.iter().flat_map(skips::check));
    findings.extend(files.iter().flat_map(commands::check));
    findings.extend(documents::check(&files, &graph.external));
    findings.extend(guarantees::check(&files));
    findings.extend(links::check(&files, &cargo::root()));
    findings.sort();
    findings.dedup();
    Ok(findings)
}

/// Reads every text file below `root` that is not excluded by a `.gitignore`.
fn read_files(root: &Path) -> Result<Vec<File>> {
    // Point git at a temporary empty repository, so that it lists every file as untracked. This
    // works even if `root` is not a clone.
    let repository = tempfile::tempdir()?;
    let git = |arguments: &[&str]| {
        let mut command = Command::new("git");
        command
            .env("GIT_DIR", repository.path())
            .env("GIT_WORK_TREE", root)
            .env_remove("GIT_INDEX_FILE");
        let output =
            command.current_dir(root).args(arguments).output().context("git cannot be started")?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    };
    git(&["init"])?;
    let listing = git(&["ls-files", "-z", "--others", "--exclude-per-directory=.gitignore"])?;
    let mut files = Vec::new();
    for path in listing.split_terminator('\0').map(str::to_owned) {
        if root.join(&path).symlink_metadata()?.is_file()
            && let Ok(text) = String::from_utf8(fs::read(root.join(&path))?)
        {
            files.push(File { path, text });
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_includes_hidden_files_and_excludes_ignored_files() {
        if !muster_testkit::require_program("listing files", "git") {
            return;
        }
        let files = read_files(&cargo::root()).unwrap();
        let is_listed = |path: &str| files.iter().any(|file| file.path == path);
        assert!(is_listed(".cargo/config.toml") && is_listed("crates/dev/xtask/src/tidy.rs"));
        assert!(
            !files
                .iter()
                .any(|file| file.path.starts_with(".git/") || file.path.starts_with("target/"))
        );
    }
}
