//! Reads the states of a workflow's files on this host.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use muster_frontend::describe::directory_entries;
use muster_frontend::describe::sandbox_path::local_path;
use muster_proto::os_text;
use muster_workflow::makeflow::Makeflow;
use muster_workflow::makeflow::directories::plain_name;
use muster_workflow::makeflow::up_to_date::{DirectoryState, FileState, Files};

/// The files of this host. Each source directory is read once.
pub struct HostFiles<'a> {
    makeflow: &'a Makeflow,
    log: PathBuf,
    own: Option<OwnFiles<'a>>,
    directories: BTreeMap<String, DirectoryState>,
}

/// The files that the workflow itself writes: rule outputs and the log.
struct OwnFiles<'a> {
    names: BTreeSet<&'a str>,
    /// The device and inode of each existing file, because a directory may have several names.
    inodes: BTreeSet<(u64, u64)>,
}

impl OwnFiles<'_> {
    fn has_below(&self, directory: &str) -> bool {
        let start = format!("{}/", plain_name(directory));
        let next = self.names.range(start.as_str()..).next();
        next.is_some_and(|name| name.starts_with(&start))
    }
}

impl<'a> HostFiles<'a> {
    pub fn new(makeflow: &'a Makeflow, log: &Path) -> HostFiles<'a> {
        HostFiles {
            makeflow,
            log: log.to_owned(),
            own: None,
            directories: BTreeMap::new(),
        }
    }
}

impl Files for HostFiles<'_> {
    fn state(&mut self, name: &str) -> Option<FileState> {
        let path = local_path(name);
        Some(state_of(
            &fs::metadata(&path)
                .or_else(|_| fs::symlink_metadata(&path))
                .ok()?,
        ))
    }

    fn directory_state(&mut self, directory: &str) -> DirectoryState {
        let makeflow = self.makeflow;
        let own = self.own.get_or_insert_with(|| {
            let outputs = makeflow.rules.iter().flat_map(|rule| &rule.outputs);
            let names =
                BTreeSet::from_iter(outputs.map(|output| plain_name(makeflow.name(output))));
            let paths = names
                .iter()
                .map(|name| local_path(name))
                .chain([self.log.clone()]);
            let found = paths.filter_map(|path| fs::metadata(path).ok());
            let inodes = found
                .map(|metadata| (metadata.dev(), metadata.ino()))
                .collect();
            OwnFiles { names, inodes }
        });
        *self
            .directories
            .entry(directory.to_owned())
            .or_insert_with(|| directory_state(directory, own))
    }

    fn entries(&mut self, directory: &str) -> Vec<(String, FileState)> {
        let entries = entries_below(directory, |_| true).into_iter();
        entries
            .map(|(path, found)| (path, state_of(&found)))
            .collect()
    }
}

/// Returns what is below a directory of a workflow, as [`directory_entries::entries_below`] does.
pub fn entries_below(directory: &str, wanted: impl FnMut(&str) -> bool) -> Vec<(String, Metadata)> {
    directory_entries::entries_below(plain_name(directory), wanted)
}

/// The time of the last change of a file in microseconds since 1970.
pub fn changed_us(name: &str) -> Option<u64> {
    modified_us(&fs::metadata(local_path(name)).ok()?)
}

/// Returns the modification time in microseconds since 1970.
pub fn modified_us(found: &Metadata) -> Option<u64> {
    u64::try_from(state_of(found).modified_ns / 1_000).ok()
}

pub fn state_of(found: &Metadata) -> FileState {
    FileState {
        bytes: found.len(),
        modified_ns: i128::from(found.mtime()) * 1_000_000_000 + i128::from(found.mtime_nsec()),
        is_directory: found.is_dir(),
    }
}

/// Scans a source directory, following symbolic links and visiting each directory once.
fn directory_state(top: &str, own: &OwnFiles<'_>) -> DirectoryState {
    let mut state = DirectoryState::default();
    let (mut seen, mut open) = (BTreeSet::new(), vec![plain_name(top).to_owned()]);
    let (mut last_change_us, mut is_written) = (0, false);
    while let Some(name) = open.pop() {
        let path = local_path(&name);
        let Ok(link) = fs::symlink_metadata(&path) else {
            continue;
        };
        let target = link
            .is_symlink()
            .then(|| fs::metadata(&path).ok())
            .flatten();
        let found = target.as_ref().unwrap_or(&link);
        let inode = (found.dev(), found.ino());
        if own.inodes.contains(&inode) || own.names.contains(plain_name(&name)) {
            is_written = true;
            continue;
        }
        last_change_us = last_change_us
            .max(inode_changed_us(&link))
            .max(inode_changed_us(found));
        let mut below = Vec::new();
        if found.is_dir() && seen.insert(inode) {
            let entries = fs::read_dir(&path).into_iter().flatten().flatten();
            below.extend(
                entries.map(|entry| {
                    format!("{name}/{}", os_text::encode(entry.file_name().as_bytes()))
                }),
            );
            below.sort();
        }
        // A directory's modification time reveals deleted files, unless rules write there.
        if name == "."
            || below
                .iter()
                .any(|child| own.names.contains(plain_name(child)))
        {
            is_written = true;
        } else {
            state.modified_us = state.modified_us.max(modified_us(found).unwrap_or(0));
        }
        // Hash only the leaves, because rules may add files to the directories.
        if below.is_empty() && !own.has_below(&name) {
            let hashes = state_of(found).hashes(&name);
            state.hashes = [0, 1].map(|at| state.hashes[at].wrapping_add(hashes[at]));
        }
        open.extend(below);
    }
    state.changed_us = (!is_written).then_some(last_change_us);
    state
}

fn inode_changed_us(found: &Metadata) -> u64 {
    u64::try_from(found.ctime() * 1_000_000 + found.ctime_nsec() / 1_000).unwrap_or(0)
}
