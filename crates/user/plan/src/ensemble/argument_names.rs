//! Maps arguments that name uploaded files to their paths in the sandbox.

use std::collections::BTreeMap;

use muster_proto::os_text::text_of;
use muster_proto::{RelPath, os_text};
use muster_study::paths::normalize;

use super::{Ensemble, EnsembleError};
use crate::arguments::Row;
use crate::command_files::{NamedFile, parts_of};
use crate::sandbox_name::{SandboxName, outside_relative_name, parse_name};

impl Ensemble {
    /// Replaces the file paths in `row` with sandbox paths. Returns the new row and the files to
    /// upload.
    ///
    /// If options name the outputs, a file from outside the current directory gets its base name, so
    /// that outputs can be named after it: `../data/a.txt` becomes `a.txt`. It keeps its path if the
    /// command uses the name of its directory, or if the task has that name for something else.
    pub(super) fn name_arguments(&self, row: &Row) -> Result<(Row, Vec<NamedFile>), EnsembleError> {
        let mut inside = Vec::new();
        let mut outside = Vec::new();
        for (index, path) in row.values.iter().enumerate() {
            if self.file_finder.entries().contains(path) {
                match SandboxName::of(path)? {
                    name if name.is_renamed => outside.push((index, name)),
                    name => inside.push(NamedFile { path: path.clone(), name: name.name }),
                }
            }
        }
        if outside.is_empty() {
            return Ok((row.clone(), inside));
        }
        let mut values = row.values.clone();
        outside.iter().for_each(|(index, name)| values[*index].clone_from(&name.word));
        let keeps_paths = self.command_pattern.loses_directory(row, &row.renamed(values.clone()));
        let mut owners = BTreeMap::from_iter(self.names_in_use(row).map(|name| (name, None)));
        let mut files = inside;
        for (index, sandbox_name) in outside {
            let path = &row.values[index];
            let mut add = |name| files.push(NamedFile { path: path.clone(), name });
            // A file stays available under its relative path, in addition to its base name.
            sandbox_name.outside_name.clone().into_iter().for_each(&mut add);
            let owner = owners.entry(normalize(&sandbox_name.word)).or_insert(Some(path));
            let gets_base_name = *owner == Some(path) && !self.returns_unnamed_files;
            if keeps_paths || sandbox_name.outside_name.is_some() && !gets_base_name {
                values[index].clone_from(path);
            } else if !gets_base_name
                && let Some(name) = relative_name(path, |name| {
                    self.returns_unnamed_files || *name != sandbox_name.name
                })
            {
                values[index] = os_text::encode(&name.as_bytes()).into_owned();
                add(name);
            } else {
                add(sandbox_name.name);
            }
        }
        Ok((row.renamed(values), files))
    }

    /// Returns `row` with file paths replaced by their names in the sandbox.
    pub(super) fn renamed_row(&self, row: &Row) -> Row {
        self.name_arguments(row).map_or_else(|_| row.clone(), |(renamed, _)| renamed)
    }

    /// Iterates over the names that a task's arguments, command and outputs have as typed.
    fn names_in_use(&self, row: &Row) -> impl Iterator<Item = String> {
        let pattern = &self.command_pattern;
        let mut names = row.values.clone();
        for word in pattern.shared_words().into_iter().chain(pattern.row_words(row)) {
            names.extend(parts_of(&word.text).map(str::to_owned));
            names.push(word.text);
        }
        names.extend(self.outputs.iter().map(|output| output.name.fill(row)));
        names.into_iter().map(|name| normalize(&name))
    }
}

/// Returns a name in the sandbox for `path` other than a mere base name: its path below the
/// current directory if that `is_free`, or else a path that leads up to the root and down again.
fn relative_name(path: &str, is_free: impl Fn(&RelPath) -> bool) -> Option<RelPath> {
    let current_dir = std::env::current_dir().ok()?;
    let absolute = current_dir.join(muster_proto::os_text::local_path(path));
    let below = absolute.strip_prefix(&current_dir).ok();
    let below = below.and_then(|below| parse_name(&text_of(below)).ok());
    below.filter(is_free).or_else(|| {
        let levels = current_dir.components().count() - 1;
        outside_relative_name(&format!("{}{}", "../".repeat(levels), text_of(absolute)))
    })
}
