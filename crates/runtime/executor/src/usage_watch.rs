//! Polls a running task's memory use and process count, and reports when it exceeds a limit.

use muster_host::clock::Clock;
use muster_proto::limits::PROCESSES_MAX;
use muster_proto::outcome::Resource;
use muster_proto::{Span, Time};
use procfs::FromRead;
use procfs::process::{SmapsRollup, StatM};
use rustix::process::Pid;

use super::control_group::ControlGroup;
use super::message::ExitReason;
use super::orphan_guard::OrphanGuard;
use super::process_tree;

/// The memory limit and measured usage of one running task.
#[derive(Debug)]
pub(super) struct UsageWatch {
    memory_bytes_max: Option<u64>,
    /// Whether a cgroup enforces the memory limit.
    has_cgroup_limit: bool,
    interval: Span,
    pub next_check: Time,
    /// The highest measured memory use, in bytes.
    pub peak_bytes: u64,
}

impl UsageWatch {
    pub fn new(bytes_max: Option<u64>, has_cgroup_limit: bool, now: Time) -> Self {
        Self {
            memory_bytes_max: bytes_max,
            has_cgroup_limit,
            interval: INTERVAL_MIN,
            next_check: now + INTERVAL_MIN,
            peak_bytes: 0,
        }
    }

    /// Measures the task if a check is due, and returns an exit reason if it exceeds a limit. Also
    /// registers the task's process groups with `guard`, so that they are killed if this process
    /// dies.
    pub fn check(
        &mut self,
        clock: &Clock,
        cgroup: &ControlGroup,
        guard: &mut OrphanGuard<'_>,
    ) -> Option<ExitReason> {
        let started = clock.now();
        if started < self.next_check {
            return None;
        }
        let processes = process_tree::list_descendants().unwrap_or_default();
        guard.register_groups(&processes);
        let exceeded = self.find_exceeded_limit(&processes, cgroup);
        let now = clock.now();
        let pause = Span(now.since(started).0.saturating_mul(PAUSE_FACTOR));
        self.next_check = now + self.interval.max(pause);
        if self.memory_bytes_max.is_none() || self.has_cgroup_limit {
            // Back off, because no memory limit depends on polling in this case.
            self.interval = (self.interval + self.interval).min(INTERVAL_MAX);
        }
        exceeded
    }

    fn find_exceeded_limit(
        &mut self,
        processes: &[Pid],
        cgroup: &ControlGroup,
    ) -> Option<ExitReason> {
        let count = processes.len() as u64;
        if count > PROCESSES_MAX {
            return Some(ExitReason::Exhausted {
                resource: Resource::Processes,
                measured: count,
                limit: PROCESSES_MAX,
            });
        }
        let resident = processes.iter().map(|process| resident_bytes(*process));
        let mut measured: u64 = resident.sum();
        let limit = self.memory_bytes_max.unwrap_or(u64::MAX);
        if measured > limit {
            // Measure again with proportional set sizes, because summing resident sizes counts
            // shared pages once per process.
            let proportional_sizes = processes.iter().map(|process| proportional_bytes(*process));
            measured = proportional_sizes.sum();
        }
        self.peak_bytes = self.peak_bytes.max(measured);
        if self.has_cgroup_limit {
            self.exceeded_memory(cgroup)
        } else {
            (measured > limit).then_some(ExitReason::Exhausted {
                resource: Resource::Memory,
                measured,
                limit,
            })
        }
    }

    /// Returns the exit reason if the OOM killer has killed one of the task's processes.
    pub fn exceeded_memory(&self, cgroup: &ControlGroup) -> Option<ExitReason> {
        let limit = self.memory_bytes_max.filter(|_| self.has_cgroup_limit)?;
        let measured = cgroup.exceeded_memory()?;
        Some(ExitReason::Exhausted { resource: Resource::Memory, measured, limit })
    }
}

/// Returns the resident set size of a process, or 0 if it has exited.
fn resident_bytes(process: Pid) -> u64 {
    // Use `statm`, which the kernel generates much faster than `status`.
    let memory = StatM::from_file(format!("/proc/{process}/statm"));
    memory.map_or(0, |memory| memory.resident * procfs::page_size())
}

/// Returns the proportional set size (PSS) of a process, or its resident set size if PSS is
/// unavailable.
fn proportional_bytes(process: Pid) -> u64 {
    let rollup = SmapsRollup::from_file(format!("/proc/{process}/smaps_rollup")).ok();
    let bytes = rollup
        .and_then(|rollup| rollup.memory_map_rollup.0.first()?.extension.map.get("Pss").copied());
    bytes.unwrap_or_else(|| resident_bytes(process))
}

/// The polling interval for a memory limit that no cgroup enforces. A program that allocates 1 GB
/// per second overshoots the limit by 50 MB.
const INTERVAL_MIN: Span = Span::millis(50);
/// The longest time between two checks.
const INTERVAL_MAX: Span = Span::millis(500);
/// The pause after each check, as a multiple of the check's duration. A task with thousands of
/// processes therefore costs 2 % of one CPU.
const PAUSE_FACTOR: u64 = 50;
