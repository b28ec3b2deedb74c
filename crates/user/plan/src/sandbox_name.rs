//! Chooses the names of input files in the sandbox.
//!
//! A relative path within the current directory is kept: both `data/a.txt` and `./data/a.txt`
//! become `data/a.txt` in the sandbox.
//!
//! A file outside the current directory, such as `../a.txt`, gets its base name, and the command is
//! given `a.txt` instead of the path.
//!
//! If the path is relative, the file is also placed at that path, so that a program that opens
//! `../a.txt` on its own still finds it. This copy lies inside the sandbox too, because the worker
//! then runs the task in a subdirectory of the sandbox.

use muster_proto::{RelPath, os_text};

use crate::sandbox_path::parse_sandbox_path;

/// A file's names in the sandbox, and the argument (`word`) by which the command refers to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SandboxName {
    pub(crate) word: String,
    pub(crate) name: RelPath,
    /// The path at which the file is placed in addition to `name`, such as `../a.txt`. Set only for
    /// a relative path that leads out of the current directory.
    pub(crate) outside_name: Option<RelPath>,
    /// Whether `word` differs from the given path.
    pub(crate) is_renamed: bool,
}

/// A name that is not valid in a sandbox.
#[derive(Debug, thiserror::Error)]
#[error("{name:?} cannot be a file's name in a task's directory: {source}")]
pub struct InvalidName {
    pub(crate) name: String,
    pub(crate) source: muster_proto::InvalidPath,
}

impl SandboxName {
    /// Returns the names of the file with this path.
    pub(crate) fn of(path: &str) -> Result<SandboxName, InvalidName> {
        let is_outside = path.starts_with('/') || path.split('/').any(|part| part == "..");
        if !is_outside {
            return Ok(SandboxName {
                word: path.to_owned(),
                name: parse_name(path)?,
                outside_name: None,
                is_renamed: false,
            });
        }
        let base = path.trim_end_matches('/').rsplit('/').next().unwrap_or(path);
        Ok(SandboxName {
            word: base.to_owned(),
            name: parse_name(base)?,
            outside_name: outside_relative_name(path),
            is_renamed: true,
        })
    }

    /// Returns the argument for the command line. A renamed program is prefixed with `./`, so that
    /// it is not looked up in `PATH`.
    pub(crate) fn to_command_word(&self, is_program: bool) -> String {
        if self.is_renamed && is_program { format!("./{}", self.word) } else { self.word.clone() }
    }
}

/// Returns the name that the file with this path has in the sandbox.
pub(crate) fn sandbox_name_of(path: &str) -> Result<RelPath, InvalidName> {
    Ok(SandboxName::of(path)?.name)
}

/// Returns the normalised form of a relative path that leads out of the current directory. For
/// example, `../d/../a.txt` becomes `../a.txt`. Returns `None` for any other path.
pub(crate) fn outside_relative_name(path: &str) -> Option<RelPath> {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/').filter(|part| !matches!(*part, "" | ".")) {
        match part {
            ".." if parts.last().is_some_and(|last| *last != "..") => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let is_outside = !path.starts_with('/') && parts.first() == Some(&"..");
    let name = || RelPath::of_bytes(&os_text::decode(&parts.join("/"))).ok();
    is_outside.then(name).flatten()
}

/// Parses a name in the sandbox.
pub(crate) fn parse_name(text: &str) -> Result<RelPath, InvalidName> {
    parse_sandbox_path(text)
        .map_err(|source| InvalidName { name: os_text::display(text).into_owned(), source })
}
