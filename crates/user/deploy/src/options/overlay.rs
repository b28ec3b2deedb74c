//! The `--overlay` option of workers and pools, which lets tasks share one copy of large inputs.

use clap::ValueEnum;
use muster_node::task_runner::Overlay;

/// When tasks share their inputs. On a worker that does not run as root, sharing puts the task in a
/// user namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OverlayName {
    /// Share inputs if one copy per slot would not fit in the cache or on the disk
    Auto,
    /// Share inputs for every task that has large inputs
    Always,
    /// Each slot has its own copy
    Never,
}

impl OverlayName {
    pub fn to_overlay(self) -> Overlay {
        match self {
            OverlayName::Auto => Overlay::Auto,
            OverlayName::Always => Overlay::Always,
            OverlayName::Never => Overlay::Never,
        }
    }

    /// Returns the `--overlay` argument for a pool's workers, or `None` for `auto`, which is their
    /// default.
    pub fn worker_option(self) -> Option<String> {
        let value = self.to_possible_value().filter(|_| self != OverlayName::Auto)?;
        Some(format!("--overlay={}", value.get_name()))
    }
}
