//! The files and directories that are uploaded for a task.

use std::collections::BTreeSet;

use crate::paths::{normalize, with_directories};

/// The paths that are sent with a task. Each file is listed both by its local path and by its name
/// in the task's sandbox. A directory includes everything below it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SentFiles(BTreeSet<String>);

impl SentFiles {
    /// Whether `path`, or a directory above it, is in the set.
    pub fn covers(&self, path: &str) -> bool {
        let path = normalize(path);
        // `normalize` turns `.` into the empty string.
        let contains_current_dir = self.0.contains("") && !path.starts_with("..");
        contains_current_dir || with_directories(&path).any(|ancestor| self.0.contains(ancestor))
    }

    /// Returns whether the set covers `path` or contains a path below it.
    pub fn overlaps(&self, path: &str) -> bool {
        let prefix = normalize(path) + "/";
        let mut candidates = self.0.range(prefix.clone()..);
        self.covers(path)
            || candidates.next().is_some_and(|candidate| candidate.starts_with(&prefix))
    }

    pub fn paths(&self) -> impl Iterator<Item = &String> {
        self.0.iter()
    }
}

impl<T: AsRef<str>> Extend<T> for SentFiles {
    fn extend<I: IntoIterator<Item = T>>(&mut self, paths: I) {
        self.0.extend(paths.into_iter().map(|path| normalize(path.as_ref())));
    }
}

impl<T: AsRef<str>> FromIterator<T> for SentFiles {
    fn from_iter<I: IntoIterator<Item = T>>(paths: I) -> SentFiles {
        let mut files = SentFiles::default();
        files.extend(paths);
        files
    }
}
