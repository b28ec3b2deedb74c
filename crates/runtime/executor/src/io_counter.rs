//! Counts the bytes that tasks read and write.

use std::fs::File;
use std::os::unix::fs::FileExt;

/// Counts the bytes read and written by this process's reaped children and their reaped
/// descendants.
///
/// The kernel's total includes this process's own IO, which is subtracted.
#[derive(Debug)]
pub(super) struct IoCounter {
    /// `[/proc/self/io, /proc/thread-self/io]`. Only the first file includes reaped children. This
    /// process has one thread, so the difference is the children's IO. `None` without IO
    /// accounting.
    files: Option<[File; 2]>,
    /// The children's `[bytes read, bytes written]` at the last call of `take`.
    previous_totals: [u64; 2],
}

impl IoCounter {
    pub fn new() -> Self {
        let files = File::open("/proc/self/io")
            .and_then(|process_io| Ok([process_io, File::open("/proc/thread-self/io")?]));
        let mut counter = Self { files: files.ok(), previous_totals: [0; 2] };
        counter.take();
        counter
    }

    /// Returns `[bytes read, bytes written]` since the last call.
    pub fn take(&mut self) -> [u64; 2] {
        let Some([process_io, thread_io]) = &self.files else {
            return [0; 2];
        };
        let process_io = read_counters(process_io);
        let thread_io = read_counters(thread_io);
        let before = self.previous_totals;
        self.previous_totals =
            [0, 1].map(|index| process_io[index].saturating_sub(thread_io[index]));
        [0, 1].map(|index| self.previous_totals[index].saturating_sub(before[index]))
    }
}

/// Returns the `rchar` and `wchar` counters from a `/proc` IO statistics file.
fn read_counters(file: &File) -> [u64; 2] {
    let mut buffer = [0; 256];
    let length = file.read_at(&mut buffer, 0).unwrap_or(0);
    let text = String::from_utf8_lossy(&buffer[..length]);
    let value = |name| {
        let mut lines = text.lines();
        let value = lines.find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        value.unwrap_or(0)
    };
    [value("rchar:"), value("wchar:")]
}
