//! Reads the sizes and modification times of a workflow's local files, which determine whether a
//! rule is up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::makeflow::Makeflow;
use crate::makeflow::directories::plain_name;
use crate::makeflow::up_to_date::{DirectoryState, FileState, Files, SLACK_US};
use muster_plan::directory_entries;
use muster_proto::os_text;
use muster_proto::os_text::local_path;
use muster_store::glob::is_tool_directory;

/// The local file system. The state of each source directory is cached after the first scan.
pub struct HostFiles<'a> {
    makeflow: &'a Makeflow,
    log: PathBuf,
    generated: Option<GeneratedFiles<'a>>,
    directories: BTreeMap<String, DirectoryScan>,
}

struct DirectoryScan {
    state: DirectoryState,
    /// The sum of the files' exact hashes, without the directories of git and Python.
    users_files_hash: u64,
}

/// The files that the workflow itself writes: rule outputs and the log.
struct GeneratedFiles<'a> {
    names: BTreeSet<&'a str>,
    /// The device and inode of each existing file, because the same file may be reached through
    /// several paths.
    inodes: BTreeSet<(u64, u64)>,
}

impl GeneratedFiles<'_> {
    fn has_file_under(&self, directory: &str) -> bool {
        let prefix = format!("{}/", plain_name(directory));
        let next = self.names.range(prefix.as_str()..).next();
        next.is_some_and(|name| name.starts_with(&prefix))
    }
}

impl<'a> HostFiles<'a> {
    pub fn new(makeflow: &'a Makeflow, log: &Path) -> HostFiles<'a> {
        HostFiles { makeflow, log: log.to_owned(), generated: None, directories: BTreeMap::new() }
    }

    /// Returns the source directories that have changed since their first scan, if a later run may
    /// take the change for a rule's own work.
    pub fn changed_directories(&self) -> impl Iterator<Item = &str> {
        // File times lag behind the clock. Wait, so that a change after this scan has a later time
        // than the end of every rule.
        if !self.directories.is_empty() {
            std::thread::sleep(std::time::Duration::from_micros(SLACK_US));
        }
        self.directories.iter().filter_map(|(name, first)| {
            first.state.changed_us?;
            let current = scan_directory(name, self.generated.as_ref()?);
            (current.users_files_hash != first.users_files_hash).then_some(name.as_str())
        })
    }
}

impl Files for HostFiles<'_> {
    fn state(&mut self, name: &str) -> Option<FileState> {
        let path = local_path(name);
        Some(state_of(&fs::metadata(&path).or_else(|_| fs::symlink_metadata(&path)).ok()?))
    }

    fn directory_state(&mut self, directory: &str) -> DirectoryState {
        let makeflow = self.makeflow;
        let generated = self.generated.get_or_insert_with(|| {
            let outputs = makeflow.rules.iter().flat_map(|rule| &rule.outputs);
            let names =
                BTreeSet::from_iter(outputs.map(|output| plain_name(makeflow.name(output))));
            let paths = names.iter().map(local_path).chain([self.log.clone()]);
            let stat = paths.filter_map(|path| fs::metadata(path).ok());
            let inodes = stat.map(|metadata| (metadata.dev(), metadata.ino())).collect();
            GeneratedFiles { names, inodes }
        });
        let scan = self.directories.entry(directory.to_owned());
        scan.or_insert_with(|| scan_directory(directory, generated)).state
    }

    fn entries(&mut self, directory: &str) -> Vec<(String, FileState)> {
        let entries = entries_below(directory, |_| true).into_iter();
        entries.map(|(path, stat)| (path, state_of(&stat))).collect()
    }
}

/// Lists a directory recursively. See [`directory_entries::entries_below`].
pub fn entries_below(directory: &str, filter: impl FnMut(&str) -> bool) -> Vec<(String, Metadata)> {
    directory_entries::entries_below(plain_name(directory), filter)
}

/// Returns a file's modification time in microseconds since 1970.
pub fn file_modified_us(name: &str) -> Option<u64> {
    modified_us(&fs::metadata(local_path(name)).ok()?)
}

/// Returns the modification time in microseconds since 1970.
pub fn modified_us(stat: &Metadata) -> Option<u64> {
    u64::try_from(state_of(stat).modified_ns / 1_000).ok()
}

pub fn state_of(stat: &Metadata) -> FileState {
    FileState {
        bytes: stat.len(),
        modified_ns: i128::from(stat.mtime()) * 1_000_000_000 + i128::from(stat.mtime_nsec()),
        is_directory: stat.is_dir(),
    }
}

/// Summarises a source directory as hashes and latest change times, ignoring the files that the
/// workflow generates. Follows symbolic links, and visits each directory once.
fn scan_directory(root: &str, generated: &GeneratedFiles<'_>) -> DirectoryScan {
    let mut state = DirectoryState::default();
    let mut users_files_hash = 0_u64;
    let mut visited_inodes = BTreeSet::new();
    let mut pending = vec![plain_name(root).to_owned()];
    let mut latest_ctime_us = 0;
    let mut has_generated_files = false;
    while let Some(name) = pending.pop() {
        let path = local_path(&name);
        let Ok(link_stat) = fs::symlink_metadata(&path) else {
            continue;
        };
        let target = link_stat.is_symlink().then(|| fs::metadata(&path).ok()).flatten();
        let stat = target.as_ref().unwrap_or(&link_stat);
        let inode = (stat.dev(), stat.ino());
        if generated.inodes.contains(&inode) || generated.names.contains(plain_name(&name)) {
            has_generated_files = true;
            continue;
        }
        latest_ctime_us = latest_ctime_us.max(ctime_us(&link_stat)).max(ctime_us(stat));
        let mut children = Vec::new();
        if stat.is_dir() && visited_inodes.insert(inode) {
            let entries = fs::read_dir(&path).into_iter().flatten().flatten();
            // Python writes this cache whenever a rule imports a module of the directory.
            let entries = entries.filter(|entry| entry.file_name() != "__pycache__");
            children.extend(
                entries.map(|entry| {
                    format!("{name}/{}", os_text::encode(entry.file_name().as_bytes()))
                }),
            );
            children.sort();
        }
        // Include a directory's modification time, because it reveals deleted files. Skip it if the
        // workflow itself writes to the directory.
        if name == "." || children.iter().any(|child| generated.names.contains(plain_name(child))) {
            has_generated_files = true;
        } else {
            state.modified_us = state.modified_us.max(modified_us(stat).unwrap_or(0));
        }
        // Hash only files and empty directories. Skip an empty directory if a rule will write an
        // output into it.
        if children.is_empty() && !generated.has_file_under(&name) {
            let hashes = state_of(stat).hashes(&name);
            // One hash uses the exact modification time, and the other only whole seconds. Add each
            // to its own sum, so that the scan order does not matter.
            state.hashes = [0, 1].map(|index| state.hashes[index].wrapping_add(hashes[index]));
            if !name.split('/').any(is_tool_directory) {
                users_files_hash = users_files_hash.wrapping_add(hashes[0]);
            }
        }
        pending.extend(children);
    }
    // The ctime (inode change time) of a directory also advances when the workflow writes a file
    // there. So report it only if the tree has no generated files.
    state.changed_us = (!has_generated_files).then_some(latest_ctime_us);
    DirectoryScan { state, users_files_hash }
}

fn ctime_us(stat: &Metadata) -> u64 {
    u64::try_from(stat.ctime() * 1_000_000 + stat.ctime_nsec() / 1_000).unwrap_or(0)
}
