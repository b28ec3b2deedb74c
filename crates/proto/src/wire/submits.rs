//! Frames with which users look up their own submits. Also defines `CallingTask`, for clients that
//! run inside a task.

use serde::{Deserialize, Serialize};

use crate::submit::{RowRange, SubmitKey};
use crate::tagged_fields;
use crate::task_set::TaskRange;

/// Asks for one of the sender's own submits. The reply is [`SubmitInfo`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuerySubmit {
    /// The submit's key. `None` selects the first submit that has a task in `range`.
    pub key: Option<SubmitKey>,
    /// The range of task ids to report on.
    pub range: TaskRange,
}

/// The reply to [`QuerySubmit`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubmitInfo {
    /// None if the master knows no such submit.
    pub record: Option<SubmitRecord>,
}

/// A master's record of a submit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubmitRecord {
    /// The key that the client chose for the submit.
    pub key: SubmitKey,
    /// When the submit began, in milliseconds since 1970.
    pub at_ms: u64,
    /// The opaque bytes that the client stored with the submit.
    pub note: Vec<u8>,
    /// The submit's tasks, as ranges of consecutive ids. Only ranges that overlap the query are
    /// listed, up to `limits::BATCH_MAX`.
    pub runs: Vec<RowRange>,
}

tagged_fields!(SubmitRecord { fixed: [key, at_ms, note, runs], required: [], ignorable: [] });

/// Tells the master that the client is itself running inside a task. That task occupies a slot
/// while the client waits for results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallingTask {
    /// The task, which may belong to another master.
    pub key: crate::TaskKey,
}
