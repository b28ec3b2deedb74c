//! Tasks that run in the user's own directory instead of a sandbox.
//!
//! On another host, the same path may be a different directory or may not exist. The user's command
//! therefore creates a marker: a private directory on the same file system, which tasks do not see.
//!
//! The marker also prevents two attempts at a task from writing at the same time. Each worker keeps
//! a heartbeat file there, under the names of its running tasks. A new attempt waits until the
//! task's name is gone, the file's lock is free on this host, or the file has not been renewed for
//! a minute.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;

use muster_proto::outcome::{LowerLimit, ProcessLimit};
use muster_proto::task::{InPlace, OutputFile, OutputNeed, ReturnWhen};
use muster_proto::{Span, Time, os_text};
use rustix::fs::{AtFlags, CWD, FlockOperation, Mode, OFlags};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use rustix::rand::GetRandomFlags;

use super::glob;
use super::message::{ExitReason, MissingOutput, MissingReason, RunSpec};
use super::remove_tree;
use super::staged_files::FileStamp;

/// The user's directory, and the marker that proves it.
pub(super) struct UserDirectory {
    pub dir: OwnedFd,
    marker: OwnedFd,
}

impl UserDirectory {
    /// Returns whether its disk or quota is full.
    pub fn is_full(&self) -> bool {
        muster_store::FileSystem::of(&self.dir).is_ok_and(|it| {
            // On a file server the probe has a name, which the user's other tasks should not see.
            it.find_lack_of_space(if it.is_remote() {
                &self.marker
            } else {
                &self.dir
            })
            .is_some()
        })
    }

    /// Opens the directory. `None` if this host does not see it, or another one.
    pub fn open(place: &InPlace) -> Option<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let open = |path: &str, more| {
            let path = os_text::decode(path);
            rustix::fs::openat(CWD, &*path, flags | more, Mode::empty()).ok()
        };
        let dir = open(&place.directory, OFlags::empty())?;
        let marker = open(&place.marker, OFlags::NOFOLLOW)?;
        let (found, proof) = (
            rustix::fs::fstat(&dir).ok()?,
            rustix::fs::fstat(&marker).ok()?,
        );
        let is_private = proof.st_uid == rustix::process::geteuid().as_raw()
            && Mode::from_raw_mode(proof.st_mode) == Mode::RWXU;
        let is_same = found.st_ino == place.inode && found.st_dev == proof.st_dev;
        (is_private && is_same).then_some(Self { dir, marker })
    }
}

/// A locked file in the marker that a supervisor renews. Its runs are further names of it, which cost little.
pub(super) struct Heartbeat {
    marker: OwnedFd,
    /// Device and inode of the marker, and inode of the file.
    place: (u64, u64),
    inode: u64,
    name: String,
    /// Whether a claim has taken its only name, so that it ends with that claim.
    is_renamed: bool,
    file: File,
    beats: u64,
    renew_at: Time,
}

impl Heartbeat {
    fn start(directory: &UserDirectory, now: Time) -> io::Result<Self> {
        let mut random = [0; 8];
        rustix::rand::getrandom(&mut random, GetRandomFlags::empty())?;
        let name = format!("beat-{:016x}", u64::from_le_bytes(random));
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mode = Mode::RUSR | Mode::WUSR;
        let file = File::from(rustix::fs::openat(&directory.marker, &name, flags, mode)?);
        // Fails where the file system has no locks. Then other attempts wait until the file stands still.
        let _ = rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive);
        let mut beat = Self {
            place: place_of(&directory.marker)?,
            marker: directory.marker.try_clone()?,
            inode: rustix::fs::fstat(&file)?.st_ino,
            name,
            file,
            is_renamed: false,
            beats: 0,
            renew_at: now,
        };
        beat.renew(now)?;
        Ok(beat)
    }

    /// Gives the file the name of a claim, unless that exists. Without hard links it is renamed.
    fn link_as(&mut self, name: &str) -> Result<(), Errno> {
        let marker = &self.marker;
        match rustix::fs::linkat(marker, &self.name, marker, name, AtFlags::empty()) {
            Err(errno) if muster_store::content::cannot_link(&errno.into()) => {
                rustix::fs::renameat_with(
                    marker,
                    &self.name,
                    marker,
                    name,
                    rustix::fs::RenameFlags::NOREPLACE,
                )?;
                self.is_renamed = true;
                Ok(())
            }
            linked => linked,
        }
    }

    /// Tells other workers that this one is alive, if it is time to.
    fn renew(&mut self, now: Time) -> io::Result<()> {
        if now < self.renew_at {
            return Ok(());
        }
        self.beats += 1;
        self.renew_at = now + RENEW_INTERVAL;
        let text = format!("{} {:020}\n", *BOOT_ID, self.beats);
        self.file.write_all_at(text.as_bytes(), 0)
    }
}

impl Drop for Heartbeat {
    fn drop(&mut self) {
        // The directory may be gone already, with the command of the user.
        let _ = rustix::fs::unlinkat(&self.marker, &self.name, AtFlags::empty());
    }
}

fn place_of(directory: &OwnedFd) -> io::Result<(u64, u64)> {
    let found = rustix::fs::fstat(directory)?;
    Ok((found.st_dev, found.st_ino))
}

/// An attempt's right to write to the user's directory, held as a name of its supervisor's
/// heartbeat file. Dropping the claim releases it.
pub(super) struct RunClaim {
    beat: Option<Heartbeat>,
    marker: OwnedFd,
    name: String,
}

impl RunClaim {
    /// Claims the directory for the task `name`; `None` while another attempt at it may still run. `beat` is kept from one run
    /// to the next.
    pub fn take(
        directory: &UserDirectory,
        name: &str,
        now: Time,
        beat: &mut Option<Heartbeat>,
        other: &mut OtherAttempt,
    ) -> io::Result<Option<Self>> {
        let marker = place_of(&directory.marker)?;
        let mut own = match beat.take_if(|beat| beat.place == marker) {
            Some(own) => own,
            None => Heartbeat::start(directory, now)?,
        };
        own.renew(now)?;
        let mut linked = own.link_as(name);
        if linked == Err(Errno::EXIST) && has_ended(directory, name, own.inode, now, other)? {
            rustix::fs::unlinkat(&directory.marker, name, AtFlags::empty())?;
            linked = own.link_as(name);
        }
        let marker = directory.marker.try_clone()?;
        match linked {
            Ok(()) => Ok(Some(Self {
                beat: Some(own),
                marker,
                name: name.to_owned(),
            })),
            Err(Errno::EXIST) => {
                *beat = Some(own);
                Ok(None)
            }
            Err(errno) => Err(errno.into()),
        }
    }

    /// Tells other workers that the run goes on, if it is time to.
    pub fn renew(&mut self, now: Time) -> io::Result<()> {
        self.beat.as_mut().map_or(Ok(()), |beat| beat.renew(now))
    }

    /// Ends the claim, and returns the file for the next run.
    pub fn end(mut self) -> Option<Heartbeat> {
        self.beat.take().filter(|beat| !beat.is_renamed)
    }
}

impl Drop for RunClaim {
    fn drop(&mut self) {
        let _ = rustix::fs::unlinkat(&self.marker, &self.name, AtFlags::empty());
    }
}

/// Returns whether the attempt that has claimed the task `name` has ended.
fn has_ended(
    directory: &UserDirectory,
    name: &str,
    own: u64,
    now: Time,
    other: &mut OtherAttempt,
) -> io::Result<bool> {
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut file = match rustix::fs::openat(&directory.marker, name, flags, Mode::empty()) {
        Ok(file) => File::from(file),
        Err(Errno::NOENT) => return Ok(false),
        Err(errno) => return Err(errno.into()),
    };
    if rustix::fs::fstat(&file)?.st_ino == own {
        return Ok(true);
    }
    let is_free = rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok();
    let mut found = Vec::new();
    (&mut file).take(CLAIM_BYTES_MAX).read_to_end(&mut found)?;
    let is_here = found.starts_with(BOOT_ID.as_bytes());
    Ok((is_free && is_here) || other.has_stood_still(found, now))
}

/// The known state of another attempt at the same task.
#[derive(Default)]
pub(super) struct OtherAttempt(Option<(Vec<u8>, Time)>);

impl OtherAttempt {
    /// Returns whether the file of the other attempt has had the same contents for long enough.
    fn has_stood_still(&mut self, found: Vec<u8>, now: Time) -> bool {
        match &self.0 {
            Some((before, since)) if *before == found => now.since(*since) >= STILL_SPAN,
            Some(_) | None => {
                self.0 = Some((found, now));
                false
            }
        }
    }
}

/// Returns the limits that a program has here and that are lower than the user's.
pub(super) fn lower_limits(place: &InPlace) -> Vec<LowerLimit> {
    if rustix::process::geteuid().is_root() {
        return Vec::new();
    }
    let lower = place.limits.iter().filter_map(|(number, _, wanted)| {
        let (resource, kind) = LIMITS.get(usize::from(*number)).cloned().flatten()?;
        let value = getrlimit(resource).maximum.filter(|here| here < wanted)?;
        Some(LowerLimit { kind, value })
    });
    lower.collect()
}

/// The limits with the kernel's numbers.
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

/// The declared outputs of a run as they were before it. What it writes is in place already.
pub(super) struct OutputStamps(Vec<Option<FileStamp>>);

impl OutputStamps {
    pub fn record(dir: BorrowedFd<'_>, run: &RunSpec) -> Self {
        Self(
            run.outputs
                .iter()
                .map(|output| stamp(dir, output))
                .collect(),
        )
    }

    /// Returns the required outputs that the run has not written.
    pub fn find_missing(
        &self,
        dir: BorrowedFd<'_>,
        run: &RunSpec,
        reason: &ExitReason,
    ) -> Vec<MissingOutput> {
        let applies = |output: &OutputFile| {
            output.need != OutputNeed::Optional
                && (output.when == ReturnWhen::Always || output.when == ReturnWhen::Success)
        };
        if *reason != ExitReason::Exited(0) {
            return Vec::new();
        }
        let outputs = run.outputs.iter().zip(&self.0);
        outputs
            .filter(|(output, _)| applies(output))
            .filter_map(|(output, before)| {
                let reason = match stamp(dir, output) {
                    None if has_match(dir, output) => return None,
                    None => MissingReason::Absent,
                    // A program that overwrites the files of a directory does not change the directory.
                    Some(_) if is_directory(dir, output) => return None,
                    now if now == *before && output.need == OutputNeed::Required => {
                        MissingReason::Unchanged
                    }
                    Some(_) => return None,
                };
                Some(MissingOutput {
                    name: output.name.as_str().to_owned(),
                    reason,
                })
            })
            .collect()
    }
}

fn stamp(dir: BorrowedFd<'_>, output: &OutputFile) -> Option<FileStamp> {
    let found = rustix::fs::statat(dir, &*output.name.as_bytes(), AtFlags::empty());
    found.ok().map(|found| FileStamp::of(&found))
}

fn is_directory(dir: BorrowedFd<'_>, output: &OutputFile) -> bool {
    let found = rustix::fs::statat(dir, &*output.name.as_bytes(), AtFlags::empty());
    found.is_ok_and(|found| rustix::fs::FileType::from_raw_mode(found.st_mode).is_dir())
}

/// Returns whether an entry matches the pattern of an output.
fn has_match(dir: BorrowedFd<'_>, output: &OutputFile) -> bool {
    let name = output.name.as_str();
    let (parent, pattern) = name.rsplit_once('/').unwrap_or((".", name));
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let parent = rustix::fs::openat(dir, &*os_text::decode(parent), flags, Mode::empty());
    let mut is_found = false;
    let mut buffer = [std::mem::MaybeUninit::uninit(); 4 << 10];
    if let (true, Ok(parent)) = (glob::is_pattern(pattern), parent) {
        let read = remove_tree::read_entries(parent.as_fd(), &mut buffer, |entry, _| {
            let text = os_text::encode_except(entry.to_bytes(), glob::is_special);
            is_found = muster_proto::text::glob::matches_file_name(pattern, &text);
            !is_found
        });
        is_found &= read.is_ok();
    }
    is_found
}

/// The identifier of the host's current boot, which tells hosts apart.
static BOOT_ID: LazyLock<String> = LazyLock::new(|| {
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
    id.map_or_else(|_| "unknown".to_owned(), |id| id.trim().to_owned())
});

/// Interval at which a run renews its file.
const RENEW_INTERVAL: Span = Span::secs(10);
/// The time without changes after which the file of another attempt counts as that of an ended one.
const STILL_SPAN: Span = Span::secs(60);
/// More than a run writes to its file.
const CLAIM_BYTES_MAX: u64 = 256;
