//! Glob patterns in the names of outputs. [`PathPattern`] matches paths, with
//! [`muster_proto::text::glob`] for each component.

mod excluded_paths;
mod path_pattern;

pub use excluded_paths::{ExcludedPaths, is_tool_directory};
pub use path_pattern::{PathPattern, SEARCH_STEPS_MAX, SearchError};

use muster_proto::RelPath;
use muster_proto::task::{OutputFile, OutputNeed};

/// Returns the `OutputNeed` with which a client declares an output pattern, which may match
/// nothing.
///
/// Workers of earlier releases match only the last component. They would drop the files of an
/// optional `out/*/stats` and report success. Declared as `Present`, it makes the task fail there.
pub fn declared_need(pattern: &str) -> OutputNeed {
    if has_wildcard_directory(pattern) {
        OutputNeed::Present
    } else {
        OutputNeed::Optional
    }
}

/// Returns the need that a declaration stands for; the inverse of [`declared_need`].
pub(super) fn effective_need(output: &OutputFile) -> OutputNeed {
    if output.need == OutputNeed::Present && has_wildcard_directory(output.name.as_str()) {
        OutputNeed::Optional
    } else {
        output.need
    }
}

/// Returns whether a component before the last contains a wildcard.
pub fn has_wildcard_directory(name: &str) -> bool {
    name.rsplit_once('/')
        .is_some_and(|(directory, _)| is_pattern(directory))
}

/// Returns the name whose parent directories are created for an output: it ends at the first `*`
/// or `?` of a pattern. Brackets are common in real names, so `run[1]` is created.
pub(super) fn name_to_prepare(output: &OutputFile) -> RelPath {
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

/// Returns whether a character in a file name is escaped with [`muster_proto::os_text`] before
/// matching. Patterns escape their literal characters in the same way.
pub(super) fn is_special(character: char) -> bool {
    character.is_control() || matches!(character, '*' | '?' | '[')
}
