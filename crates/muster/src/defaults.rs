//! Defaults that several commands share.

/// The port of a foreman, next to the master's.
pub const FOREMAN_PORT: u16 = 9124;

/// The default size limit of a file cache. Files that tasks need at the moment may exceed it.
pub const CACHE_BYTES: u64 = 50 << 30;

/// The directory for sandboxes of failed tasks, in the state directory of the user who runs the worker.
pub const KEPT_SANDBOXES: &str = "failed";
