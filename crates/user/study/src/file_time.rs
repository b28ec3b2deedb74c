//! Times by the clock of a file system, which may be a server's clock.

use std::fs::File;
use std::path::Path;

use rustix::fs::Stat;

/// A time as file systems record it: seconds and nanoseconds since 1970.
pub type FileTime = (i64, i64);

/// Returns the current time on the file system of `dir`, which may be a server's clock. Falls back
/// to this host's clock if no probe file can be created.
pub fn file_system_time(dir: &Path) -> FileTime {
    let existing = dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("."));
    let probe = File::open(existing).and_then(muster_store::create_probe_file);
    probe
        .and_then(|file| Ok(change_time(&rustix::fs::fstat(file)?)))
        .unwrap_or_else(|_| end_of_ms(muster_host::clock::wall_ms()))
}

/// Returns the last instant of a millisecond since 1970.
pub fn end_of_ms(ms: u64) -> FileTime {
    ((ms / 1_000) as i64, (ms % 1_000) as i64 * 1_000_000 + 999_999)
}

/// Whether a file time is later than `ms`, in milliseconds since 1970.
pub fn is_after(time: FileTime, ms: u64) -> bool {
    to_ms(time) > ms as i64
}

/// Converts a file time to milliseconds since 1970.
pub fn to_ms((seconds, nanoseconds): FileTime) -> i64 {
    seconds * 1_000 + nanoseconds / 1_000_000
}

/// Returns when a file or its attributes last changed.
pub fn change_time(stat: &Stat) -> FileTime {
    // Use `ctime`, because programs can set `mtime` and downloaded results keep their original
    // `mtime`.
    (stat.st_ctime, stat.st_ctime_nsec as i64)
}
