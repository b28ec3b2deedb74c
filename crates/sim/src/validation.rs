//! Workloads that are both run on real processes and simulated, to measure the simulator's error.
//!
//! A [`Workload`] says what the tasks do, [`WorkloadTasks`] are the tasks as submitted, and a
//! [`Model`] simulates the same tasks with parameters measured on the host ([`HostParameters`]).
//! Running them for real, and measuring, is the caller's part.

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

/// Returns the mean time from the first submit of a run to the outcomes of each category. Unlike the
/// makespan, it depends on the order of service. Each task has its category, and the seconds of its
/// submit and its outcome.
pub fn mean_ends_s<'a>(
    tasks: impl Iterator<Item = (&'a str, Range<f64>)>,
) -> BTreeMap<String, f64> {
    let (mut began_s, mut sums) = (f64::MAX, BTreeMap::<&str, (f64, f64)>::new());
    for (category, times) in tasks {
        began_s = began_s.min(times.start);
        let (sum, count) = sums.entry(category).or_default();
        (*sum, *count) = (*sum + times.end, *count + 1.0);
    }
    sums.into_iter()
        .map(|(category, (sum, count))| (category.to_owned(), sum / count - began_s))
        .collect()
}
