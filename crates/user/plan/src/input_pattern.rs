//! Finds the files that match a pattern in `--input`. Names use the encoding of [`os_text`].

use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use muster_proto::limits::SANDBOX_FILES_MAX;
use muster_proto::os_text;
use muster_proto::os_text::local_path;
use muster_store::glob::{PathPattern, SEARCH_STEPS_MAX, SearchError, is_pattern};

/// Whether `text` is a pattern. An existing file with exactly this name takes precedence.
pub fn is_input_pattern(text: &str) -> bool {
    is_pattern(text) && local_path(text).symlink_metadata().is_err()
}

/// Returns the sorted matches of a pattern. Each match is a pair: the full path, and the part below
/// the last directory without a wildcard. For example, `data/*/x` may yield `("data/a/x", "a/x")`.
///
/// # Errors
/// Fails if the pattern matches no path or too many paths, or a directory cannot be read.
pub fn matching_paths(text: &str) -> io::Result<Vec<(String, String)>> {
    let root = if text.starts_with('/') { "/" } else { "" };
    let pattern = PathPattern::new(text.trim_start_matches('/'));
    let mut matches = Vec::new();
    let mut steps_left = SEARCH_STEPS_MAX;
    let visit = |path: Vec<u8>| {
        matches.push(os_text::encode(&path).into_owned());
        if matches.len() as u64 > SANDBOX_FILES_MAX {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    match pattern.search_directory(&Path::new(".").join(root), &mut steps_left, visit) {
        Err(SearchError::Io(error)) => return Err(error),
        Ok(()) if matches.is_empty() => {
            return Err(io::Error::new(io::ErrorKind::NotFound, "no file matches this pattern"));
        }
        Ok(()) if matches.len() as u64 <= SANDBOX_FILES_MAX => {}
        Ok(()) | Err(SearchError::TooLarge) => {
            return Err(io::Error::other(format!(
                "more than {SANDBOX_FILES_MAX} files match, or the search is too long"
            )));
        }
    }
    matches.sort();
    let base = pattern.base();
    let slash = if base.is_empty() { "" } else { "/" };
    Ok(matches
        .into_iter()
        .map(|relative_path| (format!("{root}{base}{slash}{relative_path}"), relative_path))
        .collect())
}
