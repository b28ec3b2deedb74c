//! Writes a daemon's log lines on another thread, because the log may be on a stalled disk.

use std::fs;
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, OnceLock};

use super::stalls::Disk;
use super::{FLUSH_TIMEOUT, ThreadPool};

/// Standard error. After [`start`], each write is queued, and is dropped if the queue is full.
#[derive(Clone, Copy, Debug)]
pub struct LogWriter;

/// Starts the thread. Lines from before this call have already been written.
pub fn start() {
    QUEUE
        .get_or_init(|| ThreadPool::new("log", 1))
        .try_spawn(|| {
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
    // There is no other place to report a failure.
    let write = || drop(io::stderr().write_all(line));
    match &*LOG_DISK {
        Some(disk) => disk.watch(write),
        None => write(),
    }
    if let lines @ 1.. = DROPPED.swap(0, Ordering::Relaxed) {
        tracing::warn!(
            lines,
            "dropped log lines while the log could not be written"
        );
    }
}

static QUEUE: OnceLock<ThreadPool> = OnceLock::new();

static DROPPED: AtomicU64 = AtomicU64::new(0);

/// The disk of the log, unless the log is a pipe or a terminal.
static LOG_DISK: LazyLock<Option<Disk>> = LazyLock::new(|| {
    let path = fs::read_link("/proc/self/fd/2").ok()?;
    path.is_file().then(|| Disk::of(&path))
});
