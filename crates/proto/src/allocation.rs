//! How a task's initial resources are chosen: as submitted, or from the usage of other tasks in its
//! category.

use serde::{Deserialize, Serialize};

/// How the resources of a task's first attempt are chosen. If an attempt exceeds its resources, the
/// next attempt gets more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AllocationMode {
    /// The resources that were requested at submission.
    #[default]
    Fixed,
    /// The peak usage of any task in the same category.
    Max,
    /// The allocation that minimizes unused resources, weighted by the run times of the tasks.
    MinWaste,
    /// The allocation that lets the most tasks run concurrently, regardless of their run times.
    MaxThroughput,
}

impl AllocationMode {
    /// Every mode with its name at the command line.
    pub const ALL: [(AllocationMode, &'static str); 4] = [
        (AllocationMode::Fixed, "fixed"),
        (AllocationMode::Max, "max"),
        (AllocationMode::MinWaste, "min-waste"),
        (AllocationMode::MaxThroughput, "max-throughput"),
    ];

    /// Returns the mode with this name.
    pub fn named(name: &str) -> Option<AllocationMode> {
        let known = AllocationMode::ALL.into_iter();
        let mut known = known.filter(|(_, known)| *known == name);
        known.next().map(|(mode, _)| mode)
    }

    /// Returns the mode's name on the command line.
    pub fn name(self) -> &'static str {
        AllocationMode::ALL[self as usize].1
    }
}
