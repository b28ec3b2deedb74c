//! Matches paths against a pattern, and searches a directory tree for matches.

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::ops::ControlFlow;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use muster_proto::limits::PATH_BYTES_MAX;
use muster_proto::os_text;
use muster_proto::task::WHOLE_DIRECTORY;
use muster_proto::text::glob::NamePattern;
use rustix::fs::{FileType, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

use super::{is_pattern, needs_escaping};
use crate::open_within::open_within;
use crate::remove_tree::{BUFFER_BYTES, read_entries};

/// The search budget for one task's patterns. Each name comparison and each opened path component
/// is one step.
pub const SEARCH_STEPS_MAX: u64 = 20_000_000;

/// A path with wildcards in any component. `**` matches zero or more directories that are not
/// hidden. A component also matches literally, so `run[1]` matches a file with that name.
///
/// Matching tracks a set of states, like an NFA. A state is the index of a pattern component that
/// may match the next name, and the index past the last component means a complete match. For
/// example, `**/b` starts in the states {0, 1}, because `**` may match nothing. The name `a` leads
/// to {0, 1} again, and `b` leads to {0, 1, 2}, a match. Because all alternatives are followed
/// together, each directory is read only once.
#[derive(Clone, Debug)]
pub struct PathPattern {
    components: Vec<String>,
    /// For each component, its compiled form if it has a wildcard.
    wildcards: Vec<Option<NamePattern>>,
    /// The number of leading components that are directories without a wildcard.
    base_length: usize,
}

/// The reason why a search is incomplete.
#[derive(Debug)]
pub enum SearchError {
    /// The step budget is exhausted, or a path is too long for an output name.
    TooLarge,
    /// A directory cannot be listed.
    Io(io::Error),
}

impl PathPattern {
    /// Parses a relative path in the [`os_text`] encoding.
    pub fn new(text: &str) -> PathPattern {
        let mut parts: Vec<String> = components(text).map(escape_controls).collect();
        parts.dedup_by(|next, component| next == ANY_DEPTH && component == ANY_DEPTH);
        // Replace a trailing `**` with `*`, which is equivalent because a matching directory
        // includes all its contents.
        if let Some(last) = parts.last_mut().filter(|last| *last == ANY_DEPTH) {
            "*".clone_into(last);
        }
        let first_wildcard = parts.iter().position(|component| is_pattern(component));
        let base_length = first_wildcard.unwrap_or(parts.len().saturating_sub(1));
        let wildcards = parts.iter().map(|part| is_pattern(part).then(|| NamePattern::new(part)));
        PathPattern { wildcards: wildcards.collect(), components: parts, base_length }
    }

    /// Returns the directory before the first wildcard. It may be empty.
    pub fn base(&self) -> String {
        self.components[..self.base_length].join("/")
    }

    /// Returns whether `name` matches, or is below a directory that matches.
    pub fn covers(&self, name: &str) -> bool {
        let mut states = self.expand_states([0]);
        components(name).any(|component| {
            states = self.advance(&states, &os_text::decode(component));
            states.contains(&self.components.len())
        })
    }

    /// Searches `dir`, and calls `visit` with the path of each match, relative to
    /// [`PathPattern::base`]. Symbolic links below the base are not followed.
    ///
    /// # Errors
    /// Fails if the step budget runs out, a path is too long, or a directory cannot be listed.
    pub fn search_directory(
        &self,
        dir: &Path,
        steps_left: &mut u64,
        visit: impl FnMut(Vec<u8>) -> ControlFlow<()>,
    ) -> Result<(), SearchError> {
        let dir = File::open(dir).map_err(SearchError::Io)?;
        let base = format!("./{}", self.base());
        match rustix::fs::openat(dir, &*os_text::decode(&base), DIRECTORY_FLAGS, Mode::empty()) {
            Ok(base) => self.search(base.as_fd(), steps_left, visit, drop),
            Err(Errno::NOENT | Errno::NOTDIR) => Ok(()),
            Err(error) => Err(SearchError::Io(error.into())),
        }
    }

    /// Returns whether searching `dir` completes without finding a match.
    pub fn matches_nothing_in(&self, dir: &Path, steps_left: &mut u64) -> bool {
        let mut is_found = false;
        let result = self.search_directory(dir, steps_left, |_| {
            is_found = true;
            ControlFlow::Break(())
        });
        result.is_ok() && !is_found
    }

    /// Searches the open directory `base`, without descending into symbolic links, mount points or
    /// matching directories. Calls `visit_link` for each symbolic link that a shell would have
    /// followed.
    pub fn search(
        &self,
        base: BorrowedFd<'_>,
        steps_left: &mut u64,
        mut visit: impl FnMut(Vec<u8>) -> ControlFlow<()>,
        mut visit_link: impl FnMut(Vec<u8>),
    ) -> Result<(), SearchError> {
        let resolve_flags =
            ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
        // Each directory to search has a path prefix, a depth and a set of states.
        let mut pending = vec![(Vec::new(), 0, self.expand_states([self.base_length]))];
        let mut is_stopped = false;
        while let Some((prefix, depth, states)) = pending.pop().filter(|_| !is_stopped) {
            if prefix.len() > PATH_BYTES_MAX {
                return Err(SearchError::TooLarge);
            }
            let path: &[u8] = prefix.strip_suffix(b"/").unwrap_or(b".");
            let dir = match open_within(base, path, DIRECTORY_FLAGS, resolve_flags) {
                Ok(dir) => dir,
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV | Errno::ACCESS) => {
                    continue;
                }
                Err(error) => return Err(SearchError::Io(error.into())),
            };
            let result = read_entries(dir.as_fd(), &mut buffer, |entry, kind| {
                let mut steps = states.len();
                let next_states = self.advance(&states, entry.to_bytes());
                if next_states.contains(&self.components.len()) {
                    is_stopped = visit([&prefix, entry.to_bytes()].concat()).is_break();
                } else if !next_states.is_empty()
                    && matches!(kind, FileType::Directory | FileType::Unknown)
                {
                    // Opening the subdirectory costs one step per ancestor.
                    steps += depth;
                    pending.push((
                        [&prefix, entry.to_bytes(), b"/"].concat(),
                        depth + 1,
                        next_states,
                    ));
                } else if kind == FileType::Symlink
                    && self.matches_single_level(&states, entry.to_bytes())
                {
                    visit_link([&prefix, entry.to_bytes()].concat());
                }
                *steps_left = steps_left.saturating_sub(steps as u64);
                !is_stopped && *steps_left > 0
            });
            result.map_err(SearchError::Io)?;
            if *steps_left == 0 {
                return Err(SearchError::TooLarge);
            }
        }
        Ok(())
    }

    /// Returns whether a component other than `**` matches `name` in one of `states`.
    fn matches_single_level(&self, states: &[usize], name: &[u8]) -> bool {
        let is_single_level = |state: &usize| {
            self.components.get(*state).is_some_and(|component| component != ANY_DEPTH)
        };
        let single_level_states: Vec<usize> =
            states.iter().copied().filter(is_single_level).collect();
        !self.advance(&single_level_states, name).is_empty()
    }

    /// Returns the states that follow `states` after the component `name`.
    fn advance(&self, states: &[usize], name: &[u8]) -> Vec<usize> {
        let text = os_text::encode_except(name, needs_escaping);
        self.expand_states(states.iter().filter_map(|&state| {
            let component = self.components.get(state)?;
            if component == ANY_DEPTH {
                return (!name.starts_with(b".")).then_some(state);
            }
            // `WHOLE_DIRECTORY` stands for `--output .`, and matches hidden names too.
            let is_match = component == WHOLE_DIRECTORY
                || *os_text::decode(component) == *name
                || self.wildcards[state].as_ref().is_some_and(|pattern| pattern.matches(&text));
            is_match.then_some(state + 1)
        }))
    }

    /// Returns `reached`, plus the states that are reachable by skipping a `**`.
    fn expand_states(&self, reached: impl IntoIterator<Item = usize>) -> Vec<usize> {
        let mut states = Vec::new();
        for state in reached {
            states.push(state);
            if self.components.get(state).is_some_and(|component| component == ANY_DEPTH) {
                states.push(state + 1);
            }
        }
        states.sort_unstable();
        states.dedup();
        states
    }
}

fn components(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|component| !matches!(*component, "" | "."))
}

/// Escapes control characters in a pattern component, in the same way as in file names.
fn escape_controls(component: &str) -> String {
    let mut escaped = String::new();
    for character in component.chars() {
        if character.is_control() {
            escaped += &os_text::encode_except(character.to_string().as_bytes(), needs_escaping);
        } else {
            escaped.push(character);
        }
    }
    escaped
}

const ANY_DEPTH: &str = "**";
const DIRECTORY_FLAGS: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_match_in_every_component() {
        for (pattern, matching_paths, other_paths) in [
            ("out/*/stats", "out/a/stats out/a/stats/x", "out/stats out/a/b/stats out/.a/stats"),
            ("**/*.txt", "a.txt a/b/c.txt", ".git/a.txt a/b.dat"),
            ("a/**/**/b", "a/b a/x/y/b", "b a/x"),
            ("./a/**", "a/b a/b/c", "a b/a"),
            ("run[1]/x", "run[1]/x run1/x", "run2/x"),
        ] {
            let parsed = PathPattern::new(pattern);
            assert!(matching_paths.split(' ').all(|name| parsed.covers(name)), "{pattern}");
            assert!(!other_paths.split(' ').any(|name| parsed.covers(name)), "{pattern}");
        }
    }

    #[test]
    fn search_reads_each_directory_once_and_respects_its_step_budget() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("a/".repeat(60))).unwrap();
        std::os::unix::fs::symlink(".", dir.path().join("loop")).unwrap();
        // A backtracking search would try every way to match 20 of the 60 nested `a` directories.
        let pattern = PathPattern::new(&("**/a/".repeat(20) + "b"));
        assert!(pattern.matches_nothing_in(dir.path(), &mut 5_000));
        let result = pattern.search_directory(dir.path(), &mut 100, |_| ControlFlow::Continue(()));
        assert!(matches!(result, Err(SearchError::TooLarge)));
    }
}
