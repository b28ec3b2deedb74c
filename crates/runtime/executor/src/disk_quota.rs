//! Limits a task's disk space and number of files. Both are measured while the task runs, and once
//! more after it exits.
//!
//! The limits cover the task's sandbox and its temporary directory. An input counts only by how
//! much it has grown, so its original size must be known. That size is looked up by inode. If the
//! sandbox is an overlayfs mount, it can also come from the read-only lower layer, which holds the
//! unchanged inputs.

use std::collections::{BTreeSet, HashMap};
use std::ffi::CString;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};

use muster_host::clock::Clock;
use muster_proto::outcome::Resource;
use muster_proto::{Span, Time};
use muster_store::remove_tree;
use rustix::fs::{AtFlags, FileType, Stat};
use rustix::io::Errno;

use super::message::{ExecutionSpec, ExitReason};
use super::sandbox::Sandbox;
use crate::sandbox::open_directory;

/// The disk limits of one execution.
pub(super) struct DiskQuota {
    bytes_max: Option<u64>,
    files_max: u64,
    /// Input sizes by inode. Inputs do not count towards the quota.
    input_bytes_by_inode: HashMap<u64, u64>,
    next_check: Time,
    /// The highest measured disk usage in bytes.
    pub peak_bytes: u64,
}

/// Device and inode.
type FileId = (u64, u64);

impl DiskQuota {
    /// Returns the quota of `execution`, whose inputs have just been placed in `sandbox`.
    pub fn new(execution: &ExecutionSpec, sandbox: &Sandbox, now: Time) -> Self {
        let is_limited = execution.disk_bytes_max.is_some();
        let inputs = is_limited.then(|| sandbox.staged.sizes_by_inode());
        Self {
            bytes_max: execution.disk_bytes_max,
            files_max: execution.files_max.saturating_add(sandbox.staged.count()),
            input_bytes_by_inode: inputs.unwrap_or_default(),
            next_check: now + CHECK_INTERVAL,
            peak_bytes: 0,
        }
    }

    /// Measures the sandbox if a check is due. Returns an exit reason if a limit is exceeded.
    pub fn check(&mut self, clock: &Clock, sandbox: &Sandbox) -> io::Result<Option<ExitReason>> {
        let started = clock.now();
        if started < self.next_check {
            return Ok(None);
        }
        let reason = self.find_exceeded_limit(sandbox)?;
        let now = clock.now();
        let elapsed = now.since(started);
        self.next_check = now + CHECK_INTERVAL.max(Span(elapsed.0.saturating_mul(PAUSE_FACTOR)));
        Ok(reason)
    }

    /// Measures the sandbox after the execution has ended, if the execution has a disk space limit.
    pub fn check_final(&mut self, sandbox: &Sandbox) -> io::Result<Option<ExitReason>> {
        match self.bytes_max {
            Some(_) => self.find_exceeded_limit(sandbox),
            None => Ok(None),
        }
    }

    /// Measures the sandbox. Returns an exit reason if a limit is exceeded.
    pub fn find_exceeded_limit(&mut self, sandbox: &Sandbox) -> io::Result<Option<ExitReason>> {
        let usage = self.measure(sandbox)?;
        self.peak_bytes = self.peak_bytes.max(usage.bytes);
        let bytes_max = self.bytes_max.unwrap_or(u64::MAX);
        let limits = [
            (Resource::Disk, usage.bytes, bytes_max),
            (Resource::Files, usage.files, self.files_max),
        ];
        let exceeded = limits.into_iter().find(|(_, usage, max)| usage > max);
        Ok(exceeded.map(|(resource, measured, limit)| ExitReason::Exhausted {
            resource,
            measured,
            limit,
        }))
    }

    /// Measures the sandbox down to [`DEPTH_MAX`] levels. The task may change it meanwhile; files
    /// that vanish are not counted.
    fn measure(&self, sandbox: &Sandbox) -> io::Result<DiskUsage> {
        let mut usage = DiskUsage::default();
        let read = |fd, path| OpenDirectory::read(fd, path, self.files_max);
        let [sandbox_dir, temp_dir] = sandbox.measured_dirs()?;
        let mut dir_stack = vec![read(sandbox_dir, Some(Vec::new()))?, read(temp_dir, None)?];
        loop {
            let depth = dir_stack.len();
            let Some(current) = dir_stack.last_mut() else {
                break;
            };
            if usage.files > self.files_max {
                break;
            }
            let Some((name, kind)) = current.entries.pop() else {
                dir_stack.pop();
                continue;
            };
            usage.files += 1;
            let dir = current.fd.as_fd();
            let path_with_suffix =
                |suffix: &[u8]| Some([current.path.as_deref()?, name.to_bytes(), suffix].concat());
            if kind != FileType::Directory {
                match rustix::fs::statat(dir, &name, AtFlags::SYMLINK_NOFOLLOW) {
                    // In an overlayfs sandbox, a character device (a whiteout) marks a removed
                    // input, whose size is subtracted. This makes renames free: renaming a 1 GB
                    // input leaves a copy (+1 GB) and a whiteout (-1 GB).
                    Ok(stat) if file_type(&stat) == FileType::CharacterDevice => {
                        usage.removed_input_bytes += path_with_suffix(b"")
                            .map_or(0, |removed| sandbox.lower_bytes(&removed));
                    }
                    Ok(stat) => {
                        // Do not charge for an input's original size. This includes inputs that the
                        // overlay copied up when they were opened for writing.
                        let lower_layer_bytes =
                            || Some(sandbox.lower_bytes(&path_with_suffix(b"")?));
                        let input_bytes = self
                            .input_bytes_by_inode
                            .get(&stat.st_ino)
                            .copied()
                            .or_else(lower_layer_bytes);
                        usage.add(&stat, input_bytes.unwrap_or(0));
                    }
                    Err(Errno::NOENT | Errno::ACCESS) => {}
                    Err(error) => return Err(error.into()),
                }
            } else if depth < DEPTH_MAX
                && let Ok(subdirectory) =
                    open_directory(dir, &name).and_then(|fd| read(fd, path_with_suffix(b"/")))
            {
                // Directories that the task made inaccessible are skipped, because they cannot
                // grow.
                dir_stack.push(subdirectory);
            }
        }
        usage.bytes = usage.bytes.saturating_sub(usage.removed_input_bytes);
        Ok(usage)
    }
}

#[derive(Default)]
struct DiskUsage {
    bytes: u64,
    files: u64,
    /// The total size of the inputs that the task removed from an overlay sandbox.
    removed_input_bytes: u64,
    /// Hard-linked files that have been counted already.
    counted_hard_links: BTreeSet<FileId>,
}

impl DiskUsage {
    /// Adds a file's size minus `input_bytes`, its original size if it is an input.
    fn add(&mut self, stat: &Stat, input_bytes: u64) {
        let file_id = (stat.st_dev, stat.st_ino);
        if stat.st_nlink > 1 && !self.counted_hard_links.insert(file_id) {
            return;
        }
        // A sparse file is charged for its allocated blocks only.
        // `st_blocks` is in units of 512 bytes.
        let bytes = stat.st_blocks as u64 * 512;
        let exempt_bytes = input_bytes.next_multiple_of(BLOCK_BYTES);
        self.bytes += bytes.saturating_sub(exempt_bytes);
    }
}

/// A directory whose entries are being measured.
struct OpenDirectory {
    fd: OwnedFd,
    /// The path from the top of the sandbox, with a trailing slash. `None` outside the sandbox.
    path: Option<Vec<u8>>,
    entries: Vec<(CString, FileType)>,
}

impl OpenDirectory {
    /// Reads up to `files_max + 1` entries, which is enough to detect that the limit is exceeded.
    fn read(fd: OwnedFd, path: Option<Vec<u8>>, files_max: u64) -> io::Result<Self> {
        let mut buffer = [MaybeUninit::uninit(); remove_tree::BUFFER_BYTES];
        let mut entries = Vec::new();
        remove_tree::read_entries(fd.as_fd(), &mut buffer, |name, kind| {
            entries.push((name.to_owned(), kind));
            entries.len() as u64 <= files_max
        })?;
        Ok(Self { fd, path, entries })
    }
}

fn file_type(stat: &Stat) -> FileType {
    FileType::from_raw_mode(stat.st_mode)
}

/// The minimum time between two checks.
const CHECK_INTERVAL: Span = Span::secs(1);
/// The pause after each check, as a multiple of the check's duration. Checking a large sandbox
/// therefore uses about 2 % of one CPU.
const PAUSE_FACTOR: u64 = 50;
/// The maximum directory depth. Each level holds a file descriptor.
const DEPTH_MAX: usize = 256;
/// Block size of common file systems.
const BLOCK_BYTES: u64 = 4_096;
