//! Writes a daemon's log lines on another thread, because the log may be on a stalled disk.

use std::fs;
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, OnceLock};

use super::stalls::Disk;
use super::{FLUSH_TIMEOUT, ThreadPool};

/// A writer for standard error. After [`start`], writes are queued, and dropped if the queue is
/// full.
#[derive(Clone, Copy, Debug)]
pub struct LogWriter;

/// Starts the log thread. Until this is called, lines are written synchronously.
pub fn start() {
    QUEUE.get_or_init(|| ThreadPool::new("log", 1)).try_spawn(|| {
        LazyLock::force(&LOG_DISK);
    });
}

/// Waits briefly until the queued lines are written.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.wait_until_idle(FLUSH_TIMEOUT);
    }
}

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Some(queue) = QUEUE.get() else {
            return io::stderr().write(line);
        };
        let owned = line.to_vec();
        if !queue.try_spawn(move || write_line(&owned)) {
            DROPPED.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_line(line: &[u8]) {
    // Ignore write errors, because there is nowhere else to report them.
    let write = || drop(io::stderr().write_all(line));
    match &*LOG_DISK {
        Some(disk) => disk.watch(write),
        None => write(),
    }
    if let lines @ 1.. = DROPPED.swap(0, Ordering::Relaxed) {
        tracing::warn!(lines, "dropped log lines while the log could not be written");
    }
}

static QUEUE: OnceLock<ThreadPool> = OnceLock::new();

static DROPPED: AtomicU64 = AtomicU64::new(0);

/// The disk that holds the log file, or `None` if standard error is a pipe or terminal.
static LOG_DISK: LazyLock<Option<Disk>> = LazyLock::new(|| {
    let path = fs::read_link("/proc/self/fd/2").ok()?;
    path.is_file().then(|| Disk::of(&path))
});
