//! Prevents two attempts of an in-place task from mixing their outputs (guarantee W8). An in-place
//! task runs in the user's own directory, so all its attempts write to the same files.
//!
//! Attempts coordinate through the marker. The supervisor process that runs an attempt keeps a
//! locked heartbeat file there, and rewrites it every 10 seconds. To claim a task, the supervisor
//! hard-links its heartbeat file under the task's name. This link is the claim.
//!
//! Suppose that attempt B finds a claim of the earlier attempt A. B normally waits until the claim
//! is gone, but replaces it in two cases. If the claim is from the same host and no longer locked,
//! A has certainly exited. If the claim has had no heartbeat for a minute, A has either died or
//! been suspended. A suspended attempt is handled as follows:
//!
//! 1. B sets the flag `TAKEN_OVER` on A's heartbeat file.
//! 2. If A resumes, its supervisor sees the flag, and kills A.
//! 3. A may have overwritten B's outputs, so A's supervisor sets `SPOILED` on B's heartbeat file.
//!
//! B is then discarded too, and the task runs once more. If B has finished and released its claim
//! before step 3, A's supervisor reports the overlap to the master instead.
//!
//! The two overlap flags, `TAKEN_OVER` and `SPOILED`, are permission bits of the heartbeat file. A
//! file server applies permission changes at once, and a heartbeat cannot overwrite them.
//!
//! A retry also records its attempt number, so that an earlier attempt that was queued on a stalled
//! node does not start afterwards.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;

use muster_host::random_number;
use muster_proto::{AttemptNo, Span, Time};
use rustix::fs::{AtFlags, FlockOperation, Mode, OFlags};
use rustix::io::Errno;

use super::UserDirectory;

/// A locked file in the marker that a supervisor renews. Each execution's claim is a hard link to
/// this file, which is cheap to create.
pub(crate) struct Heartbeat {
    marker: OwnedFd,
    /// The device and inode of the marker directory.
    marker_id: (u64, u64),
    inode: u64,
    name: String,
    /// Whether the file was renamed to a claim instead of linked, and so disappears with the claim.
    is_renamed: bool,
    file: File,
    renewal_count: u64,
    /// The overlap flags that were already set when the file was created. They are ignored, because
    /// a file system with fixed permissions shows them on every file.
    fixed_flags: Mode,
    renew_at: Time,
}

impl Heartbeat {
    fn start(directory: &UserDirectory, now: Time) -> io::Result<Self> {
        let name = format!("beat-{:016x}", random_number());
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mode = Mode::RUSR | Mode::WUSR;
        let file = File::from(rustix::fs::openat(&directory.marker, &name, flags, mode)?);
        // Ignore errors, because some file systems have no locks. Other attempts then wait until
        // the file is stale.
        let _ = rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive);
        let mut heartbeat = Self {
            marker_id: directory_id(&directory.marker)?,
            marker: directory.marker.try_clone()?,
            inode: rustix::fs::fstat(&file)?.st_ino,
            name,
            fixed_flags: fetch_overlap_flags(&file),
            file,
            is_renamed: false,
            renewal_count: 0,
            renew_at: now,
        };
        heartbeat.renew(now)?;
        Ok(heartbeat)
    }

    fn overlap_flags(&self) -> Mode {
        fetch_overlap_flags(&self.file) - self.fixed_flags
    }

    /// Links the file as the claim `name`, which must not exist. Renames the file if hard links are
    /// unsupported.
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
            link_result => link_result,
        }
    }

    /// Writes a heartbeat if one is due.
    fn renew(&mut self, now: Time) -> io::Result<()> {
        if now < self.renew_at {
            return Ok(());
        }
        self.renewal_count += 1;
        self.renew_at = now + RENEW_INTERVAL;
        let text = format!("{} {:020}\n", *BOOT_ID, self.renewal_count);
        self.file.write_all_at(text.as_bytes(), 0)
    }
}

impl Drop for Heartbeat {
    fn drop(&mut self) {
        // Ignore errors, because the marker is removed when the submitting command exits.
        let _ = rustix::fs::unlinkat(&self.marker, &self.name, AtFlags::empty());
    }
}

fn directory_id(directory: &OwnedFd) -> io::Result<(u64, u64)> {
    let stat = rustix::fs::fstat(directory)?;
    Ok((stat.st_dev, stat.st_ino))
}

/// An attempt's exclusive right to write to the user's directory. Dropping the claim releases it.
pub(crate) struct AttemptClaim {
    heartbeat: Option<Heartbeat>,
    marker: OwnedFd,
    name: String,
}

/// Whether an attempt had the user's directory to itself.
pub(crate) enum ClaimEnd {
    /// No other attempt overlapped. The heartbeat file may be reused for the next attempt.
    Exclusive(Option<Heartbeat>),
    /// The attempt overlapped with another attempt, and neither will report a result.
    BothStopped,
    /// The attempt overlapped with another attempt that may already have reported its result.
    OtherEnded,
}

impl AttemptClaim {
    /// Claims the directory for the task `name`. Returns `None` while another attempt of the task
    /// may still be running. `cached_heartbeat` keeps the heartbeat file between executions.
    pub fn take(
        directory: &UserDirectory,
        name: &str,
        now: Time,
        cached_heartbeat: &mut Option<Heartbeat>,
        other_attempt: &mut OtherAttempt,
    ) -> io::Result<Option<Self>> {
        let marker = directory_id(&directory.marker)?;
        let mut heartbeat = match cached_heartbeat
            .take_if(|cached_heartbeat| cached_heartbeat.marker_id == marker)
        {
            Some(heartbeat) => heartbeat,
            None => Heartbeat::start(directory, now)?,
        };
        heartbeat.renew(now)?;
        let mut link_result = heartbeat.link_as(name);
        if link_result == Err(Errno::EXIST)
            && may_replace_claim(directory, name, heartbeat.inode, now, other_attempt)?
        {
            rustix::fs::unlinkat(&directory.marker, name, AtFlags::empty())?;
            link_result = heartbeat.link_as(name);
        }
        let marker = directory.marker.try_clone()?;
        match link_result {
            Ok(()) => Ok(Some(Self { heartbeat: Some(heartbeat), marker, name: name.to_owned() })),
            Err(Errno::EXIST) => {
                *cached_heartbeat = Some(heartbeat);
                Ok(None)
            }
            Err(errno) => Err(errno.into()),
        }
    }

    /// Writes a heartbeat if one is due. Returns false if the attempt must stop.
    pub fn renew(&mut self, now: Time) -> bool {
        let Some(heartbeat) = self.heartbeat.as_mut().filter(|heartbeat| now >= heartbeat.renew_at)
        else {
            return true;
        };
        if let Err(error) = heartbeat.renew(now) {
            tracing::debug!(%error, "other workers may wrongly assume that an in-place attempt has ended");
        }
        heartbeat.overlap_flags().is_empty()
    }

    /// Releases the claim. All processes of the attempt must have ended.
    pub fn end(&mut self) -> ClaimEnd {
        let Some(heartbeat) = self.heartbeat.take() else {
            return ClaimEnd::Exclusive(None);
        };
        if !heartbeat.overlap_flags().contains(TAKEN_OVER) {
            let _ = rustix::fs::unlinkat(&self.marker, &self.name, AtFlags::empty());
        }
        // Read the flags again after the release, to catch a flag that was set just before it.
        match heartbeat.overlap_flags() {
            flags if flags.is_empty() => {
                ClaimEnd::Exclusive((!heartbeat.is_renamed).then_some(heartbeat))
            }
            SPOILED => ClaimEnd::BothStopped,
            // The remaining cases have `TAKEN_OVER` set.
            _ if self.spoil_successor() == Ok(true) => ClaimEnd::BothStopped,
            _ => ClaimEnd::OtherEnded,
        }
    }

    /// Sets `SPOILED` for the successor, the attempt that now holds the claim. Returns whether the
    /// successor is certain to see the flag.
    fn spoil_successor(&self) -> Result<bool, Errno> {
        let open = || {
            rustix::fs::openat(
                &self.marker,
                &self.name,
                OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC,
                Mode::empty(),
            )
            .map(File::from)
        };
        // Fetch the directory's attributes, to make an NFS client drop its cached entries.
        fetch_overlap_flags(&self.marker);
        let file = open()?;
        if fetch_overlap_flags(&file).contains(TAKEN_OVER) {
            return Ok(false);
        }
        rustix::fs::fchmod(&file, Mode::RUSR | Mode::WUSR | SPOILED)?;
        fetch_overlap_flags(&self.marker);
        Ok(fetch_overlap_flags(&open()?) == SPOILED)
    }

    /// Returns whether a later attempt at the task has already started. Otherwise, if this attempt
    /// is a retry, records its number, so that earlier attempts see that they are superseded.
    pub fn is_superseded(&self, attempt_no: AttemptNo) -> bool {
        // An attempt number is the master's epoch, which grows with each restart, and a counter
        // `n`. It is stored as the target of a symbolic link, zero-padded so that the strings sort
        // in attempt order.
        let path = format!("{RETRIES_DIR}/{}", self.name);
        let this_attempt = format!("{:010}.{:010}", attempt_no.epoch.0, attempt_no.n);
        if rustix::fs::readlinkat(&self.marker, &path, Vec::new())
            .is_ok_and(|latest| latest.as_bytes() > this_attempt.as_bytes())
        {
            return true;
        }
        if attempt_no.n > 1 {
            // Ignore errors, because on a full disk the task fails anyway.
            let _ = rustix::fs::mkdirat(&self.marker, RETRIES_DIR, Mode::RWXU);
            let _ = rustix::fs::unlinkat(&self.marker, &path, AtFlags::empty());
            let _ = rustix::fs::symlinkat(this_attempt, &self.marker, &path);
            // To keep the cleanup cheap, only tasks whose name ends in `01` (one in a hundred)
            // remove expired entries.
            if self.name.ends_with("01") {
                let _ = self.remove_expired_attempt_numbers();
            }
        }
        false
    }

    fn remove_expired_attempt_numbers(&self) -> Result<(), Errno> {
        let dir = rustix::fs::openat(
            &self.marker,
            RETRIES_DIR,
            OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        let oldest_s =
            (muster_host::clock::wall_ms() / 1_000).saturating_sub(RETRY_ENTRY_AGE_MAX_S);
        for entry in rustix::fs::Dir::read_from(&dir)?.flatten() {
            if rustix::fs::statat(&dir, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW)
                .is_ok_and(|stat| (stat.st_mtime as u64) < oldest_s)
            {
                let _ = rustix::fs::unlinkat(&dir, entry.file_name(), AtFlags::empty());
            }
        }
        Ok(())
    }
}

impl Drop for AttemptClaim {
    fn drop(&mut self) {
        self.end();
    }
}

/// Reads a heartbeat file's overlap flags, bypassing the attribute cache. Requesting the
/// modification time also makes an NFS client flush the last heartbeat.
fn fetch_overlap_flags(file: impl std::os::fd::AsFd) -> Mode {
    let uncached_stat = rustix::fs::statx(
        &file,
        "",
        AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC,
        rustix::fs::StatxFlags::BASIC_STATS,
    );
    let mode = uncached_stat
        .map(|stat| stat.stx_mode.into())
        .or_else(|_| rustix::fs::fstat(&file).map(|stat| stat.st_mode));
    Mode::from_raw_mode(mode.unwrap_or(0)) & (TAKEN_OVER | SPOILED)
}

/// Returns whether the existing claim on the task `name` may be replaced. Also sets `TAKEN_OVER` on
/// a stale claim, so that its holder stops if it is still alive.
fn may_replace_claim(
    directory: &UserDirectory,
    name: &str,
    our_inode: u64,
    now: Time,
    other_attempt: &mut OtherAttempt,
) -> io::Result<bool> {
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut file = match rustix::fs::openat(&directory.marker, name, flags, Mode::empty()) {
        Ok(file) => File::from(file),
        Err(Errno::NOENT) => return Ok(false),
        Err(errno) => return Err(errno.into()),
    };
    if rustix::fs::fstat(&file)?.st_ino == our_inode {
        return Ok(true);
    }
    let is_unlocked = rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok();
    let mut contents = Vec::new();
    (&mut file).take(CLAIM_BYTES_MAX).read_to_end(&mut contents)?;
    let is_from_this_host = contents.starts_with(BOOT_ID.as_bytes());
    if is_unlocked && is_from_this_host {
        return Ok(true);
    }
    let is_stale = other_attempt.is_stale(contents, now);
    if is_stale {
        rustix::fs::fchmod(&file, Mode::RUSR | Mode::WUSR | TAKEN_OVER)?;
    }
    Ok(is_stale)
}

/// The contents of a competing attempt's heartbeat file, and when they were first seen.
#[derive(Default)]
pub(crate) struct OtherAttempt(Option<(Vec<u8>, Time)>);

impl OtherAttempt {
    /// Records the heartbeat file's contents. Returns whether they have been unchanged for
    /// `STALE_AFTER`.
    fn is_stale(&mut self, contents: Vec<u8>, now: Time) -> bool {
        match &self.0 {
            Some((before, since)) if *before == contents => now.since(*since) >= STALE_AFTER,
            Some(_) | None => {
                self.0 = Some((contents, now));
                false
            }
        }
    }
}

/// The identifier of the host's current boot, which tells hosts apart.
static BOOT_ID: LazyLock<String> = LazyLock::new(|| {
    procfs::sys::kernel::random::boot_id().unwrap_or_else(|_| "unknown".to_owned())
});

/// How often a heartbeat file is renewed.
const RENEW_INTERVAL: Span = Span::secs(10);
/// The time without changes after which another attempt counts as ended.
const STALE_AFTER: Span = Span::secs(60);
/// The maximum number of bytes to read from a heartbeat file.
const CLAIM_BYTES_MAX: u64 = 256;

/// The mode bit of a heartbeat file whose claim another attempt has taken.
const TAKEN_OVER: Mode = Mode::XUSR;

/// The mode bit of a heartbeat file whose attempt has overlapped with an earlier attempt.
const SPOILED: Mode = Mode::XGRP;

/// The marker's subdirectory that records the latest attempt number of each retried task.
const RETRIES_DIR: &str = "repeated";

/// How long entries in `RETRIES_DIR` are kept: 30 days, which is longer than a batch job stays
/// suspended.
const RETRY_ENTRY_AGE_MAX_S: u64 = 30 * 24 * 60 * 60;
