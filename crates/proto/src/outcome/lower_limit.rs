//! Resource limits that are lower on a worker than in the user's shell.

use std::fmt;

use crate::path::RelPath;

/// A hard limit that is lower on the worker than in the user's shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LowerLimit {
    pub kind: ProcessLimit,
    /// The limit at the worker, in the unit of its kind.
    pub value: u64,
}

/// A kernel resource limit. `Display` gives the text that follows the value, such as "open files".
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProcessLimit {
    /// `RLIMIT_CPU`.
    CpuSeconds,
    /// `RLIMIT_FSIZE`.
    FileBytes,
    /// `RLIMIT_DATA`.
    DataBytes,
    /// `RLIMIT_STACK`.
    StackBytes,
    /// `RLIMIT_CORE`.
    CoreDumpBytes,
    /// `RLIMIT_NPROC`.
    Processes,
    /// `RLIMIT_NOFILE`.
    OpenFiles,
    /// `RLIMIT_MEMLOCK`.
    LockedBytes,
    /// `RLIMIT_AS`.
    AddressSpaceBytes,
    /// A limit that this release does not know, under the worker's name for it.
    Other(RelPath),
}

impl fmt::Display for ProcessLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(crate::outcome::output_list::limit_name(self))
    }
}
