//! Newtypes for numeric identifiers.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Declares an ordered numeric identifier that is displayed with a prefix.
macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty), $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

id!(
    /// Identifies a master's queue. Chosen at random when the journal is created, and kept across
    /// restarts.
    MasterId(u64),
    "m"
);
id!(
    /// A random id that a master chooses each time it starts. Two copies of a master's state may
    /// issue the same `TaskId`, so a task is unambiguous only together with the incarnation that
    /// issued its id.
    Incarnation(u64),
    "i"
);
id!(
    /// Identifies a task within one master. Tasks are numbered from 1 in order of submission. A
    /// master that is restored from a backup skips some numbers.
    TaskId(u64),
    "t"
);
id!(
    /// Identifies a template within one master. Never reused.
    TemplateId(u32),
    "k"
);
id!(
    /// A counter that increases each time a master starts. A higher epoch fences a lower one.
    Epoch(u32),
    "e"
);
id!(
    /// Identifies a connection within one process.
    LinkId(u32),
    "l"
);
id!(
    /// A log sequence number: the position of a journal record, starting at 1. `Lsn(0)` precedes
    /// all records.
    Lsn(u64),
    "j"
);

id!(
    /// Identifies one copy of a master's state directory. The original and each copy have different
    /// ids.
    CopyId(u64),
    "c"
);
id!(
    /// A random id for one stream that mirrors a primary master's state to its standby. Each stream
    /// begins with a snapshot.
    MirrorId(u64),
    "r"
);

/// Identifies a task across masters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TaskKey {
    pub master: MasterId,
    pub task: TaskId,
}

impl fmt::Display for TaskKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}/{}", self.master.0, self.task)
    }
}

/// The number of an attempt at a task: ordered first by the master's epoch, then by the number within it.
///
/// Displayed as `epoch.n`, as in `MUSTER_ATTEMPT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AttemptNo {
    /// The epoch of the master that leased the attempt.
    pub epoch: Epoch,
    /// Counted from 1 within the epoch.
    pub n: u32,
}

impl fmt::Display for AttemptNo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch.0, self.n)
    }
}

/// Identifies one execution of a task. Later attempts at the same task compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AttemptId {
    pub key: TaskKey,
    #[serde(rename = "round")]
    pub attempt_no: AttemptNo,
}

impl AttemptId {
    pub fn new(master: MasterId, task: TaskId, attempt_no: AttemptNo) -> Self {
        Self { key: TaskKey { master, task }, attempt_no }
    }
}

impl fmt::Display for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.key, self.attempt_no)
    }
}
