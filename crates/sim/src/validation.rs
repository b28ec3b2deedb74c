//! Workloads that are both run on real processes and simulated, to measure the simulator's error.
//!
//! A [`Workload`] describes what the tasks do, and [`WorkloadTasks`] holds the tasks to submit. A
//! [`Model`] simulates the same tasks with parameters measured on the host ([`HostParameters`]).
//! The caller takes those measurements and runs the real processes.

pub mod limit_cases;
mod model;
pub mod site_cases;
mod tasks;
pub mod wide_area;
mod workload;

use std::collections::BTreeMap;
use std::ops::Range;

pub use model::{HostParameters, MASTER, Model};
pub use tasks::{OUTPUT, WorkloadTasks, output_bytes, template};
pub use workload::{SITES, WORKERS, Workload, WorkloadFiles, WorkloadKind};

/// Returns each category's mean completion time, in seconds since the run's first submit. Unlike
/// the makespan, this depends on the order in which tasks are served.
///
/// Each item of `tasks` is a category and the range from submit time to outcome time.
pub fn mean_completion_times_s<'a>(
    tasks: impl Iterator<Item = (&'a str, Range<f64>)>,
) -> BTreeMap<String, f64> {
    let mut first_submit_s = f64::MAX;
    let mut sums = BTreeMap::<&str, (f64, f64)>::new();
    for (category, times) in tasks {
        first_submit_s = first_submit_s.min(times.start);
        let (sum, count) = sums.entry(category).or_default();
        (*sum, *count) = (*sum + times.end, *count + 1.0);
    }
    sums.into_iter()
        .map(|(category, (sum, count))| (category.to_owned(), sum / count - first_submit_s))
        .collect()
}
