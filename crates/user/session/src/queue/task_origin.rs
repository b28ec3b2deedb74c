//! Remembers what a queue's task has seen at its submit, so that its delivery can tell later edits
//! and the results of concurrent tasks from older files.

use std::sync::Arc;

use muster_host::clock::wall_ms;
use muster_plan::destinations::OutputDestination;
use muster_proto::task::TaskBody;
use muster_proto::task_set::TaskRange;
use muster_study::file_time::end_of_ms;

use crate::places::origin::{FileAtSubmit, TaskOrigin};

/// The circumstances of a task's submit.
#[derive(Clone, Debug, Default)]
pub struct StateAtSubmit {
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// The state of each destination. Empty if an earlier process has submitted the task.
    pub files: Vec<FileAtSubmit>,
    /// The tasks that the task waits for, by their ids at the master.
    pub predecessors: Vec<TaskRange>,
}

impl StateAtSubmit {
    pub fn now(destinations: &[OutputDestination]) -> StateAtSubmit {
        let paths = destinations.iter().map(|destination| destination.path.as_deref());
        StateAtSubmit {
            at_ms: wall_ms(),
            files: paths
                .map(|path| path.map_or(FileAtSubmit::Missing, FileAtSubmit::read))
                .collect(),
            predecessors: Vec::new(),
        }
    }

    /// Completes the `origin` of a task, which is empty unless the task belongs to a map.
    pub fn add_to(self, origin: &mut TaskOrigin, destinations: &[OutputDestination]) {
        let source = Arc::make_mut(&mut origin.source);
        source.predecessors.extend(self.predecessors);
        if source.row.is_none() {
            source.submitted_ms = self.at_ms;
        }
        let files = destinations.iter().zip(self.files);
        origin.destinations =
            files.filter_map(|(output, file)| Some((output.path.clone()?, file))).collect();
        origin.submitted = Some(end_of_ms(self.at_ms));
    }
}

/// Returns the predecessors of a task whose dependencies are resolved.
pub(super) fn predecessors_of(body: &TaskBody) -> Vec<TaskRange> {
    body.dependencies.iter().map(|dependency| (dependency.first, dependency.last)).collect()
}
