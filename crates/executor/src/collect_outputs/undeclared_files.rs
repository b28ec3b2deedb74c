//! Finds files that a task has written but not declared as outputs. These files are dropped
//! (deleted with the sandbox), so the user gets a warning about them.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsFd as _;

use muster_proto::outcome::{DropReason, DroppedFile};
use muster_proto::task::OutputFile;
use muster_proto::{RelPath, os_text};
use muster_store::glob::{ExcludedPaths, PathPattern};
use muster_store::remove_tree;
use rustix::fs::{AtFlags, FileType};

use super::{Collector, DIRECTORY_ENTRIES_MAX, UNDECLARED_REPORTED_MAX, UNDECLARED_SCANNED_MAX};
use crate::message::ExecutionSpec;

impl Collector<'_> {
    /// Finds some of the undeclared files that the task has written. Hidden files and Python's
    /// cache files are ignored.
    pub(super) fn find_undeclared_files(
        &self,
        execution: &ExecutionSpec,
    ) -> io::Result<Vec<DroppedFile>> {
        let mut files = Vec::new();
        let mut pending = vec![String::new()];
        let mut scanned_count = 0;
        // `excluded_paths` are the paths that the user left out of `--output .`, so new files there
        // count as undeclared. Scan more entries in that case, because a large input directory
        // could use up the usual limit before the scan reaches those paths.
        let scanned_max = if execution.excluded_paths.is_empty() {
            UNDECLARED_SCANNED_MAX
        } else {
            DIRECTORY_ENTRIES_MAX
        };
        while let Some(parent) = pending.pop() {
            let Ok(dir) = self.open_subdirectory(&parent) else {
                continue;
            };
            let mut buffer = [MaybeUninit::uninit(); 4 << 10];
            remove_tree::read_entries(dir.as_fd(), &mut buffer, |entry, kind| {
                scanned_count += 1;
                let file_name = os_text::encode_except(entry.to_bytes(), char::is_control);
                if file_name.starts_with('.') || file_name == "__pycache__" {
                    return true;
                }
                let path = match parent.as_str() {
                    "" => file_name.into_owned(),
                    _ => format!("{parent}/{file_name}"),
                };
                let Ok(name) = RelPath::new(&path) else {
                    return true;
                };
                if kind == FileType::Directory {
                    pending.push(path);
                } else if kind == FileType::RegularFile
                    && !execution
                        .outputs
                        .iter()
                        .any(|output| covers_file(output, &name, &self.excluded))
                    && let Ok(stat) = rustix::fs::statat(&dir, entry, AtFlags::SYMLINK_NOFOLLOW)
                    && !self.is_unchanged(&name, &stat)
                {
                    let bytes = stat.st_size as u64;
                    // `Unnamed` means that no output declaration names the file.
                    let reason = DropReason::Unnamed;
                    files.push(DroppedFile { name, bytes, reason });
                }
                // Returning true continues the directory listing.
                files.len() < UNDECLARED_REPORTED_MAX && scanned_count < scanned_max
            })?;
            if files.len() >= UNDECLARED_REPORTED_MAX || scanned_count >= scanned_max {
                break;
            }
        }
        files.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(files)
    }
}

/// Returns whether `output` includes the file `name`: by naming it, by naming a directory above it,
/// or through a wildcard. `--output .` (`is_whole_directory`) includes everything except the
/// `excluded` paths.
fn covers_file(output: &OutputFile, name: &RelPath, excluded: &ExcludedPaths) -> bool {
    !(output.is_whole_directory() && excluded.covers(name.as_str()))
        && PathPattern::new(output.name.as_str()).covers(name.as_str())
}
