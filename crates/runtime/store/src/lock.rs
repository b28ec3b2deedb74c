//! Locks a directory for one process.
//!
//! The lock is an `flock` on a file named `lock`. The kernel releases it however the process dies,
//! so no stale lock is left. The file itself is never removed, because two processes could then
//! lock two different files with the same name.
//!
//! On a network file system, `flock` may fail or apply to one host only. The holder therefore also
//! writes its PID, host name and boot ID to the file, and keeps refreshing the file's timestamp. A
//! process on another host takes over the directory only if that timestamp is stale. The previous
//! holder detects the takeover through its [`LockWatch`].

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::fs::{FlockOperation, OFlags, Timespec, Timestamps, UTIME_NOW, flock, futimens};
use rustix::io::Errno;

/// An exclusive lock on a directory, held until dropped.
///
/// A forked child shares the lock until it calls `exec`, so locking the directory again right after
/// a release may fail briefly.
#[derive(Debug)]
pub struct DirLock {
    file: Arc<File>,
    watch: LockWatch,
    renewal: Option<Renewal>,
}

/// Lets a lock's holder detect that another process has taken over the lock.
#[derive(Clone, Debug)]
pub struct LockWatch {
    path: PathBuf,
    /// The text that this process wrote to the lock file, or `None` if it could not be written.
    text: Option<String>,
}

impl LockWatch {
    /// Checks that this process still holds the lock. Reopens the lock file to bypass a network
    /// file system's cache.
    ///
    /// # Errors
    /// Returns [`LockError::Held`] if another process has overwritten the lock file. An unreadable
    /// file is not an error.
    pub fn check(&self) -> Result<(), LockError> {
        let Some(our_text) = &self.text else {
            return Ok(());
        };
        let mut options = OpenOptions::new();
        options.read(true).custom_flags((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits() as i32);
        let current_text = options.open(&self.path).ok().and_then(|mut file| read_text(&mut file));
        match current_text {
            Some(text) if text != *our_text => Err(LockError::Held {
                by: RecordedHolder::parse(&text)
                    .map(|recorded| recorded.into_holder(&HostId::current())),
            }),
            Some(_) | None => Ok(()),
        }
    }
}

/// The process that holds a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockHolder {
    pub pid: u32,
    /// The holder's host name, or `None` for this host.
    pub host: Option<String>,
}

impl LockHolder {
    /// Describes the lock holder for an error message.
    pub(crate) fn describe(holder: Option<&LockHolder>) -> String {
        match holder {
            None => "another process".to_owned(),
            Some(LockHolder { pid, host: None }) if *pid == std::process::id() => {
                format!(
                    "process {pid}, which is the current process: close the queue that is already open \
                     on this directory first"
                )
            }
            Some(LockHolder { pid, host: None }) => format!("process {pid}"),
            Some(LockHolder { pid, host: Some(host) }) => format!(
                "process {pid} on {host}; if that host is down, try again in a minute; a standby or replica beside it needs a --state-dir of its own"
            ),
        }
    }
}

/// The reason why a directory could not be locked.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process, or another part of this one, holds the lock.
    #[error("the directory is in use by {}", LockHolder::describe(by.as_ref()))]
    Held {
        /// The lock holder, if the lock file could be read.
        by: Option<LockHolder>,
    },
    /// The lock file's path refers to something other than a regular file.
    #[error("{} is not a regular file", path.display())]
    NotAFile { path: PathBuf },
    /// The lock file could not be created or locked.
    #[error("the lock file cannot be used: {0}")]
    Disk(#[source] io::Error),
}

impl DirLock {
    /// Locks `dir`, which must exist, without waiting.
    ///
    /// # Errors
    /// Returns [`LockError::Held`] if the directory is locked, in which case the caller may retry
    /// later. A symbolic link in place of the lock file is not followed.
    pub fn acquire(dir: &Path) -> Result<Self, LockError> {
        let this_host = &HostId::current();
        let mut options = OpenOptions::new();
        options
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .custom_flags((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits() as i32);
        let path = dir.join(LOCK_FILE);
        match std::fs::symlink_metadata(&path) {
            Ok(metadata) if !metadata.is_file() => return Err(LockError::NotAFile { path }),
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(LockError::Disk(error));
            }
            Ok(_) | Err(_) => {}
        }
        let mut file = options.open(&path).map_err(LockError::Disk)?;
        let has_flock = match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => true,
            Err(Errno::WOULDBLOCK) => {
                let recorded = RecordedHolder::read(&mut file);
                let by = recorded.map(|recorded| recorded.into_holder(this_host));
                return Err(LockError::Held { by });
            }
            Err(errno) if is_locking_unsupported(errno) => false,
            Err(errno) => return Err(LockError::Disk(errno.into())),
        };
        if let Some(recorded) = RecordedHolder::read(&mut file)
            && recorded.may_be_alive(this_host, has_flock, &file)
        {
            let by = Some(recorded.into_holder(this_host));
            return Err(LockError::Held { by });
        }
        // Record this process as the holder. Skip this if the file has other hard links, because
        // the write could then destroy unrelated data. A failed write, as on a full disk, is
        // harmless on a single host.
        let has_single_link = file.metadata().is_ok_and(|metadata| metadata.nlink() == 1);
        let text =
            has_single_link.then(|| RecordedHolder::write(&mut file, this_host).ok()).flatten();
        let file = Arc::new(file);
        let renewal = text.is_some().then(|| Renewal::start(Arc::clone(&file)));
        Ok(Self { file, watch: LockWatch { path, text }, renewal: renewal.flatten() })
    }

    /// Returns a watch that detects whether another process has taken the lock.
    pub fn watch(&self) -> &LockWatch {
        &self.watch
    }

    /// Duplicates the lock's descriptor. The lock is held until both descriptors are closed.
    ///
    /// # Errors
    /// Fails if the operating system refuses the request.
    pub fn duplicate(&self) -> io::Result<File> {
        self.file.try_clone()
    }
}

impl Drop for DirLock {
    fn drop(&mut self) {
        drop(self.renewal.take());
        if self.watch.text.is_some() && self.watch.check().is_ok() {
            // Empty the file, so that another host need not wait until the lock is stale.
            let _ = self.file.set_len(0);
        }
    }
}

/// Returns whether `errno` means that the file system does not support locks.
pub(crate) fn is_locking_unsupported(errno: Errno) -> bool {
    [Errno::NOLCK, Errno::OPNOTSUPP, Errno::NOSYS, Errno::INVAL, Errno::BADF].contains(&errno)
}

/// Identifies one boot of a host.
struct HostId {
    name: String,
    boot_id: String,
}

impl HostId {
    fn current() -> HostId {
        let name = rustix::system::uname();
        HostId {
            name: name.nodename().to_string_lossy().into_owned(),
            boot_id: procfs::sys::kernel::random::boot_id().unwrap_or_default(),
        }
    }
}

/// The holder recorded in a lock file. Only the PID is required.
struct RecordedHolder {
    pid: u32,
    host: Option<HostId>,
}

impl RecordedHolder {
    fn read(file: &mut File) -> Option<RecordedHolder> {
        file.rewind().ok()?;
        RecordedHolder::parse(&read_text(file)?)
    }

    fn parse(text: &str) -> Option<RecordedHolder> {
        let mut lines = text.lines();
        let pid = lines.next()?.trim().parse().ok()?;
        let host = lines.next().zip(lines.next());
        let host =
            host.map(|(name, boot)| HostId { name: name.to_owned(), boot_id: boot.to_owned() });
        Some(RecordedHolder { pid, host })
    }

    /// Records this process as the holder, and returns the text written.
    fn write(file: &mut File, this_host: &HostId) -> io::Result<String> {
        file.set_len(0)?;
        file.rewind()?;
        let pid = std::process::id();
        let text = format!("{pid}\n{}\n{}\n", this_host.name, this_host.boot_id);
        file.write_all(text.as_bytes()).map(|()| text)
    }

    /// Returns whether the recorded holder may still be running. `has_flock` is true if our `flock`
    /// succeeded, and false if the file system does not support locks.
    fn may_be_alive(&self, this_host: &HostId, has_flock: bool, file: &File) -> bool {
        match &self.host {
            Some(host) if host.name != this_host.name => is_recent(file),
            // The host has rebooted since the file was written.
            Some(host) if host.boot_id != this_host.boot_id => false,
            Some(_) | None => {
                // The holder ran on this host. If our `flock` succeeded, the holder must be gone,
                // because it would still have the lock. Without `flock`, check whether its PID
                // exists.
                let is_other_process = self.pid != std::process::id();
                !has_flock && is_other_process && Path::new(&format!("/proc/{}", self.pid)).exists()
            }
        }
    }

    fn into_holder(self, this_host: &HostId) -> LockHolder {
        let host = self.host.map(|host| host.name);
        LockHolder { pid: self.pid, host: host.filter(|name| *name != this_host.name) }
    }
}

fn read_text(file: &mut File) -> Option<String> {
    let mut text = String::new();
    file.take(HOLDER_BYTES_MAX).read_to_string(&mut text).ok()?;
    Some(text)
}

/// Returns whether a lock file was renewed within [`STALE_AFTER`]. A time slightly in the future
/// counts too, because host clocks may differ.
fn is_recent(file: &File) -> bool {
    let Ok(renewed) = file.metadata().and_then(|metadata| metadata.modified()) else {
        return true;
    };
    match renewed.elapsed() {
        Ok(age) => age < STALE_AFTER,
        Err(ahead) => ahead.duration() < STALE_AFTER,
    }
}

/// The thread that refreshes a lock file's timestamp.
#[derive(Debug)]
struct Renewal {
    should_stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Renewal {
    /// Starts the thread. Returns `None` if that fails, in which case other hosts may take over
    /// the directory after [`STALE_AFTER`].
    fn start(file: Arc<File>) -> Option<Renewal> {
        let should_stop = Arc::new(AtomicBool::new(false));
        let stop_flag = Arc::clone(&should_stop);
        let thread = thread::Builder::new().name("lock".to_owned());
        let renew = move || {
            loop {
                thread::park_timeout(RENEWAL_INTERVAL);
                if stop_flag.load(Ordering::Relaxed) {
                    return;
                }
                // Ignore errors, because the next renewal may succeed.
                let _ = futimens(&file, &NOW);
            }
        };
        let thread = thread.spawn(renew).ok()?;
        Some(Renewal { should_stop, thread: Some(thread) })
    }
}

impl Drop for Renewal {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

pub(crate) const LOCK_FILE: &str = "lock";
const NOW: Timestamps = {
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    Timestamps { last_access: now, last_modification: now }
};
/// The maximum number of bytes read from a lock file.
const HOLDER_BYTES_MAX: u64 = 512;
/// Time between two renewals of a lock file.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// The age at which another host considers a lock abandoned.
const STALE_AFTER: Duration = Duration::from_secs(60);

#[cfg(test)]
mod hostile;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_error_names_the_holder() {
        let dir = tempfile::tempdir().unwrap();
        let first_lock = DirLock::acquire(dir.path()).unwrap();
        let error = DirLock::acquire(dir.path()).unwrap_err();
        assert!(
            matches!(&error, LockError::Held { by: Some(by) } if by.pid == std::process::id()),
            "{error}"
        );
        drop(first_lock);
        DirLock::acquire(dir.path()).unwrap();
    }

    /// Writes a lock file as a killed process would leave it, last renewed `age` ago.
    fn write_leftover_lock(dir: &Path, text: &str, age: Duration) {
        let path = dir.join(LOCK_FILE);
        std::fs::write(&path, text).unwrap();
        let renewed = File::open(&path).unwrap().metadata().unwrap().modified().unwrap() - age;
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        file.set_modified(renewed).unwrap();
    }

    #[test]
    fn lock_from_another_host_is_respected_until_stale() {
        let dir = tempfile::tempdir().unwrap();
        let lock = || DirLock::acquire(dir.path());
        write_leftover_lock(dir.path(), "7\nlogin1\nsome-boot\n", Duration::from_secs(5));
        let error = lock().unwrap_err().to_string();
        assert!(error.contains("process 7 on login1"), "{error}");
        write_leftover_lock(dir.path(), "7\nlogin1\nsome-boot\n", STALE_AFTER);
        drop(lock().unwrap());
        let lock_text = std::fs::read_to_string(dir.path().join(LOCK_FILE)).unwrap();
        assert_eq!(lock_text, "", "releasing the lock empties the file");
    }

    #[test]
    fn leftover_lock_file_of_this_host_or_an_earlier_release_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let this_host = HostId::current();
        let restarted = format!("1\n{}\nan-earlier-boot\n", this_host.name);
        let killed = format!("1\n{}\n{}\n", this_host.name, this_host.boot_id);
        for text in ["1\n", "", "no number", &restarted, &killed] {
            write_leftover_lock(dir.path(), text, Duration::ZERO);
            DirLock::acquire(dir.path()).unwrap();
        }
    }

    #[test]
    fn without_locks_a_live_process_of_this_host_is_recognised() {
        let dir = tempfile::tempdir().unwrap();
        let this_host = HostId::current();
        // Record PID 1, which is always alive.
        let text = format!("1\n{}\n{}\n", this_host.name, this_host.boot_id);
        write_leftover_lock(dir.path(), &text, Duration::ZERO);
        let mut file = File::open(dir.path().join(LOCK_FILE)).unwrap();
        let recorded = RecordedHolder::read(&mut file).unwrap();
        // Without `flock`, the live PID counts. A successful `flock` shows that the holder is gone.
        assert!(recorded.may_be_alive(&this_host, false, &file));
        assert!(!recorded.may_be_alive(&this_host, true, &file));
    }
}
