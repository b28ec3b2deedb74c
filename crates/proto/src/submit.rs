//! Types that describe a submit.
//!
//! A submit's tasks come from an ensemble, a table of parameters with one row per task.

use serde::{Deserialize, Serialize};

use crate::ids::TaskId;
use crate::task_set::TaskRange;

/// Identifies one of a person's submits. The client chooses the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SubmitKey(pub [u8; 16]);

/// A signature that a client attaches to data which the master stores for it. When the data comes
/// back, the client can verify that the master has not forged it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature(pub [u8; 16]);

/// The directory that receives the outputs of a task. The paths are encoded with
/// [`crate::os_text`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputDir {
    /// The absolute working directory of the submit.
    pub base: String,
    /// The directory as it was given: absolute, or relative to `base`. Empty if none was given.
    pub path: String,
    /// The submitting computer's signature of `base` and `path`. A client writes to an absolute
    /// path only if that same client signed the path.
    pub signature: Signature,
}

impl OutputDir {
    /// Returns an upper bound on the encoded size in bytes.
    pub fn weight(&self) -> usize {
        self.base.len() + self.path.len() + 48
    }
}

/// Tells the master which ensemble rows a client is submitting. For example, `row` 10 and `count` 3
/// mean that the next three tasks in the frame come from rows 10, 11 and 12.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rows {
    /// The first row, counted from 0.
    pub row: u64,
    /// The number of rows; at least one.
    pub count: u32,
    /// A digest by which the client recognises these tasks later. 0 if there is none.
    pub digest: u64,
}

/// A range of consecutive tasks that come from consecutive ensemble rows, such as tasks 101 to 103
/// from rows 10 to 12.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowRange {
    pub first: TaskId,
    /// The row of `first`, counted from 0.
    pub row: u64,
    /// The number of tasks; at least one.
    pub count: u64,
    /// See [`Rows::digest`]. Ranges with a nonzero digest are never joined.
    pub digest: u64,
}

impl RowRange {
    /// Returns the first and last task.
    pub fn range(&self) -> TaskRange {
        (self.first, TaskId(self.first.0.saturating_add(self.count.saturating_sub(1))))
    }

    /// Returns the row of a task, or `None` if the task is outside this range.
    pub fn row_of(&self, task: TaskId) -> Option<u64> {
        let offset = task.0.checked_sub(self.first.0).filter(|distance| *distance < self.count)?;
        self.row.checked_add(offset)
    }

    /// Appends `next` if it directly continues this range. Returns whether it was appended.
    pub fn join(&mut self, next: RowRange) -> bool {
        let continues = (self.digest, next.digest) == (0, 0)
            && self.first.0.checked_add(self.count) == Some(next.first.0)
            && self.row.checked_add(self.count) == Some(next.row);
        if continues {
            self.count += next.count;
        }
        continues
    }
}
