//! Wrappers with fault injection around the system calls that modify a journal or a store.
//!
//! Tests can make a single call fail, or simulate a crash by failing all calls from some point on.

use std::fs::{File, OpenOptions};
use std::io::{self};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{FallocateFlags, fallocate};

/// Whether syncs are disabled; see `disable_syncs`.
static SYNCS_DISABLED: AtomicBool = AtomicBool::new(false);

/// Disables all syncing in this process. Use this in a temporary daemon whose files are only needed
/// by the command that started it. The files survive a process crash, but not a machine crash.
pub fn disable_syncs() {
    SYNCS_DISABLED.store(true, Ordering::Relaxed);
}

/// Creates an empty file that only its owner can access. Replaces an existing file or symbolic
/// link.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    inject_fault()?;
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)
}

/// Writes all of `bytes` at offset `offset`.
pub(crate) fn write_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    if let Err(fault) = inject_fault() {
        // Simulate a torn write, in which only half of the bytes reach the file.
        file.write_all_at(&bytes[..bytes.len() / 2], offset)?;
        return Err(fault);
    }
    file.write_all_at(bytes, offset)
}

/// Truncates or extends a file.
pub(crate) fn set_len(file: &File, bytes: u64) -> io::Result<()> {
    inject_fault()?;
    file.set_len(bytes)
}

/// Syncs a file's data and the metadata needed to read it (`fdatasync`).
pub(crate) fn sync_data(file: &File) -> io::Result<()> {
    inject_fault()?;
    if SYNCS_DISABLED.load(Ordering::Relaxed) { Ok(()) } else { file.sync_data() }
}

/// Makes contents, size and attributes durable.
pub(crate) fn sync_all(file: &File) -> io::Result<()> {
    inject_fault()?;
    if SYNCS_DISABLED.load(Ordering::Relaxed) { Ok(()) } else { file.sync_all() }
}

/// Starts writing a file's data to disk without waiting. The next sync reports any error.
pub(crate) fn start_writeback(file: &File) {
    if !SYNCS_DISABLED.load(Ordering::Relaxed) {
        // SAFETY: the call takes no pointer, and `file` keeps the descriptor open.
        unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
    }
}

/// Syncs a directory's entries.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    inject_fault()?;
    if SYNCS_DISABLED.load(Ordering::Relaxed) { Ok(()) } else { File::open(dir)?.sync_all() }
}

/// Renames a file, atomically replacing `target` if it exists.
pub(crate) fn rename(source: &Path, target: &Path) -> io::Result<()> {
    inject_fault()?;
    std::fs::rename(source, target)
}

/// Removes a directory entry.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    inject_fault()?;
    std::fs::remove_file(path)
}

/// Creates a directory and its parents, accessible to the owner only. An existing directory is left as it is.
pub(crate) fn make_dir(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    inject_fault()?;
    crate::private_dir::create_missing(dir)?;
    match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_dir(parent),
        Some(_) | None => sync_dir(Path::new(".")),
    }
}

/// Preallocates zeroed space from offset `offset`, which makes small commits a third faster. If this
/// fails, the file grows as it is written.
pub(crate) fn preallocate(file: &File, offset: u64, bytes: u64) {
    let _ = fallocate(file, FallocateFlags::empty(), offset, bytes);
}

/// Returns whether `error` means that the disk or a quota is full.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(not(test))]
fn inject_fault() -> io::Result<()> {
    Ok(())
}

#[cfg(test)]
use fault::inject_fault;

/// Injects disk errors into the calls of the current thread, for tests.
#[cfg(test)]
pub(crate) mod fault {
    use std::cell::Cell;
    use std::io;

    /// Which of the next calls fail, counted from 0.
    #[derive(Clone, Copy, Debug)]
    pub(crate) enum Plan {
        /// Only the call with this index.
        Once(u32),
        /// The call with this index and all later calls, as if the process had died.
        From(u32),
    }

    thread_local! {
        static PLAN: Cell<Option<(Plan, rustix::io::Errno)>> = const { Cell::new(None) };
        // The number of wrapped calls since `with` started.
        static CALL_COUNT: Cell<u32> = const { Cell::new(0) };
    }

    /// Runs `operation`, and makes the wrapped system calls selected by `plan` fail with `errno`.
    ///
    /// Returns the result of `operation` and the number of calls.
    pub(crate) fn with<T>(
        plan: Plan,
        errno: rustix::io::Errno,
        operation: impl FnOnce() -> T,
    ) -> (T, u32) {
        CALL_COUNT.set(0);
        PLAN.set(Some((plan, errno)));
        let result = operation();
        PLAN.set(None);
        (result, CALL_COUNT.get())
    }

    pub(super) fn inject_fault() -> io::Result<()> {
        let call_index = CALL_COUNT.get();
        CALL_COUNT.set(call_index + 1);
        match PLAN.get() {
            Some((Plan::Once(failing_index), errno)) if failing_index == call_index => {
                Err(errno.into())
            }
            Some((Plan::From(failing_index), errno)) if failing_index <= call_index => {
                Err(errno.into())
            }
            Some(_) | None => Ok(()),
        }
    }
}
