//! Identifiers: numbers with a type of their own, so that they cannot be mixed up.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Declares an identifier: a number with an order, and a prefix for display.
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
    /// A master's queue: drawn at random when its journal is made, constant for the life of that journal.
    MasterId(u64), "m"
);
id!(
    /// One start of a master, drawn at random. A task is identified by its number and by the
    /// incarnation that issued the number.
    Incarnation(u64), "i"
);
id!(
    /// A task of one master, numbered from 1 in order of submission. A restore skips numbers.
    TaskId(u64), "t"
);
id!(
    /// The number of a template, given by its master and never used twice.
    TemplateId(u32), "k"
);
id!(
    /// Orders the starts of a master. A higher epoch fences a lower one, and each restart adds one.
    Epoch(u32), "e"
);
id!(
    /// A connection of a process, numbered by that process.
    LinkId(u32), "l"
);
id!(
    /// The position of a record in a journal, counted from 1; `Lsn(0)` is before the first.
    Lsn(u64), "j"
);

id!(
    /// One state directory of a master. A copy of the directory has another number.
    CopyId(u64), "c"
);
id!(
    /// One replication stream from a primary to a standby, beginning with a snapshot; drawn at
    /// random.
    MirrorId(u64), "r"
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

/// An attempt at a task. A comparison shows which of two attempts is the later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AttemptId {
    pub key: TaskKey,
    #[serde(rename = "round")]
    pub attempt_no: AttemptNo,
}

impl AttemptId {
    /// Returns the attempt at a master's task.
    pub fn new(master: MasterId, task: TaskId, attempt_no: AttemptNo) -> Self {
        Self {
            key: TaskKey { master, task },
            attempt_no,
        }
    }
}

impl fmt::Display for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.key, self.attempt_no)
    }
}
