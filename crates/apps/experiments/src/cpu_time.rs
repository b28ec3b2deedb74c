//! Measures the CPU time and memory of a federation's processes.

use std::collections::BTreeMap;

use procfs::ProcResult;
use procfs::process::{Process, Task};

/// Returns the CPU seconds that this process's children have used, summed by role: `master`,
/// `foreman` or `worker`.
pub fn by_role() -> BTreeMap<String, f64> {
    let mut times = BTreeMap::new();
    let threads = threads_of(std::process::id());
    for pid in threads.flat_map(|thread| thread.children().unwrap_or_default()) {
        if let Ok(command) = open(pid).and_then(|process| process.cmdline()) {
            let role = command.into_iter().nth(1).unwrap_or_default();
            *times.entry(role).or_insert(0.0) += seconds_of(pid);
        }
    }
    times
}

/// Returns the CPU seconds that a process has used.
pub fn seconds_of(pid: u32) -> f64 {
    let ticks =
        open(pid).and_then(|process| process.stat()).map_or(0, |stat| stat.utime + stat.stime);
    // `schedstat` is more precise than ticks, but omits threads that have exited, so use the larger
    // of the two values.
    let statistics = threads_of(pid).flat_map(|thread| thread.schedstat());
    let nanoseconds: u64 = statistics.map(|thread| thread.sum_exec_runtime).sum();
    (ticks as f64 / procfs::ticks_per_second() as f64).max(nanoseconds as f64 / 1e9)
}

/// The resident memory of a process.
pub fn resident_bytes_of(pid: u32) -> f64 {
    let memory = open(pid).and_then(|process| process.statm());
    memory.map_or(0.0, |memory| (memory.resident * procfs::page_size()) as f64)
}

pub fn threads_of(pid: u32) -> impl Iterator<Item = Task> {
    open(pid).and_then(|process| process.tasks()).into_iter().flatten().flatten()
}

fn open(pid: u32) -> ProcResult<Process> {
    Process::new(pid.cast_signed())
}
