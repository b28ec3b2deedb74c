//! Merges the outputs of a workflow's earlier tasks into the sandbox of the next task.
//!
//! The files of one earlier task are a *merge*. They arrive in a
//! staging directory, and are then moved to their final paths, replacing any inputs there.
//!
//! If several merges have the same file, the latest workflow step wins. For example, if task B
//! ran after task A and both wrote `state.dat`, the sandbox gets B's version.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use muster_proto::task::Merge;
use muster_proto::text::escape::escape_control;
use muster_proto::{RelPath, TaskId};
use muster_store::remove_tree::remove_at;
use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use super::place_inputs::create_directory;
use super::sandbox::open_directory;

/// One earlier task's files in their staging directory.
pub(super) struct StagedMerge<'a> {
    pub merge: &'a Merge,
    pub producer: TaskId,
    pub names: Vec<RelPath>,
}

/// Moves the staged files to their targets below `work`, and returns the targets.
///
/// If tasks of the same step have written different versions of a file, the sandbox gets none of
/// them, and a warning goes to the task's standard error. The task still runs, because the file is
/// usually a by-product that it does not read, for example `Rplots.pdf`.
pub(super) fn place_merges(
    work: BorrowedFd<'_>,
    merges: &[StagedMerge<'_>],
    directory_mode: Mode,
) -> io::Result<Vec<RelPath>> {
    // Maps each target path to its candidate versions, as (merge, staged path) pairs.
    let mut versions = BTreeMap::<RelPath, Vec<_>>::new();
    for staged in merges {
        for name in &staged.names {
            if let Some(target) = staged.merge.target_name(name) {
                versions.entry(target).or_default().push((staged, name));
            }
        }
    }
    for (target, versions) in &mut versions {
        let last_step = versions.iter().map(|(staged, _)| staged.merge.step).max();
        versions.retain(|(staged, _)| Some(staged.merge.step) == last_step);
        let (first, name) = versions[0];
        let source = Entry::open(work, name, directory_mode)?;
        let destination = Entry::open(work, target, directory_mode)?;
        match find_conflicting_producer(work, &source, &versions[1..])? {
            None => source.move_to(&destination)?,
            Some(other_producer) => {
                destination.remove()?;
                writeln!(
                    io::stderr(),
                    "muster: warning: {} and {other_producer} have written different versions of {}, so this task gets neither",
                    first.producer,
                    escape_control(target.as_str())
                )?;
            }
        }
    }
    for staged in merges {
        Entry::open(work, &staged.merge.staging, directory_mode)?.remove()?;
    }
    Ok(versions.into_keys().collect())
}

/// Compares `file` with `others`, and returns the task that produced the first differing version.
fn find_conflicting_producer(
    work: BorrowedFd<'_>,
    file: &Entry,
    others: &[(&StagedMerge<'_>, &RelPath)],
) -> io::Result<Option<TaskId>> {
    if !others.is_empty() {
        let contents = file.hash_contents()?;
        for (staged, name) in others {
            if Entry::open(work, name, file.directory_mode)?.hash_contents()? != contents {
                return Ok(Some(staged.producer));
            }
        }
    }
    Ok(None)
}

/// A directory entry in the sandbox, which need not exist.
struct Entry {
    parent: OwnedFd,
    name: CString,
    /// The mode of the directories that are created for the entry.
    directory_mode: Mode,
}

impl Entry {
    /// Opens the parent of `path`. A symbolic link on the way is replaced by a directory instead of
    /// being followed, because it may lead out of the sandbox.
    fn open(work: BorrowedFd<'_>, path: &RelPath, directory_mode: Mode) -> io::Result<Entry> {
        if path.levels_up() > 0 {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let bytes = path.as_bytes();
        let mut names = bytes.split(|byte| *byte == b'/');
        let mut entry = Entry {
            parent: work.try_clone_to_owned()?,
            name: CString::new(names.next().unwrap_or_default())?,
            directory_mode,
        };
        for name in names {
            entry.make_directory()?;
            entry = Entry {
                parent: open_directory(entry.parent.as_fd(), &*entry.name)?,
                name: CString::new(name)?,
                directory_mode,
            };
        }
        Ok(entry)
    }

    /// Replaces `target` with this entry. For a directory, only ensures that `target` is a
    /// directory, because the files in it are moved separately.
    fn move_to(&self, target: &Entry) -> io::Result<()> {
        if self.kind()? == Some(FileType::Directory) {
            return target.make_directory();
        }
        target.remove()?;
        Ok(rustix::fs::renameat(&self.parent, &*self.name, &target.parent, &*target.name)?)
    }

    fn make_directory(&self) -> io::Result<()> {
        if self.kind()? != Some(FileType::Directory) {
            self.remove()?;
            create_directory(self.parent.as_fd(), self.name.as_bytes(), self.directory_mode)?;
        }
        Ok(())
    }

    fn remove(&self) -> io::Result<()> {
        self.kind()?.map_or(Ok(()), |_| remove_at(self.parent.as_fd(), &self.name))
    }

    fn kind(&self) -> io::Result<Option<FileType>> {
        match rustix::fs::statat(&self.parent, &*self.name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => Ok(None),
            stat => Ok(Some(FileType::from_raw_mode(stat?.st_mode))),
        }
    }

    /// Returns the entry's type, and a digest of a file's contents or a symbolic link's target.
    fn hash_contents(&self) -> io::Result<(Option<FileType>, blake3::Hash)> {
        let kind = self.kind()?;
        let mut hasher = blake3::Hasher::new();
        if kind == Some(FileType::Symlink) {
            hasher.update(rustix::fs::readlinkat(&self.parent, &*self.name, [])?.as_bytes());
        } else if kind == Some(FileType::RegularFile) {
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let file = rustix::fs::openat(&self.parent, &*self.name, flags, Mode::empty())?;
            hasher.update_reader(File::from(file))?;
        }
        Ok((kind, hasher.finalize()))
    }
}
