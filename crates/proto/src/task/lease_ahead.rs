//! Leasing ahead: sending a task to a site before its predecessors have finished, so that the site
//! can continue a chain of tasks without the master (guarantee F8).
//!
//! Suppose that task B reads the output of task A. The site's foreman starts B as soon as A has
//! finished there. But the master may accept another attempt of A, with different output. To detect
//! this, foreman and master each compute a checksum of the predecessor results, called the basis.
//! The master accepts B's result only if the checksums match. A recorded result therefore always
//! derives from the recorded outputs of its predecessors (guarantee M10).

use serde::{Deserialize, Serialize};

use crate::limits::PREDECESSORS_AHEAD_MAX;
use crate::outcome::RunResult;
use crate::rng::mix;
use crate::{AttemptNo, TaskId};

/// The state of a task that was leased ahead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseAhead {
    /// The last attempt that was leased ahead. All earlier attempts were leased ahead too.
    pub attempt_no: AttemptNo,
    /// The predecessors whose results are still awaited.
    pub awaited: Vec<TaskId>,
    /// The checksum of the predecessors' results so far. Covers only predecessors that were
    /// unfinished when the task was first leased ahead.
    pub basis: Basis,
}

/// An order-independent checksum of the predecessors' results that an attempt used.
///
/// The default value means no results. The checksum is part of the wire and journal formats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Basis(pub u64);

impl LeaseAhead {
    /// An upper bound on the encoded size in bytes.
    pub const WEIGHT: usize = 5 * PREDECESSORS_AHEAD_MAX + 48;

    /// Stops waiting for a predecessor, and adds its result to the checksum. `run_result` is `None`
    /// if the predecessor ended without running.
    pub fn follow(&mut self, task: TaskId, run_result: Option<(AttemptNo, &RunResult)>) {
        self.awaited.retain(|awaited| *awaited != task);
        let result_checksum =
            run_result.map_or(0, |(attempt_no, result)| checksum(attempt_no, result));
        // Addition makes the checksum independent of the order in which predecessors finish.
        self.basis.0 = self.basis.0.wrapping_add(mix(mix(task.0) ^ result_checksum));
    }
}

/// Hashes an attempt and its outputs. Includes the worker's name, because one attempt may run on
/// two workers: a speculative copy of a slow task keeps its attempt number.
fn checksum(attempt_no: AttemptNo, result: &RunResult) -> u64 {
    let hash_bytes = |sum: u64, bytes: &[u8]| {
        let start = mix(sum ^ bytes.len() as u64);
        bytes.iter().fold(start, |sum, byte| mix(sum ^ u64::from(*byte)))
    };
    let attempt = u64::from(attempt_no.epoch.0) << 32 | u64::from(attempt_no.n);
    let attempt_hash = hash_bytes(mix(attempt) ^ result.basis.0, result.worker.as_bytes());
    result.outputs.iter().fold(attempt_hash, |sum, output| {
        let name_hash = hash_bytes(sum, output.name.as_str().as_bytes());
        hash_bytes(name_hash, &output.file.digest.0)
    })
}
