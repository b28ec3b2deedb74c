//! Collects the symbolic links among a task's outputs. A link stays a link if the user will have
//! its target. Otherwise the target's contents are returned under the link's name.

use std::io;
use std::os::fd::AsRawFd;

use muster_proto::RelPath;
use muster_proto::limits::FILES_PER_TASK_MAX;
use muster_proto::outcome::DroppedFile;
use muster_proto::task::FileRef;
use muster_store::open_within::open_within;
use rustix::fs::{AtFlags, FileType, OFlags, ResolveFlags};

use super::link_chains::LinkChains;
use super::{Collector, FoundLink, attributes_of, resolve_name, store_failure, to_returned_file};
use crate::message::{ExitReason, MissingReason};

impl Collector<'_> {
    /// Collects the symbolic links that were found. A link is kept as a link if the user gets or
    /// already has its target. Any other link within the sandbox is replaced by a copy.
    pub(super) fn collect_links(&mut self) -> Result<(), ExitReason> {
        let links = std::mem::take(&mut self.links);
        let chains = LinkChains::read(self.sources.work, &links);
        for link in &links {
            if self.collected_names.contains(&link.name) {
                continue;
            }
            let final_target = chains.final_target(&link.name);
            if self.leads_to_unreturned_directory(link, final_target.as_ref()) {
                self.copy_linked_directory(link)?;
                continue;
            }
            match self.collect_link(link, final_target.as_ref()) {
                Ok(Ok(())) => {
                    self.collected_names.insert(link.name.clone());
                }
                Ok(Err(reason)) if link.is_declared_by_name => {
                    self.record_missing(link.name.as_str(), reason, &link.output)?;
                }
                Ok(Err(_)) => {
                    self.dropped.push(DroppedFile::special(link.name.clone()));
                }
                Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                    return Err(ExitReason::TooMuchOutput);
                }
                Err(error) => return Err(store_failure(link.name.as_str(), &error)),
            }
        }
        Ok(())
    }

    fn collect_link(
        &mut self,
        link: &FoundLink,
        final_target: Option<&RelPath>,
    ) -> io::Result<Result<(), MissingReason>> {
        let work = self.sources.work;
        let name = link.name.as_bytes();
        let target = rustix::fs::readlinkat(work, &*name, Vec::new())?;
        let stat = rustix::fs::statat(work, &*name, AtFlags::SYMLINK_NOFOLLOW)?;
        let attributes = attributes_of(&stat);
        let target_name = resolve_name(&name, target.as_bytes());
        let user_has_file = |name: &RelPath| {
            self.collected_names.contains(name)
                || (!link.is_declared_by_name && self.sources.staged.contains(&name.as_bytes()))
        };
        if target_name.iter().chain(final_target).any(user_has_file) {
            self.pack.add_link(&name, target.as_bytes(), attributes)?;
            return Ok(Ok(()));
        }
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let resolve_flags =
            ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV;
        let Ok(file) = open_within(work, &*name, flags, resolve_flags) else {
            return Ok(Err(MissingReason::Link));
        };
        let stat = rustix::fs::fstat(&file)?;
        let kind = FileType::from_raw_mode(stat.st_mode);
        if kind == FileType::Directory && !link.is_declared_by_name {
            self.pack.add_link(&name, target.as_bytes(), attributes)?;
            return Ok(Ok(()));
        }
        if kind != FileType::RegularFile {
            return Ok(Err(MissingReason::Link));
        }
        if stat.st_size as u64 > self.bytes_left || self.listed_count() >= FILES_PER_TASK_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.bytes_left -= stat.st_size as u64;
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let imported = self.sources.store.import(path.as_ref());
        let (digest, bytes) = imported.map_err(io::Error::from)?;
        self.outputs.push(to_returned_file(
            &link.name,
            FileRef { digest, bytes },
            &stat,
            &link.output,
        ));
        Ok(Ok(()))
    }
}
