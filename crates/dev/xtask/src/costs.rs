//! Measures the wall time and the CPU time of steps and tests, and lists the most expensive tests.

use std::cmp::Reverse;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, ExitStatus};
use std::time::Duration;
use std::{fmt, io, mem};

use anyhow::{Context as _, Result};

/// The event in the test log whose other fields are a test, its wall seconds and its CPU seconds.
pub const EVENT: &str = "took";
/// The heading of the columns that a [`Cost`] prints.
pub const COLUMNS: &str = "  wall s    CPU s";
const LISTED_TESTS_MAX: usize = 20;
/// Cheaper tests are not listed.
const LISTED_CPU_MIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    pub wall: Duration,
    pub cpu: Duration,
}

impl Cost {
    /// Returns the line of the test log that records this cost for `test`.
    pub fn log_line(self, test: &str) -> String {
        format!("{EVENT}\t{test}\t{:.2}\t{:.2}\n", self.wall.as_secs_f64(), self.cpu.as_secs_f64())
    }
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>8.1} {:>8.1}", self.wall.as_secs_f64(), self.cpu.as_secs_f64())
    }
}

/// Waits for a child. Returns its status, and the CPU time of the child and of all processes that
/// it has waited for.
pub fn wait_for_child(child: Child) -> io::Result<(ExitStatus, Duration)> {
    let reaped = reap(child.id().cast_signed())?;
    Ok((reaped.status, reaped.cpu))
}

/// Like [`wait_for_child`], but also reaps and counts other children that exit in the meantime.
/// For a subreaper, these include the daemons that a test has detached.
pub fn wait_for_child_and_orphans(child: Child) -> io::Result<(ExitStatus, Duration)> {
    let mut cpu = Duration::ZERO;
    loop {
        let reaped = reap(-1)?;
        cpu += reaped.cpu;
        if reaped.pid == child.id().cast_signed() {
            return Ok((reaped.status, cpu));
        }
    }
}

/// Lists the tests in a test log that took the most CPU time.
pub fn report(log: &str) -> Result<String> {
    let mut tests = Vec::new();
    for line in log.lines() {
        if let [EVENT, test, wall, cpu] = line.split('\t').collect::<Vec<_>>()[..] {
            let seconds = |text: &str| Duration::try_from_secs_f64(text.parse().ok()?).ok();
            let (wall, cpu) = seconds(wall)
                .zip(seconds(cpu))
                .with_context(|| format!("the test log has a malformed line: {line}"))?;
            tests.push((test, Cost { wall, cpu }));
        }
    }
    tests.retain(|(_, cost)| cost.cpu >= LISTED_CPU_MIN);
    if tests.is_empty() {
        return Ok(String::new());
    }
    tests.sort_by_key(|(_, cost)| Reverse(cost.cpu));
    let mut text = format!("\n{COLUMNS}  the most expensive tests\n");
    for (test, cost) in tests.iter().take(LISTED_TESTS_MAX) {
        text += &format!("{cost}  {test}\n");
    }
    Ok(text)
}

struct Reaped {
    pid: libc::pid_t,
    status: ExitStatus,
    cpu: Duration,
}

/// Waits for the child `pid`, or for any child if `pid` is -1.
fn reap(pid: libc::pid_t) -> io::Result<Reaped> {
    let mut status = 0;
    // SAFETY: `rusage` consists of integers.
    let mut usage: libc::rusage = unsafe { mem::zeroed() };
    // SAFETY: both pointers are valid during the call.
    let pid = unsafe { libc::wait4(pid, &mut status, 0, &mut usage) };
    if pid < 0 {
        return Err(io::Error::last_os_error());
    }
    let duration = |time: libc::timeval| {
        Duration::from_secs(time.tv_sec as u64) + Duration::from_micros(time.tv_usec as u64)
    };
    let cpu = duration(usage.ru_utime) + duration(usage.ru_stime);
    Ok(Reaped { pid, status: ExitStatus::from_raw(status), cpu })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn cpu_time_includes_the_processes_that_a_child_has_waited_for() {
        let spin = "python3 -c 'import time\nwhile time.process_time() < 0.2: pass'; exit 7";
        let child = Command::new("sh").args(["-c", spin]).spawn().unwrap();

        let (status, cpu) = wait_for_child(child).unwrap();

        assert_eq!(status.code(), Some(7));
        assert!(cpu >= Duration::from_millis(200), "{cpu:?}");
    }

    #[test]
    fn report_lists_the_twenty_tests_with_the_most_cpu_time() {
        let cost = |seconds| Cost {
            wall: Duration::from_secs(100 - seconds),
            cpu: Duration::from_secs(seconds),
        };
        let costs = (1..=30).map(|seconds| cost(seconds).log_line(&format!("test{seconds}")));
        let log = String::from_iter(costs) + "skipped\ta\tb\tc\n";

        let report = report(&log).unwrap();

        let rows = Vec::from_iter(report.lines().skip(2));
        assert_eq!(rows.len(), 20);
        assert_eq!(rows[0], "    70.0     30.0  test30");
        assert_eq!(rows[19], "    89.0     11.0  test11");
    }
}
