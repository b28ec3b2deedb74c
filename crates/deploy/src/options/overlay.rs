//! The option `--overlay` of workers and pools.

use clap::ValueEnum;
use muster_node::task_runner::Overlay;

/// When tasks of an ordinary user's worker get a user namespace.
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
    pub fn when(self) -> Overlay {
        match self {
            OverlayName::Auto => Overlay::Auto,
            OverlayName::Always => Overlay::Always,
            OverlayName::Never => Overlay::Never,
        }
    }

    /// Returns the option of a pool's workers, unless this is their default.
    pub fn worker_option(self) -> Option<String> {
        let value = self
            .to_possible_value()
            .filter(|_| self != OverlayName::Auto)?;
        Some(format!("--overlay={}", value.get_name()))
    }
}
