//! Support for in-place tasks, which run in the user's own directory instead of a sandbox. This
//! module opens that directory, compares the host's resource limits with the user's, and checks
//! that a task has written its outputs.
//!
//! On the worker's host, the same path may be a different directory or may not exist. The
//! submitting `muster` command therefore creates a marker: a private directory on the same file
//! system, in a place where tasks do not see it. A worker that finds the marker knows that it
//! shares the user's file system.

pub(super) mod claim;

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use muster_proto::os_text;
use muster_proto::outcome::{LowerLimit, ProcessLimit};
use muster_proto::task::{InPlace, OutputFile, OutputNeed, ReturnWhen};
use muster_store::{glob, remove_tree};
use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use rustix::process::{Resource, getrlimit};

use super::message::{ExecutionSpec, ExitReason, MissingOutput, MissingReason};
use super::staged_files::FileStamp;

/// The user's directory, and the marker that proves its identity.
pub(super) struct UserDirectory {
    pub dir: OwnedFd,
    marker: OwnedFd,
}

impl UserDirectory {
    /// Returns whether the directory's disk or quota is full.
    pub fn is_full(&self) -> bool {
        muster_store::FileSystem::of(&self.dir).is_ok_and(|file_system| {
            // The check writes a probe file. On a network file system, tasks could see that file in
            // the user's directory, so write it in the marker directory instead.
            file_system
                .find_lack_of_space(if file_system.is_remote() { &self.marker } else { &self.dir })
                .is_some()
        })
    }

    /// Opens the directory. Returns `None` if its path is missing on this host, or is a different
    /// directory.
    pub fn open(spec: &InPlace) -> Option<Self> {
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        let open = |path: &str, extra_flags| {
            let path = os_text::decode(path);
            rustix::fs::openat(CWD, &*path, flags | extra_flags, Mode::empty()).ok()
        };
        // A task may work in a directory that it cannot list.
        let dir = open(&spec.directory, OFlags::RDONLY)
            .or_else(|| open(&spec.directory, OFlags::PATH))?;
        let marker = open(&spec.marker, OFlags::NOFOLLOW)?;
        let dir_stat = rustix::fs::fstat(&dir).ok()?;
        let marker_stat = rustix::fs::fstat(&marker).ok()?;
        // Ignore the setgid bit, which the marker inherits in a group's project directory.
        let is_private = marker_stat.st_uid == rustix::process::geteuid().as_raw()
            && Mode::from_raw_mode(marker_stat.st_mode) - Mode::SGID == Mode::RWXU;
        let names_device = || {
            let name = muster_store::local_device_name(dir_stat.st_dev);
            rustix::fs::statat(&marker, name, AtFlags::empty()).is_ok()
        };
        let is_same = dir_stat.st_ino == spec.inode
            && (dir_stat.st_dev == marker_stat.st_dev || names_device());
        (is_private && is_same).then_some(Self { dir, marker })
    }
}

/// Returns the worker host's hard resource limits that are lower than the submitting user's limits.
pub(super) fn lower_limits(spec: &InPlace) -> Vec<LowerLimit> {
    if rustix::process::geteuid().is_root() {
        // Root may raise its hard limits.
        return Vec::new();
    }
    // Each entry is `(resource number, soft limit, hard limit)`.
    let lower = spec.limits.iter().filter_map(|(rlimit_number, _, user_limit)| {
        let (resource, kind) = LIMITS.get(usize::from(*rlimit_number)).cloned().flatten()?;
        let value = getrlimit(resource).maximum.filter(|host_limit| host_limit < user_limit)?;
        Some(LowerLimit { kind, value })
    });
    lower.collect()
}

/// The resource limits, indexed by the kernel's `RLIMIT_*` numbers.
const LIMITS: [Option<(Resource, ProcessLimit)>; 10] = [
    Some((Resource::Cpu, ProcessLimit::CpuSeconds)),
    Some((Resource::Fsize, ProcessLimit::FileBytes)),
    Some((Resource::Data, ProcessLimit::DataBytes)),
    Some((Resource::Stack, ProcessLimit::StackBytes)),
    Some((Resource::Core, ProcessLimit::CoreDumpBytes)),
    None,
    Some((Resource::Nproc, ProcessLimit::Processes)),
    Some((Resource::Nofile, ProcessLimit::OpenFiles)),
    Some((Resource::Memlock, ProcessLimit::LockedBytes)),
    Some((Resource::As, ProcessLimit::AddressSpaceBytes)),
];

/// The file metadata of an execution's declared outputs before it starts, for detecting which
/// outputs the execution writes. An in-place execution's outputs are only checked, not collected.
pub(super) struct OutputStamps(Vec<Option<FileStamp>>);

impl OutputStamps {
    pub fn record(dir: BorrowedFd<'_>, execution: &ExecutionSpec) -> Self {
        Self(execution.outputs.iter().map(|output| read_stamp(dir, output)).collect())
    }

    /// Returns the required outputs that the execution has not written.
    pub fn find_missing(
        &self,
        dir: BorrowedFd<'_>,
        execution: &ExecutionSpec,
        reason: &ExitReason,
    ) -> Vec<MissingOutput> {
        let must_exist = |output: &OutputFile| {
            output.need != OutputNeed::Optional
                && (output.when == ReturnWhen::Always || output.when == ReturnWhen::Success)
        };
        if *reason != ExitReason::Exited(0) {
            return Vec::new();
        }
        let outputs = execution.outputs.iter().zip(&self.0);
        outputs
            .filter(|(output, _)| must_exist(output))
            .filter_map(|(output, stamp_before)| {
                let reason = match read_stamp(dir, output) {
                    None if has_match(dir, output) => return None,
                    None => MissingReason::Absent,
                    // Accept any existing directory, because overwriting the files in it does not
                    // change its own metadata.
                    Some(_) if is_directory(dir, output) => return None,
                    current_stamp
                        if current_stamp == *stamp_before
                            && output.need == OutputNeed::Required =>
                    {
                        MissingReason::Unchanged
                    }
                    Some(_) => return None,
                };
                Some(MissingOutput { name: output.name.as_str().to_owned(), reason })
            })
            .collect()
    }
}

fn read_stamp(dir: BorrowedFd<'_>, output: &OutputFile) -> Option<FileStamp> {
    let stat = rustix::fs::statat(dir, &*output.name.as_bytes(), AtFlags::empty());
    stat.ok().map(|stat| FileStamp::of(&stat))
}

fn is_directory(dir: BorrowedFd<'_>, output: &OutputFile) -> bool {
    let stat = rustix::fs::statat(dir, &*output.name.as_bytes(), AtFlags::empty());
    stat.is_ok_and(|stat| rustix::fs::FileType::from_raw_mode(stat.st_mode).is_dir())
}

/// Returns whether `output` is a pattern that matches at least one entry.
fn has_match(dir: BorrowedFd<'_>, output: &OutputFile) -> bool {
    let name = output.name.as_str();
    let (parent, pattern) = name.rsplit_once('/').unwrap_or((".", name));
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let parent = rustix::fs::openat(dir, &*os_text::decode(parent), flags, Mode::empty());
    let mut is_found = false;
    let mut buffer = [std::mem::MaybeUninit::uninit(); 4 << 10];
    if let (true, Ok(parent)) = (glob::is_pattern(pattern), parent) {
        let pattern = muster_proto::text::glob::NamePattern::new(pattern);
        let result = remove_tree::read_entries(parent.as_fd(), &mut buffer, |entry, _| {
            let text = os_text::encode_except(entry.to_bytes(), glob::needs_escaping);
            is_found = pattern.matches(&text);
            !is_found
        });
        is_found &= result.is_ok();
    }
    is_found
}
