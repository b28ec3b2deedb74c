//! How a task's initial resources are chosen: as submitted, or from the usage of other tasks in its
//! category.

use serde::{Deserialize, Serialize};

/// The way in which the resources of a task's first attempt are chosen. One that exceeds them is followed by another with more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AllocationMode {
    /// Those that its submit says.
    #[default]
    Fixed,
    /// The most that any task of its category has used.
    Max,
    /// Those with which the least resources are occupied and not used, for as long as tasks take.
    MinWaste,
    /// Those with which the most tasks run at once, short and long ones alike.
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

    /// Its name at the command line.
    pub fn name(self) -> &'static str {
        AllocationMode::ALL[self as usize].1
    }
}
