//! The keys by which a restarted application finds its tasks at a master (U3).

use serde::{Deserialize, Serialize};

use crate::ids::TaskId;

/// The key of a submitted task, with the client's digests of the task. The master compares the
/// inputs itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkKey {
    /// The digest of the key and the category. Each person has a separate key namespace.
    pub name: [u8; 16],
    /// The digest of the command, the variables, the outputs and the software.
    pub identity: u64,
    /// The digest of all other options. They matter only while the earlier task is open.
    pub options: u64,
}

/// The reply to a submit with keys, when its tasks are durable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyedTasks {
    /// The submit's sequence.
    pub sequence: u64,
    /// The task of each key: an earlier one, or a new one.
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

/// The reply to [`ReleaseKeys`], when the release is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysReleased {}
