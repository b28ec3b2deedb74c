//! Locates a master's state directory and journal.

use std::path::{Path, PathBuf};

use muster_proto::diagnostic::CommandError;
use muster_study::dirs;

/// Returns the state directory that a project's master uses if `--state-dir` is not given.
pub fn default_state_dir(project: &str) -> Result<PathBuf, CommandError> {
    Ok(dirs::state()?.join("masters").join(project))
}

/// Finds the journal below a state directory or a directory printed by `run --keep`. Falls back to
/// `path` itself.
pub fn journal_dir(path: &Path) -> PathBuf {
    let subdirs = ["journal", "federation/master/journal"];
    let mut candidates = subdirs.iter().map(|subdir| path.join(subdir));
    candidates.find(|candidate| candidate.is_dir()).unwrap_or_else(|| path.to_owned())
}
