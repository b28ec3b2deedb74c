//! The size of a task, meaning its resources and time limit, and how similar sizes are grouped.
//!
//! Every task may request a different amount of memory, and looking at each distinct size would
//! make scheduling slow. Sizes are therefore rounded up to powers of two, and the sizes that round
//! to the same value form a **step**. For example, 300 MiB and 500 MiB are both in the 512 MiB
//! step. Steps are only used to look tasks up, and every task keeps its exact request.

use serde::{Deserialize, Serialize};

use crate::wire::WaitingTasks;
use crate::{Resources, Span};

/// The resources and the time that a task needs, or that a worker has left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Size {
    /// Cores, GPUs, memory and disk space.
    pub resources: Resources,
    /// Zero for a task without a time limit.
    pub time: Span,
}

impl Size {
    /// Returns the largest size in the same step. GPUs are not rounded, because they are expensive.
    #[must_use]
    pub fn step(&self) -> Size {
        let round_up = |amount: u64| match amount {
            0 => 0,
            _ => amount.checked_next_power_of_two().unwrap_or(u64::MAX),
        };
        let cores = self.resources.cores_milli.div_ceil(1_000).next_power_of_two();
        Size {
            resources: Resources {
                gpus: self.resources.gpus,
                memory_bytes: round_up(self.resources.memory_bytes),
                disk_bytes: round_up(self.resources.disk_bytes),
                ..Resources::cores(cores)
            },
            time: Span(round_up(self.time.0)),
        }
    }

    /// Whether this size is at most `other` in every dimension.
    pub fn fits(&self, other: &Size) -> bool {
        self.resources.fits(&other.resources) && self.time <= other.time
    }

    /// Returns the smallest size that both sizes fit into.
    #[must_use]
    pub fn max_each(self, other: Size) -> Size {
        Size {
            resources: self.resources.max_each(&other.resources),
            time: self.time.max(other.time),
        }
    }

    /// Returns the largest size that fits into both sizes.
    #[must_use]
    pub fn min_each(self, other: Size) -> Size {
        Size {
            // `a - (a - b)` equals `min(a, b)`, because `minus` saturates at zero.
            resources: self.resources.minus(&self.resources.minus(&other.resources)),
            time: self.time.min(other.time),
        }
    }
}

impl WaitingTasks {
    /// Returns the size of each task.
    pub fn size(&self) -> Size {
        Size { resources: self.resources, time: self.time_limit().unwrap_or_default() }
    }

    /// Returns a copy with `size`, which should be in the same step as the current size.
    #[must_use]
    pub fn with_size(&self, size: Size) -> WaitingTasks {
        WaitingTasks {
            resources: size.resources,
            // `span` is either a time limit or an estimated run time. Only a limit is replaced.
            span: self.time_limit().map_or(self.span, |_| size.time),
            ..self.clone()
        }
    }
}
