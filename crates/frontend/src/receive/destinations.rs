//! Maps the outputs of a task to paths on this computer.

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_executor::glob::{PathPattern, SEARCH_STEPS_MAX, SearchError};
use muster_proto::task::OutputLocation;
use muster_proto::{RelPath, os_text};

use crate::describe::sandbox_path::{is_pattern, local_path};

/// Where the outputs of one task go.
#[derive(Clone, Debug)]
pub enum Destinations {
    /// Below this directory, under their own names. Commands do this.
    Below(PathBuf),
    /// To the path that a program has chosen for each.
    Declared(Arc<[OutputDestination]>),
}

/// The destination of an output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutputDestination {
    /// The output's name or pattern in the sandbox.
    pub name: String,
    /// The local path; `None` if the output is not downloaded.
    pub path: Option<PathBuf>,
    pub required: bool,
}

impl Destinations {
    /// Returns the directory of a returned file and its name there, if it is downloaded.
    pub(super) fn locate(
        &self,
        name: &RelPath,
        location: OutputLocation,
    ) -> Option<(PathBuf, RelPath)> {
        match self {
            Destinations::Below(dir) => {
                (!location.is_at_site()).then(|| (dir.clone(), name.clone()))
            }
            Destinations::Declared(all) => split_file_name(
                &all[find_declared(all, name.as_str(), location)?].path_of(name.as_str())?,
            ),
        }
    }
}

/// Returns the index of the output that a returned file belongs to.
pub(crate) fn find_declared(
    all: &[OutputDestination],
    name: &str,
    location: OutputLocation,
) -> Option<usize> {
    // A name may be declared twice: to stay at its site, and to come here after a failure.
    let covering = (0..all.len()).filter(|at| all[*at].covers(name));
    covering.min_by_key(|at| all[*at].path.is_none() != location.is_at_site())
}

/// Splits a path into its directory and its file name, if it has a valid one.
pub(crate) fn split_file_name(path: &Path) -> Option<(PathBuf, RelPath)> {
    let name = RelPath::of_bytes(path.file_name()?.as_encoded_bytes()).ok()?;
    Some((path.parent()?.to_owned(), name))
}

impl OutputDestination {
    /// Finds the matches of this pattern in the directory `dir` of this host. Returns their paths
    /// and their destinations.
    ///
    /// # Errors
    /// Fails if the directory cannot be searched completely.
    pub fn find_matches(&self, dir: &Path) -> io::Result<Vec<(PathBuf, PathBuf)>> {
        let pattern = PathPattern::new(&self.name);
        let (mut matches, mut steps_left) = (Vec::new(), SEARCH_STEPS_MAX);
        let searched = pattern.search_directory(dir, &mut steps_left, |path| {
            let name = format!("{}/{}", pattern.base(), os_text::encode(&path));
            let name = name.trim_start_matches('/');
            matches.extend(
                self.path_of(name)
                    .map(|path| (dir.join(local_path(name)), path)),
            );
            ControlFlow::Continue(())
        });
        match searched {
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

    /// Returns the path of the returned file `name`: the given path for a file, and below it for a
    /// directory. The path of a pattern stands for the directory before the first wildcard, unless
    /// it ends with the pattern itself.
    pub(crate) fn path_of(&self, name: &str) -> Option<PathBuf> {
        let path = self.path.as_deref()?;
        let below = |dir: &str| {
            Some(
                local_path(name)
                    .strip_prefix(local_path(dir))
                    .ok()?
                    .to_owned(),
            )
        };
        if is_pattern(&self.name) {
            let base = PathPattern::new(&self.name).base();
            let wildcards = local_path(self.name.get(base.len()..)?.trim_start_matches('/'));
            if path.ends_with(&wildcards) {
                let top = path.ancestors().nth(wildcards.components().count())?;
                return Some(top.join(below(&base)?));
            }
            // A directory such as `run[1]` may have matched by its own text.
            let (dir, last) = split_path(&self.name);
            if is_pattern(last) || self.strip_name(name).is_none() {
                return Some(path.join(below(dir).or_else(|| below(&base))?));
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

/// Splits a name into its directory, which may be empty, and its last component.
fn split_path(name: &str) -> (&str, &str) {
    name.rsplit_once('/').unwrap_or(("", name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_keep_their_paths_from_the_first_wildcard_on() {
        for (declared, path, returned, wanted) in [
            ("out/*/stats", "/to", "out/a/stats", "/to/a/stats"),
            (
                "out/*/stats",
                "/to/out/*/stats",
                "out/a/stats",
                "/to/out/a/stats",
            ),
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
            assert_eq!(destination.path_of(returned), Some(wanted.into()));
        }
    }
}
