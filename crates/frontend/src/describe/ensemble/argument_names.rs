//! Maps the arguments that name uploaded files or directories to their names in the sandbox.

use std::collections::BTreeMap;

use muster_proto::{RelPath, os_text};

use super::EnsembleError;
use crate::describe::arguments::Row;
use crate::describe::command_files::{LocalEntries, NamedFile};
use crate::describe::sandbox_name::SandboxName;

/// Returns the row with the words by which the command finds its files, and these files.
///
/// A file from outside the current directory gets its base name. If that name is taken, the command
/// gets the file's path relative to the current directory.
pub(super) fn name_arguments(
    row: &Row,
    entries: &LocalEntries,
) -> Result<(Row, Vec<NamedFile>), EnsembleError> {
    let mut values = row.values.clone();
    let mut files = Vec::new();
    let mut taken: BTreeMap<RelPath, &String> = BTreeMap::new();
    let mut renamed = Vec::new();
    for (at, value) in row.values.iter().enumerate() {
        if !entries.contains(value) {
            continue;
        }
        let named = SandboxName::of(value)?;
        if named.is_renamed {
            renamed.push((at, value, named));
            continue;
        }
        taken.insert(named.name.clone(), value);
        files.push(NamedFile {
            path: value.clone(),
            name: named.name,
        });
    }
    for (at, value, named) in renamed {
        let beside = named.beside.or_else(|| name_from_here(value));
        let is_free = taken.get(&named.name).is_none_or(|other| *other == value);
        let mut names: Vec<RelPath> = beside
            .clone()
            .filter(|_| !value.starts_with('/'))
            .into_iter()
            .collect();
        match beside {
            Some(beside) if !is_free => {
                values[at] = os_text::encode(&beside.as_bytes()).into_owned();
                names = vec![beside];
            }
            Some(_) | None => {
                values[at] = named.word;
                taken.insert(named.name.clone(), value);
                names.push(named.name);
            }
        }
        files.extend(names.into_iter().map(|name| NamedFile {
            path: value.clone(),
            name,
        }));
    }
    Ok((row.renamed(values), files))
}

/// Returns the name by which an absolute path is reached from the current directory.
fn name_from_here(path: &str) -> Option<RelPath> {
    let current_dir = std::env::current_dir().ok()?;
    let levels = current_dir.components().count() - 1;
    let name = format!("{}{}", "../".repeat(levels), path.trim_start_matches('/'));
    RelPath::of_bytes(&os_text::decode(&name)).ok()
}
