//! Measures the CPU time and memory of a federation's processes.

use std::collections::BTreeMap;
use std::fs;

/// Returns the CPU seconds that this process's children have used, summed by role: `master`,
/// `foreman` or `worker`.
pub fn by_role() -> BTreeMap<String, f64> {
    let mut times = BTreeMap::new();
    for pid in children() {
        let Ok(command) = fs::read_to_string(format!("/proc/{pid}/cmdline")) else {
            continue;
        };
        let role = command.split('\0').nth(1).unwrap_or_default();
        *times.entry(role.to_owned()).or_insert(0.0) += seconds_of(pid);
    }
    times
}

/// Returns the CPU seconds that a process has used.
pub fn seconds_of(pid: u32) -> f64 {
    let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let stat = read("stat");
    // Skip the parenthesised program name before splitting, because it may contain spaces.
    let fields = stat.rsplit_once(") ").map_or("", |(_, fields)| fields);
    let ticks = fields.split(' ').skip(USER_TICKS_FIELD).take(2);
    let ticks: f64 = ticks.filter_map(|ticks| ticks.parse::<f64>().ok()).sum();
    // `schedstat` is more precise than ticks, but omits threads that have exited, so use the larger
    // of the two values.
    let thread_cpu_ns =
        |thread| read(&format!("task/{thread}/schedstat")).split(' ').next()?.parse::<f64>().ok();
    (ticks / TICKS_PER_S).max(threads_of(pid).filter_map(thread_cpu_ns).sum::<f64>() / 1e9)
}

/// The resident memory of a process.
pub fn resident_bytes_of(pid: u32) -> f64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let kib = status.split_whitespace().skip_while(|word| *word != "VmRSS:").nth(1);
    kib.and_then(|number| number.parse().ok()).unwrap_or(0.0) * 1_024.0
}

/// The IDs of a process's threads.
pub fn threads_of(pid: u32) -> impl Iterator<Item = i32> {
    let entries = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}

/// Returns the IDs of this process's children.
fn children() -> Vec<u32> {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten();
    let lists = threads.flatten().map(|thread| {
        let path = thread.path().join("children");
        fs::read_to_string(path).unwrap_or_default()
    });
    let lists: String = lists.collect();
    lists.split_whitespace().flat_map(str::parse).collect()
}

/// Index of `utime` among the `/proc/PID/stat` fields after the program name. `stime` follows it.
const USER_TICKS_FIELD: usize = 11;
/// Clock ticks per second in `/proc`. The value is the same on every common system.
const TICKS_PER_S: f64 = 100.0;
