//! Idempotency keys, by which a restarted application finds its earlier tasks at a master. Each key
//! has one result, even across restarts (guarantee U3).

use serde::{Deserialize, Serialize};

use crate::ids::TaskId;

/// A task's idempotency key, with digests that show whether the task has changed. The digests do
/// not cover input files, which the master compares itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkKey {
    /// The digest of the application's key string and the task's category. Each person has a
    /// separate key namespace.
    pub name: [u8; 16],
    /// The digest of the command, the variables, the outputs and the software.
    pub identity: u64,
    /// The digest of all other options. A difference matters only if the existing task with this
    /// key has not finished.
    pub options: u64,
}

/// The reply to a submit with keys, sent once its tasks are durable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyedTasks {
    /// The sequence number of the submit.
    pub sequence: u64,
    /// For each key, the existing task that was reused or the new task.
    pub tasks: Vec<TaskId>,
}

/// Releases the keys of tasks whose results the sender has consumed. The reply is [`KeysReleased`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseKeys {
    /// The finished tasks whose keys are released. The tasks are marked as delivered.
    pub tasks: Vec<TaskId>,
    /// Whether to also release the keys of the sender's other delivered tasks.
    pub includes_delivered: bool,
}

/// The reply to [`ReleaseKeys`], sent once the release is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysReleased {}
