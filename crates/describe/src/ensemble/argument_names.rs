//! Maps arguments that name uploaded files to their paths in the sandbox.

use std::collections::BTreeMap;

use muster_proto::{RelPath, os_text};

use super::EnsembleError;
use crate::arguments::Row;
use crate::command_files::{LocalEntries, NamedFile};
use crate::sandbox_name::SandboxName;

/// Replaces the file paths in `row` with sandbox paths. Returns the new row and the files to
/// upload.
///
/// A file from outside the current directory gets its base name: `../data/a.txt` becomes `a.txt`.
/// If another argument has taken that name, the command gets the relative path `../data/a.txt`.
pub(super) fn name_arguments(
    row: &Row,
    entries: &LocalEntries,
) -> Result<(Row, Vec<NamedFile>), EnsembleError> {
    let mut values = row.values.clone();
    let mut files = Vec::new();
    let mut used_names: BTreeMap<RelPath, &String> = BTreeMap::new();
    let mut outside_files = Vec::new();
    // Files inside the current directory keep their paths, so they claim their names first.
    for (index, value) in row.values.iter().enumerate() {
        if !entries.contains(value) {
            continue;
        }
        let sandbox_name = SandboxName::of(value)?;
        if sandbox_name.is_renamed {
            outside_files.push((index, value, sandbox_name));
            continue;
        }
        used_names.insert(sandbox_name.name.clone(), value);
        files.push(NamedFile { path: value.clone(), name: sandbox_name.name });
    }
    for (index, value, sandbox_name) in outside_files {
        let relative_path = sandbox_name.outside_name.or_else(|| relative_to_current_dir(value));
        let is_name_free = used_names.get(&sandbox_name.name).is_none_or(|other| *other == value);
        // A file given by a relative path, such as `../data/a.txt`, stays available to the task
        // under that path, in addition to its base name.
        let mut names: Vec<RelPath> =
            relative_path.clone().filter(|_| !value.starts_with('/')).into_iter().collect();
        match relative_path {
            Some(relative_path) if !is_name_free => {
                values[index] = os_text::encode(&relative_path.as_bytes()).into_owned();
                names = vec![relative_path];
            }
            Some(_) | None => {
                values[index] = sandbox_name.word;
                used_names.insert(sandbox_name.name.clone(), value);
                names.push(sandbox_name.name);
            }
        }
        files.extend(names.into_iter().map(|name| NamedFile { path: value.clone(), name }));
    }
    Ok((row.renamed(values), files))
}

/// Converts an absolute path to one relative to the current directory.
fn relative_to_current_dir(path: &str) -> Option<RelPath> {
    let current_dir = std::env::current_dir().ok()?;
    let levels = current_dir.components().count() - 1;
    let name = format!("{}{}", "../".repeat(levels), path.trim_start_matches('/'));
    RelPath::of_bytes(&os_text::decode(&name)).ok()
}
