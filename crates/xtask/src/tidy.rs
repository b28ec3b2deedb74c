//! `cargo xtask tidy`: the project's rules that neither the compiler nor clippy can check.
//!
//! Every check is a plain function over a graph or over text, so that it is itself tested on planted violations; this
//! file only gathers the tree and hands it to them. A finding is one sentence, with file and line, that says what to
//! do.

use std::fmt;
use std::fs;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Result;
use ignore::WalkBuilder;

use crate::cargo;

mod commands;
pub mod dependencies;
mod documents;
mod guarantees;
mod links;
mod skips;
mod sources;

/// One broken rule: where, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    path: String,
    line: Option<usize>,
    what: String,
}

impl Finding {
    fn at(file: &File, line: usize, what: impl Into<String>) -> Self {
        Self {
            path: file.path.clone(),
            line: Some(line),
            what: what.into(),
        }
    }

    fn of(path: &str, what: impl Into<String>) -> Self {
        Self {
            path: path.to_owned(),
            line: None,
            what: what.into(),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "{}:{line}: {}", self.path, self.what),
            None => write!(f, "{}: {}", self.path, self.what),
        }
    }
}

/// A text file of the tree.
pub struct File {
    /// Relative to the root of the workspace, with forward slashes.
    path: String,
    text: String,
}

impl File {
    fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    /// Lines of the file with their numbers, from one.
    fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text
            .lines()
            .enumerate()
            .map(|(index, line)| (index + 1, line))
    }
}

/// Prints every finding and fails if there is one.
pub fn run() -> Result<ExitCode> {
    let findings = findings()?;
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

/// Checks the whole tree; the findings come sorted.
fn findings() -> Result<Vec<Finding>> {
    let files = files(&cargo::root())?;
    let graph = dependencies::PackageGraph::read(&cargo::metadata()?)?;
    let mut findings = dependencies::check(&graph);
    findings.extend(files.iter().flat_map(sources::check));
    findings.extend(files.iter().flat_map(skips::check));
    findings.extend(files.iter().flat_map(commands::check));
    findings.extend(documents::check(&files, &graph.outside));
    findings.extend(guarantees::check(&files));
    findings.extend(links::check(&files, &cargo::root()));
    findings.sort();
    findings.dedup();
    Ok(findings)
}

/// Reads every text file below `root` that no `.gitignore` names. Needs no git.
fn files(root: &Path) -> Result<Vec<File>> {
    let mut walk = WalkBuilder::new(root);
    walk.standard_filters(false)
        .git_ignore(true)
        .require_git(false)
        .filter_entry(|entry| entry.file_name() != ".git")
        .sort_by_file_path(Path::cmp);
    let mut files = Vec::new();
    for entry in walk.build() {
        let entry = entry?;
        if entry.file_type().is_some_and(|kind| kind.is_file())
            && let Ok(text) = String::from_utf8(fs::read(entry.path())?)
        {
            let path = entry.path().strip_prefix(root)?;
            let path = path.to_string_lossy().into_owned();
            files.push(File { path, text });
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tree_is_tidy() {
        let findings = findings().unwrap();
        let shown: Vec<String> = findings.iter().map(Finding::to_string).collect();
        assert!(
            shown.is_empty(),
            "cargo xtask tidy finds:\n{}",
            shown.join("\n")
        );
    }

    #[test]
    fn the_walk_sees_hidden_folders_and_skips_what_is_ignored() {
        let files = files(&cargo::root()).unwrap();
        let seen = |path: &str| files.iter().any(|file| file.path == path);
        assert!(seen(".cargo/config.toml") && seen("crates/xtask/src/tidy.rs"));
        assert!(
            !files
                .iter()
                .any(|file| file.path.starts_with(".git/") || file.path.starts_with("target/"))
        );
    }
}
