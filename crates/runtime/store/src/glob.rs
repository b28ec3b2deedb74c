//! Glob patterns in output names. [`PathPattern`] matches whole paths, using
//! [`muster_proto::text::glob`] for each component.

mod excluded_paths;
mod path_pattern;

pub use excluded_paths::{ExcludedPaths, is_tool_directory};
pub use path_pattern::{PathPattern, SEARCH_STEPS_MAX, SearchError};

use muster_proto::RelPath;
use muster_proto::task::{OutputFile, OutputNeed};

/// Returns the `OutputNeed` (whether an output must exist) that a client sends for a pattern. This
/// is normally `Optional`, because a pattern may match nothing.
///
/// The exception is a pattern with a wildcard directory, such as `out/*/stats`, which is sent as
/// `Present` (must exist). Task keys hash this value, so it must not change. See [`effective_need`].
pub fn declared_need(pattern: &str) -> OutputNeed {
    if has_wildcard_directory(pattern) { OutputNeed::Present } else { OutputNeed::Optional }
}

/// Returns the `OutputNeed` that the worker applies to an output. A pattern such as `out/*/stats`
/// is treated as `Optional`, although [`declared_need`] encodes it as `Present`.
pub fn effective_need(output: &OutputFile) -> OutputNeed {
    if output.need == OutputNeed::Present && has_wildcard_directory(output.name.as_str()) {
        OutputNeed::Optional
    } else {
        output.need
    }
}

/// Returns whether a component before the last contains a wildcard.
fn has_wildcard_directory(name: &str) -> bool {
    name.rsplit_once('/').is_some_and(|(directory, _)| is_pattern(directory))
}

/// Returns the path whose parent directories are created before the task starts. For `out/*/stats`
/// this is `out/*`, so only `out` is created.
///
/// The name is cut after the first `*` or `?`, but not at a bracket, because brackets are common in
/// real directory names such as `run[1]`.
///
/// The name of a `Required` output (one that the task must write) is taken literally, so it is not
/// cut and all its parent directories are created.
pub fn name_to_prepare(output: &OutputFile) -> RelPath {
    let name = output.name.as_str();
    name.find(['*', '?'])
        .filter(|_| output.need != OutputNeed::Required)
        .and_then(|wildcard| RelPath::new(&name[..=wildcard]).ok())
        .unwrap_or_else(|| output.name.clone())
}

/// Returns whether `name` contains a wildcard.
pub fn is_pattern(name: &str) -> bool {
    name.contains(['*', '?', '['])
}

/// Returns whether a character in a file name must be escaped with [`muster_proto::os_text`] before
/// matching. Patterns use the same escapes, so a literal `*` is distinct from the wildcard.
pub fn needs_escaping(character: char) -> bool {
    character.is_control() || matches!(character, '*' | '?' | '[')
}
