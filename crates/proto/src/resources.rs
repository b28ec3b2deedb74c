//! The resources that tasks request and workers offer.

use std::fmt;

use serde::{Deserialize, Serialize};

/// An amount of each resource: either a task's request, or a worker's total capacity (its shape).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Resources {
    /// CPU cores, in thousandths.
    pub cores_milli: u32,
    /// Whole GPUs.
    pub gpus: u32,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
}

impl Resources {
    /// Returns `n` whole cores and no other resources.
    pub const fn cores(n: u32) -> Self {
        Self { cores_milli: n.saturating_mul(1_000), gpus: 0, memory_bytes: 0, disk_bytes: 0 }
    }

    /// Returns whether this request fits into `available` in every dimension.
    pub fn fits(&self, available: &Resources) -> bool {
        self.cores_milli <= available.cores_milli
            && self.gpus <= available.gpus
            && self.memory_bytes <= available.memory_bytes
            && self.disk_bytes <= available.disk_bytes
    }

    /// Returns how many copies of this request fit into `shape` at once, saturating at `u32::MAX`.
    ///
    /// An empty request is treated as filling the worker, so that the result is never unbounded.
    pub fn times_in(&self, shape: &Resources) -> u32 {
        let dimensions = [
            (u64::from(self.cores_milli), u64::from(shape.cores_milli)),
            (u64::from(self.gpus), u64::from(shape.gpus)),
            (self.memory_bytes, shape.memory_bytes),
            (self.disk_bytes, shape.disk_bytes),
        ];
        let times = dimensions
            .iter()
            .filter(|(requested, _)| *requested > 0)
            .map(|(requested, capacity)| capacity / requested)
            .min();
        u32::try_from(times.unwrap_or(1)).unwrap_or(u32::MAX)
    }

    /// Adds each resource, saturating.
    #[must_use]
    pub fn plus(&self, other: &Resources) -> Resources {
        Resources {
            cores_milli: self.cores_milli.saturating_add(other.cores_milli),
            gpus: self.gpus.saturating_add(other.gpus),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            disk_bytes: self.disk_bytes.saturating_add(other.disk_bytes),
        }
    }

    /// Returns the element-wise maximum.
    #[must_use]
    pub fn max_each(&self, other: &Resources) -> Resources {
        Resources {
            cores_milli: self.cores_milli.max(other.cores_milli),
            gpus: self.gpus.max(other.gpus),
            memory_bytes: self.memory_bytes.max(other.memory_bytes),
            disk_bytes: self.disk_bytes.max(other.disk_bytes),
        }
    }

    /// Subtracts each resource, saturating at zero.
    #[must_use]
    pub fn minus(&self, other: &Resources) -> Resources {
        Resources {
            cores_milli: self.cores_milli.saturating_sub(other.cores_milli),
            gpus: self.gpus.saturating_sub(other.gpus),
            memory_bytes: self.memory_bytes.saturating_sub(other.memory_bytes),
            disk_bytes: self.disk_bytes.saturating_sub(other.disk_bytes),
        }
    }
}

impl fmt::Display for Resources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cores={}", f64::from(self.cores_milli) / 1e3)?;
        for (name, bytes) in [("memory", self.memory_bytes), ("disk", self.disk_bytes)] {
            if bytes > 0 {
                write!(f, " {name}={}MiB", bytes >> 20)?;
            }
        }
        if self.gpus > 0 {
            write!(f, " gpus={}", self.gpus)?;
        }
        Ok(())
    }
}
