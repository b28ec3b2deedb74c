//! Limits the disk space and the number of files of a task, measured while it runs and once more at its end.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use muster_proto::outcome::Resource;
use muster_proto::{Span, Time};
use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;

use muster_transport::clock::Clock;

use super::message::{ExitReason, RunSpec};
use super::remove_tree;
use super::sandbox::Sandbox;

/// The disk limits of one run.
pub(super) struct DiskQuota {
    bytes_max: Option<u64>,
    files_max: u64,
    /// Inputs in the sandbox, which are not charged, and their lengths in bytes.
    inputs: Vec<(FileId, u64)>,
    next_check: Time,
    /// The most bytes that were measured.
    pub peak: u64,
}

/// Device and inode.
type FileId = (u64, u64);

impl DiskQuota {
    /// Returns the quota of `run`, whose inputs have just been placed in `sandbox`.
    pub fn new(run: &RunSpec, sandbox: BorrowedFd<'_>, now: Time) -> Self {
        let limited = run.inputs.iter().filter(|_| run.disk_bytes_max.is_some());
        let inputs = limited.filter_map(|input| {
            let name = input.name.as_bytes();
            let found = rustix::fs::statat(sandbox, &*name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
            Some((file_id(&found), input.file.bytes))
        });
        Self {
            bytes_max: run.disk_bytes_max,
            files_max: run.files_max,
            inputs: inputs.collect(),
            next_check: now + CHECK_INTERVAL,
            peak: 0,
        }
    }

    /// Measures the sandbox if a check is due, and returns the exit reason of a run that exceeds a limit.
    pub fn check(&mut self, clock: &Clock, sandbox: &Sandbox) -> io::Result<Option<ExitReason>> {
        let started = clock.now();
        if started < self.next_check {
            return Ok(None);
        }
        let reason = self.find_exceeded_limit(sandbox)?;
        let now = clock.now();
        let took = now.since(started);
        self.next_check = now + CHECK_INTERVAL.max(Span(took.0.saturating_mul(PAUSE_FACTOR)));
        Ok(reason)
    }

    /// Measures the sandbox of a run that has ended, if its bytes are limited.
    pub fn check_final(&mut self, sandbox: &Sandbox) -> io::Result<Option<ExitReason>> {
        match self.bytes_max {
            Some(_) => self.find_exceeded_limit(sandbox),
            None => Ok(None),
        }
    }

    /// Measures the sandbox, and returns the exit reason of a run that exceeds a limit.
    pub fn find_exceeded_limit(&mut self, sandbox: &Sandbox) -> io::Result<Option<ExitReason>> {
        let used = self.measure(sandbox)?;
        self.peak = self.peak.max(used.bytes);
        let bytes_max = self.bytes_max.unwrap_or(u64::MAX);
        let limits = [
            (Resource::Disk, used.bytes, bytes_max),
            (Resource::Files, used.files, self.files_max),
        ];
        let exceeded = limits.into_iter().find(|(_, used, max)| used > max);
        Ok(
            exceeded.map(|(resource, measured, limit)| ExitReason::Exhausted {
                resource,
                measured,
                limit,
            }),
        )
    }

    /// Measures the sandbox down to [`DEPTH_MAX`] levels. The task may change it meanwhile; files that vanish are not
    /// counted.
    fn measure(&self, sandbox: &Sandbox) -> io::Result<DiskUsage> {
        let mut used = DiskUsage::default();
        let read = |fd| OpenDirectory::read(fd, self.files_max);
        let dirs = sandbox.measured_dirs()?.into_iter();
        let mut levels = dirs.map(read).collect::<io::Result<Vec<_>>>()?;
        loop {
            let depth = levels.len();
            let Some(level) = levels.last_mut() else {
                break;
            };
            if used.files > self.files_max {
                break;
            }
            let Some((name, kind)) = level.entries.pop() else {
                levels.pop();
                continue;
            };
            used.files += 1;
            let dir = level.fd.as_fd();
            if kind != FileType::Directory {
                match rustix::fs::statat(dir, &name, AtFlags::SYMLINK_NOFOLLOW) {
                    Ok(found) => used.add(&found, &self.inputs),
                    Err(Errno::NOENT | Errno::ACCESS) => {}
                    Err(error) => return Err(error.into()),
                }
            } else if depth < DEPTH_MAX
                && let Ok(below) = open(dir, &name).and_then(read)
            {
                // A directory that the task has closed to itself is skipped: it cannot grow either.
                levels.push(below);
            }
        }
        Ok(used)
    }
}

/// Measured disk usage.
#[derive(Default)]
struct DiskUsage {
    bytes: u64,
    files: u64,
    /// Files with several names that have been counted.
    linked: BTreeSet<FileId>,
}

impl DiskUsage {
    fn add(&mut self, found: &Stat, inputs: &[(FileId, u64)]) {
        let file_id = file_id(found);
        if found.st_nlink > 1 && !self.linked.insert(file_id) {
            return;
        }
        // A sparse file is charged for its allocated blocks only.
        let bytes = found.st_blocks as u64 * 512;
        let input = inputs.iter().find(|(known, _)| *known == file_id);
        let free = input.map_or(0, |(_, bytes)| bytes.next_multiple_of(BLOCK_BYTES));
        self.bytes += bytes.saturating_sub(free);
    }
}

/// A directory whose entries are being measured.
struct OpenDirectory {
    fd: OwnedFd,
    entries: Vec<(CString, FileType)>,
}

impl OpenDirectory {
    /// Reads the entries of a directory, at most one more than the limit.
    fn read(fd: OwnedFd, files_max: u64) -> io::Result<Self> {
        let mut buffer = [MaybeUninit::uninit(); remove_tree::BUFFER_BYTES];
        let mut entries = Vec::new();
        remove_tree::read_entries(fd.as_fd(), &mut buffer, |name, kind| {
            entries.push((name.to_owned(), kind));
            entries.len() as u64 <= files_max
        })?;
        Ok(Self { fd, entries })
    }
}

fn open(dir: BorrowedFd<'_>, name: &std::ffi::CStr) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(dir, name, flags, Mode::empty())?)
}

fn file_id(found: &Stat) -> FileId {
    (found.st_dev, found.st_ino)
}

/// Least time between two checks.
const CHECK_INTERVAL: Span = Span::secs(1);
/// Each check is followed by a pause of this many times its duration: large sandboxes cost 2 % of a processor.
const PAUSE_FACTOR: u64 = 50;
/// Greatest nesting of directories; each level holds a descriptor.
const DEPTH_MAX: usize = 256;
/// Block size of common file systems.
const BLOCK_BYTES: u64 = 4_096;
