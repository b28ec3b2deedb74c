//! The files and directories that are uploaded for a task.

use std::collections::BTreeSet;

use muster_proto::os_text;
use serde::{Deserialize, Serialize};

/// Paths on this host, and names in the sandbox. A directory stands for all that is below it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentFiles(BTreeSet<String>);

impl SentFiles {
    /// Whether `path`, or a directory above it, is in the set.
    pub fn covers(&self, path: &str) -> bool {
        let path = normalize(path);
        let has_all = self.0.contains("") && !path.starts_with("..");
        has_all || with_directories(&path).any(|ancestor| self.0.contains(ancestor))
    }

    /// Returns whether the set covers `path` or contains a path below it.
    pub fn overlaps(&self, path: &str) -> bool {
        let below = normalize(path) + "/";
        let mut from_below = self.0.range(below.clone()..);
        self.covers(path)
            || from_below
                .next()
                .is_some_and(|sent| sent.starts_with(&below))
    }

    /// Iterates over the paths that are outside the current directory.
    pub fn outside(&self) -> impl Iterator<Item = String> {
        let paths = self.0.iter();
        paths
            .filter(|path| path.starts_with('/') || path.starts_with("../"))
            .cloned()
    }

    pub fn paths(&self) -> impl Iterator<Item = &String> {
        self.0.iter()
    }

    /// Returns the number of paths.
    pub fn count(&self) -> usize {
        self.0.len()
    }
}

impl<T: AsRef<str>> Extend<T> for SentFiles {
    fn extend<I: IntoIterator<Item = T>>(&mut self, paths: I) {
        self.0
            .extend(paths.into_iter().map(|path| normalize(path.as_ref())));
    }
}

impl<T: AsRef<str>> FromIterator<T> for SentFiles {
    fn from_iter<I: IntoIterator<Item = T>>(paths: I) -> SentFiles {
        let mut files = SentFiles::default();
        files.extend(paths);
        files
    }
}

/// Returns a path without `.`, repeated slashes, a slash at its end, and needless escapes.
pub(crate) fn normalize(path: &str) -> String {
    let parts = path.split('/').filter(|part| !matches!(*part, "" | "."));
    let root = if path.starts_with('/') { "/" } else { "" };
    let plain = format!("{root}{}", Vec::from_iter(parts).join("/"));
    os_text::encode(&os_text::decode(&plain)).into_owned()
}

/// Iterates over the directories above a path, and the path itself.
pub(crate) fn with_directories(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/')
        .map(|(at, _)| &path[..at])
        .chain([path])
}
