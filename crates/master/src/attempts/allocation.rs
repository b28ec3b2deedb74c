//! Automatic resource allocation: measures what the tasks in a category use, and derives the
//! resources to give its next tasks.

use std::collections::BTreeMap;

use muster_proto::Resources;
use muster_proto::allocation::AllocationMode;
use muster_proto::outcome::{Resource, ResourceUsage};

/// The measured resource usage of a category's tasks.
#[derive(Debug, Default)]
pub(crate) struct CategoryUsage {
    tasks: u64,
    memory: Histogram,
    disk: Histogram,
    /// CPU usage in millicores. Only tasks that ran for at least `MEASURABLE_MS` are included.
    cores: Histogram,
}

/// A histogram of a resource's usage, with eight buckets per power of two.
#[derive(Debug, Default)]
struct Histogram {
    /// Maps each bucket's upper bound to its task count and their total run time in milliseconds.
    counts: BTreeMap<u64, BucketTotals>,
}

#[derive(Clone, Copy, Debug, Default)]
struct BucketTotals {
    tasks: u64,
    wall_ms: u64,
}

impl CategoryUsage {
    /// Adds a successful task. Returns whether the allocations must be recomputed, which happens
    /// after `TASKS_MIN` tasks and whenever the count has doubled.
    pub fn add(&mut self, measured: &ResourceUsage) -> bool {
        let wall_ms = measured.wall.0 / 1_000;
        self.memory.add(measured.rss_bytes_max, wall_ms);
        self.disk.add(measured.disk_bytes, wall_ms);
        if wall_ms >= MEASURABLE_MS {
            self.cores.add(measured.cpu.0 / wall_ms, wall_ms);
        }
        self.tasks += 1;
        self.tasks.is_multiple_of(TASKS_MIN) && (self.tasks / TASKS_MIN).is_power_of_two()
    }

    /// Returns the allocation for new tasks. Memory and disk never exceed the limits in
    /// `requested`, where 0 means no limit.
    pub fn allocation(&self, mode: AllocationMode, requested: &Resources) -> Resources {
        let mut resources = *requested;
        if let Some(bytes) = self.memory.first_attempt_allocation(mode) {
            let limit = Some(requested.memory_bytes).filter(|bytes| *bytes > 0);
            resources.memory_bytes = bytes.min(limit.unwrap_or(u64::MAX));
        }
        if let Some(bytes) = self.disk.first_attempt_allocation(mode) {
            // Unlike memory, a disk request of 0 (no limit) stays 0, because usage is only measured
            // when there is a limit.
            resources.disk_bytes = bytes.min(requested.disk_bytes);
        }
        // Always allocate the highest CPU usage seen. A low guess would never be corrected by a
        // retry, because a task is not killed for using too many cores.
        if let Some(cores) = self.cores.greatest() {
            let whole_cores = cores.saturating_sub(CORES_TOLERANCE).div_ceil(1_000).max(1);
            resources.cores_milli =
                u32::try_from(whole_cores * 1_000).unwrap_or(requested.cores_milli);
        }
        resources
    }

    /// Returns the highest usage of a resource by any task, or 0 if it was not measured.
    pub fn greatest(&self, resource: Resource) -> u64 {
        let measured = match resource {
            Resource::Memory => self.memory.greatest(),
            Resource::Disk => self.disk.greatest(),
            Resource::Files | Resource::Processes => None,
        };
        measured.unwrap_or(0)
    }
}

impl Histogram {
    /// Adds a task's measurement. An amount of 0 means "not measured" and is ignored.
    fn add(&mut self, amount: u64, wall_ms: u64) {
        if amount > 0 {
            let totals = self.counts.entry(round_up(amount)).or_default();
            totals.tasks += 1;
            totals.wall_ms += wall_ms.max(1);
        }
    }

    fn greatest(&self) -> Option<u64> {
        self.counts.last_key_value().map(|(amount, _)| *amount)
    }

    /// Returns the allocation for first attempts that minimizes the total cost.
    ///
    /// Each bucket's bound is a candidate. Every task pays for the candidate amount, and each task
    /// that needs more also pays for a rerun with the largest measured amount. For example, if nine
    /// tasks need 1 GiB and one needs 8 GiB, allocating 1 GiB costs 10 + 8 = 18, and allocating 8
    /// GiB costs 80. `mode` decides whether tasks are weighted equally or by run time.
    fn first_attempt_allocation(&self, mode: AllocationMode) -> Option<u64> {
        let greatest = self.greatest()?;
        let weight = |totals: BucketTotals| match mode {
            AllocationMode::Fixed | AllocationMode::Max => None,
            AllocationMode::MinWaste => Some(totals.wall_ms),
            AllocationMode::MaxThroughput => Some(totals.tasks),
        };
        let total: u64 = self.counts.values().filter_map(|counts| weight(*counts)).sum();
        let mut rerun_weight = total;
        let costs = self.counts.iter().filter_map(|(amount, counts)| {
            rerun_weight -= weight(*counts)?;
            let first_attempt_cost = u128::from(*amount) * u128::from(total);
            Some((first_attempt_cost + u128::from(greatest) * u128::from(rerun_weight), *amount))
        });
        Some(costs.min().map_or(greatest, |(_, amount)| amount))
    }
}

/// Rounds `amount` up to the upper bound of its histogram bucket.
fn round_up(amount: u64) -> u64 {
    let step = 1 << (amount.max(8).ilog2() - 3);
    amount.div_ceil(step).saturating_mul(step)
}

/// How many tasks must succeed before their usage determines the allocation.
const TASKS_MIN: u64 = 5;
/// The shortest run time for which the measured CPU usage is meaningful.
const MEASURABLE_MS: u64 = 1_000;
/// CPU usage above a whole core count that is ignored, in thousandths of a core. This allows for
/// mostly idle helper threads.
const CORES_TOLERANCE: u64 = 250;

#[cfg(test)]
mod tests {
    use super::*;
    use muster_proto::Span;

    const MIB: u64 = 1 << 20;

    /// Builds a usage from entries of `(task count, memory in MiB, run time in seconds)`.
    fn usage(tasks: &[(u64, u64, u64)]) -> CategoryUsage {
        let mut usage = CategoryUsage::default();
        for (count, mib, seconds) in tasks {
            for _ in 0..*count {
                usage.add(&ResourceUsage {
                    wall: Span::secs(*seconds),
                    cpu: Span::secs(*seconds),
                    rss_bytes_max: mib * MIB,
                    ..ResourceUsage::default()
                });
            }
        }
        usage
    }

    fn memory(usage: &CategoryUsage, mode: AllocationMode, requested: u64) -> u64 {
        let requested = Resources { memory_bytes: requested * MIB, ..Resources::cores(1) };
        usage.allocation(mode, &requested).memory_bytes / MIB
    }

    #[test]
    fn few_large_tasks_do_not_determine_the_allocation() {
        // 95 tasks of 100 MiB and 5 of 2 000 MiB, which the histogram rounds up to 104 and 2 048. A
        // request of 0 means no limit.
        let usage = usage(&[(95, 100, 60), (5, 2_000, 60)]);
        assert_eq!(memory(&usage, AllocationMode::Max, 0), 2_048);
        assert_eq!(memory(&usage, AllocationMode::MinWaste, 0), 104);
        assert_eq!(memory(&usage, AllocationMode::MaxThroughput, 0), 104);
    }

    #[test]
    fn long_tasks_count_for_waste_and_not_for_throughput() {
        // 30% of the tasks are large, and run a hundred times as long. 400 MiB rounds up to 416.
        let usage = usage(&[(70, 100, 10), (30, 400, 1_000)]);
        assert_eq!(memory(&usage, AllocationMode::MinWaste, 0), 416);
        assert_eq!(memory(&usage, AllocationMode::MaxThroughput, 0), 104);
    }

    #[test]
    fn memory_is_capped_by_the_request_and_cores_follow_usage() {
        let mut usage = usage(&[(5, 300, 10)]);
        assert_eq!(memory(&usage, AllocationMode::Max, 200), 200);
        assert_eq!(usage.allocation(AllocationMode::Max, &Resources::cores(4)).cores_milli, 1_000);
        // So far every task has used one core. This task uses 3.5 cores, which rounds up to 4.
        usage.add(&ResourceUsage {
            wall: Span::secs(10),
            cpu: Span::secs(35),
            ..ResourceUsage::default()
        });
        assert_eq!(usage.allocation(AllocationMode::Max, &Resources::cores(1)).cores_milli, 4_000);
    }

    #[test]
    fn allocations_are_chosen_anew_when_the_number_of_tasks_has_doubled() {
        let mut usage = CategoryUsage::default();
        let measured = ResourceUsage::default();
        let due: Vec<u64> = (1..=100).filter(|_| usage.add(&measured)).collect();
        assert_eq!(due, [5, 10, 20, 40, 80]);
    }
}
