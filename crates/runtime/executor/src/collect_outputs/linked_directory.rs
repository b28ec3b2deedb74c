//! Keeps symbolic links to directories in a task's outputs from arriving broken.
//!
//! For example, `out/latest` may point to `../scratch`, which is not an output. The user then
//! receives a copy of that directory instead of the link. No link is followed out of the sandbox.
//!
//! This module also warns about symbolic links that output patterns did not follow.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use muster_proto::RelPath;
use muster_proto::limits::FILES_PER_TASK_MAX;
use muster_proto::outcome::DroppedFile;
use muster_store::open_within::open_within;
use rustix::fs::{FileType, OFlags, ResolveFlags, Stat};

use super::{
    Collector, DIRECTORY_ENTRIES_MAX, FoundLink, REPORTED_LINKS_MAX, attributes_of, resolve_name,
    store_failure,
};
use crate::message::ExitReason;

impl Collector<'_> {
    /// Returns whether a symbolic link must be replaced by a copy, because it points to a directory
    /// that contains no input or output. A link that the user declared as an output by its exact
    /// name is never replaced by a directory, so the result for it is false.
    pub(super) fn leads_to_unreturned_directory(
        &self,
        link: &FoundLink,
        final_target: Option<&RelPath>,
    ) -> bool {
        let is_directory = |(_, stat): (OwnedFd, Stat)| file_type(&stat) == FileType::Directory;
        if link.is_declared_by_name
            || !self.open_following_links(&link.name).is_some_and(is_directory)
        {
            return false;
        }
        let name = link.name.as_bytes();
        let target = rustix::fs::readlinkat(self.sources.work, &*name, Vec::new());
        let Some(target) = target.ok().and_then(|path| resolve_name(&name, path.as_bytes())) else {
            return false;
        };
        let is_returned = |target: &RelPath| {
            let prefix = format!("{target}/");
            let mut returned_names = self.collected_names.iter().chain([&link.name]);
            self.sources.staged.contains(&target.as_bytes())
                || returned_names.any(|name| name == target || name.as_str().starts_with(&prefix))
        };
        !is_returned(&target) && !final_target.is_some_and(is_returned)
    }

    /// Adds the linked directory's contents to the output archive, under the link's name.
    pub(super) fn copy_linked_directory(&mut self, link: &FoundLink) -> Result<(), ExitReason> {
        // Each pending entry carries the inodes of its ancestors, to detect cycles.
        let mut pending = vec![(link.name.clone(), Vec::new())];
        while let Some((name, mut ancestor_inodes)) = pending.pop() {
            let is_full = self.listed_count() >= FILES_PER_TASK_MAX;
            if is_full || self.collected_names.len() + pending.len() > DIRECTORY_ENTRIES_MAX {
                return Err(ExitReason::TooMuchOutput);
            }
            self.collected_names.insert(name.clone());
            let to_exit_reason = |error: io::Error| store_failure(name.as_str(), &error);
            match self.open_following_links(&name) {
                Some((file, stat)) if file_type(&stat) == FileType::RegularFile => {
                    let bytes = stat.st_size as u64;
                    let attributes = attributes_of(&stat);
                    self.bytes_left =
                        self.bytes_left.checked_sub(bytes).ok_or(ExitReason::TooMuchOutput)?;
                    self.pack
                        .add_file(&name.as_bytes(), attributes, bytes, File::from(file))
                        .map_err(to_exit_reason)?;
                }
                Some((dir, stat))
                    if file_type(&stat) == FileType::Directory
                        && !ancestor_inodes.contains(&stat.st_ino) =>
                {
                    ancestor_inodes.push(stat.st_ino);
                    let entries = self.list_directory(dir.as_fd(), name.as_str())?;
                    if entries.is_empty() {
                        self.pack
                            .add_directory(&name.as_bytes(), attributes_of(&stat))
                            .map_err(to_exit_reason)?;
                    }
                    for entry in entries.iter().rev() {
                        let entry = RelPath::new(&format!("{name}/{entry}"));
                        pending.push((
                            entry.map_err(|_| ExitReason::TooMuchOutput)?,
                            ancestor_inodes.clone(),
                        ));
                    }
                }
                Some(_) | None => self.dropped.push(DroppedFile::special(name)),
            }
        }
        Ok(())
    }

    /// Warns the user about symbolic links that output patterns did not follow, by listing a few of
    /// them as dropped files.
    pub(super) fn report_unsearched_links(&mut self) {
        let is_file = |(_, stat): (OwnedFd, Stat)| file_type(&stat) != FileType::Directory;
        let mut links = std::mem::take(&mut self.unsearched_links);
        links.sort();
        links.dedup();
        // Do not warn about links that were collected, are inputs, or point to a file.
        links.retain(|name| {
            !self.collected_names.contains(name)
                && !self.sources.staged.contains(&name.as_bytes())
                && !self.open_following_links(name).is_some_and(is_file)
        });
        links.truncate(
            REPORTED_LINKS_MAX.min(FILES_PER_TASK_MAX.saturating_sub(self.listed_count())),
        );
        let reported_links = links.into_iter();
        self.dropped.extend(reported_links.map(DroppedFile::special));
    }

    /// Opens an entry, following symbolic links as long as they stay inside the sandbox.
    fn open_following_links(&self, name: &RelPath) -> Option<(OwnedFd, Stat)> {
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let resolve_flags =
            ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV;
        let file = open_within(self.sources.work, &*name.as_bytes(), flags, resolve_flags).ok()?;
        let stat = rustix::fs::fstat(&file).ok()?;
        Some((file, stat))
    }
}

fn file_type(stat: &Stat) -> FileType {
    FileType::from_raw_mode(stat.st_mode)
}
