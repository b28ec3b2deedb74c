//! Maps the outputs of a task to paths on this computer.

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_proto::os_text::local_path;
use muster_proto::path::split_name;
use muster_proto::task::OutputLocation;
use muster_proto::{RelPath, os_text};
use muster_store::glob::{PathPattern, SEARCH_STEPS_MAX, SearchError, is_pattern};

/// Where the outputs of one task go.
#[derive(Clone, Debug)]
pub enum Destinations {
    /// Into this directory, under their own names. Used by the CLI.
    Below(PathBuf),
    /// To a separate path for each output. Used by the libraries.
    Declared(Arc<[OutputDestination]>),
}

/// The destination of an output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutputDestination {
    /// The output's name or pattern in the task's directory.
    pub name: String,
    /// The local path; `None` if the output is not downloaded.
    pub path: Option<PathBuf>,
    pub required: bool,
}

impl Destinations {
    /// Returns the local directory and name for a returned file, or `None` if it is not downloaded.
    pub fn locate(&self, name: &RelPath, location: OutputLocation) -> Option<(PathBuf, RelPath)> {
        match self {
            Destinations::Below(dir) => {
                (!location.is_at_site()).then(|| (dir.clone(), name.clone()))
            }
            Destinations::Declared(declared_outputs) => split_file_name(
                &declared_outputs[find_declared(declared_outputs, name.as_str(), location)?]
                    .path_of(name.as_str())?,
            ),
        }
    }
}

/// Returns the index of the declared output that a returned file belongs to.
pub fn find_declared(
    declared_outputs: &[OutputDestination],
    name: &str,
    location: OutputLocation,
) -> Option<usize> {
    // A name may be declared twice: kept at the site on success, and downloaded on failure. Prefer
    // the declaration that matches `location`.
    let candidates =
        (0..declared_outputs.len()).filter(|index| declared_outputs[*index].covers(name));
    candidates.min_by_key(|index| declared_outputs[*index].path.is_none() != location.is_at_site())
}

/// Splits a path into its directory and its file name, if it has a valid one.
pub fn split_file_name(path: &Path) -> Option<(PathBuf, RelPath)> {
    let name = RelPath::of_bytes(path.file_name()?.as_encoded_bytes()).ok()?;
    Some((path.parent()?.to_owned(), name))
}

impl OutputDestination {
    /// Matches this output's pattern in the local directory `dir`. Returns the path and destination
    /// of each match.
    ///
    /// # Errors
    /// Fails if the directory cannot be searched completely.
    pub fn find_matches(&self, dir: &Path) -> io::Result<Vec<(PathBuf, PathBuf)>> {
        let pattern = PathPattern::new(&self.name);
        let mut matches = Vec::new();
        let mut steps_left = SEARCH_STEPS_MAX;
        let result = pattern.search_directory(dir, &mut steps_left, |path| {
            let name = format!("{}/{}", pattern.base(), os_text::encode(&path));
            let name = name.trim_start_matches('/');
            matches.extend(self.path_of(name).map(|path| (dir.join(local_path(name)), path)));
            ControlFlow::Continue(())
        });
        match result {
            Ok(()) => Ok(matches),
            Err(SearchError::Io(error)) => Err(error),
            Err(SearchError::TooLarge) => {
                Err(io::Error::other("the directory is too large to search"))
            }
        }
    }

    /// Returns whether the returned file `name` belongs to this output.
    fn covers(&self, name: &str) -> bool {
        self.strip_name(name).is_some()
            || (is_pattern(&self.name) && PathPattern::new(&self.name).covers(name))
    }

    /// Returns the local path for the returned file `name`.
    ///
    /// A file goes to `self.path`, and the contents of a directory go below that path.
    ///
    /// For a pattern, `self.path` replaces the directories before the first wildcard. For example,
    /// with the pattern `out/*/stats` and the path `/to`, `out/a/stats` goes to `/to/a/stats`. The
    /// path `/to/*/stats` has the same effect.
    pub fn path_of(&self, name: &str) -> Option<PathBuf> {
        let path = self.path.as_deref()?;
        let relative_to =
            |dir: &str| Some(local_path(name).strip_prefix(local_path(dir)).ok()?.to_owned());
        if is_pattern(&self.name) {
            let base = PathPattern::new(&self.name).base();
            let wildcards = local_path(self.name.get(base.len()..)?.trim_start_matches('/'));
            if path.ends_with(&wildcards) {
                let root = path.ancestors().nth(wildcards.components().count())?;
                return Some(root.join(relative_to(&base)?));
            }
            // A name such as `run[1]/x` looks like a pattern but may have matched literally. It is
            // then handled as a plain name below.
            let (dir, file_name) = split_name(&self.name);
            if is_pattern(file_name) || self.strip_name(name).is_none() {
                return Some(path.join(relative_to(dir).or_else(|| relative_to(&base))?));
            }
        }
        match self.strip_name(name) {
            Some("") | None => Some(path.to_owned()),
            Some(rest) => Some(path.join(local_path(rest))),
        }
    }

    /// Returns the part of `name` below this output; empty if it is the output itself.
    fn strip_name<'a>(&self, name: &'a str) -> Option<&'a str> {
        let rest = name.strip_prefix(&self.name)?;
        if rest.is_empty() {
            return Some(rest);
        }
        rest.strip_prefix('/')
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_matches_keep_the_path_after_the_literal_prefix() {
        for (declared, path, returned, expected) in [
            ("out/*/stats", "/to", "out/a/stats", "/to/a/stats"),
            ("out/*/stats", "/to/out/*/stats", "out/a/stats", "/to/out/a/stats"),
            ("**/*.txt", "/to/**/*.txt", "a.txt", "/to/a.txt"),
            ("d/*.txt", "/to", "d/a.txt", "/to/a.txt"),
            ("run[1]/*.txt", "/to", "run[1]/a.txt", "/to/a.txt"),
            ("run[1]/x", "/to/y", "run[1]/x", "/to/y"),
        ] {
            let destination = OutputDestination {
                name: declared.to_owned(),
                path: Some(path.into()),
                required: false,
            };
            assert!(destination.covers(returned) && !destination.covers("d/other"));
            assert_eq!(destination.path_of(returned), Some(expected.into()));
        }
    }
}
