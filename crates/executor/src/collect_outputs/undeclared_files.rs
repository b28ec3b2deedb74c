//! Finds files that a task has written and that will be discarded, so that the user can be warned.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsFd as _;

use muster_proto::outcome::{DropReason, DroppedFile};
use muster_proto::task::OutputFile;
use muster_proto::{RelPath, os_text};
use rustix::fs::{AtFlags, FileType};

use super::{Collector, LISTED_MAX, UNNAMED_MAX, UNNAMED_SEEN_MAX};
use crate::glob::{ExcludedPaths, PathPattern};
use crate::message::RunSpec;
use crate::remove_tree;

impl Collector<'_> {
    /// Finds some of the undeclared files that the task has written. Hidden files and Python's
    /// cache files are ignored.
    pub(super) fn find_unnamed(&self, run: &RunSpec) -> io::Result<Vec<DroppedFile>> {
        let mut found = Vec::new();
        let mut pending = vec![String::new()];
        let mut seen = 0;
        // Search further, so that a large input directory cannot hide a result in an excluded path.
        let seen_max = if run.excluded_paths.is_empty() {
            UNNAMED_SEEN_MAX
        } else {
            LISTED_MAX
        };
        while let Some(parent) = pending.pop() {
            let Ok(dir) = self.open_subdirectory(&parent) else {
                continue;
            };
            let mut buffer = [MaybeUninit::uninit(); 4 << 10];
            remove_tree::read_entries(dir.as_fd(), &mut buffer, |entry, kind| {
                seen += 1;
                let last = os_text::encode_except(entry.to_bytes(), char::is_control);
                if last.starts_with('.') || last == "__pycache__" {
                    return true;
                }
                let full = match parent.as_str() {
                    "" => last.into_owned(),
                    _ => format!("{parent}/{last}"),
                };
                let Ok(name) = RelPath::new(&full) else {
                    return true;
                };
                if kind == FileType::Directory {
                    pending.push(full);
                } else if kind == FileType::RegularFile
                    && !run
                        .outputs
                        .iter()
                        .any(|output| names(output, &name, &self.excluded))
                    && let Ok(stat) = rustix::fs::statat(&dir, entry, AtFlags::SYMLINK_NOFOLLOW)
                    && !self.is_unchanged(&name, &stat)
                {
                    let bytes = stat.st_size as u64;
                    let reason = DropReason::Unnamed;
                    found.push(DroppedFile {
                        name,
                        bytes,
                        reason,
                    });
                }
                found.len() < UNNAMED_MAX && seen < seen_max
            })?;
            if found.len() >= UNNAMED_MAX || seen >= seen_max {
                break;
            }
        }
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }
}

/// Returns whether a declaration covers a file by name, by directory or by pattern.
fn names(output: &OutputFile, name: &RelPath, excluded: &ExcludedPaths) -> bool {
    !(output.is_whole_directory() && excluded.covers(name.as_str()))
        && PathPattern::new(output.name.as_str()).covers(name.as_str())
}
