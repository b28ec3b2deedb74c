//! Checkpoints: what an interrupted task has saved goes to its next attempt.
//!
//! A program that saves its state ends with [`GO_ON`] to be started again, or is told to exit because its worker leaves. The files of
//! that attempt become inputs of the task, in the place of earlier ones, and the task runs again without being charged.

use muster_proto::limits::FILES_PER_TASK_MAX;
use muster_proto::outcome::{Failure, ReturnedFile, RunResult};
use muster_proto::task::{GO_ON, InputFile, InputKind, OutputLocation};
use muster_proto::{HERE, RelPath, TaskId};

use crate::{Effect, Master, MasterEvent};

impl Master {
    /// Whether the result of an attempt only interrupts its task.
    pub(crate) fn is_interruption(&self, task: TaskId, ran: &RunResult) -> bool {
        let open = self.state.open.get(&task);
        let shared = open.and_then(|open| self.state.templates.get(&open.template));
        let saves = shared.is_some_and(|shared| shared.template.checkpoint);
        // A user who cancels the task wants what it has saved.
        saves
            && !self.cancellations.is_stopping(task)
            && matches!(ran.result, Err(Failure::Exit(GO_ON) | Failure::Cancelled))
    }

    /// Records what interrupted tasks have saved, and puts these back into their queues.
    pub(crate) fn continue_tasks(&mut self, out: &mut Vec<Effect>) {
        for (task, saved) in std::mem::take(&mut self.interrupted) {
            let Some(open) = self.state.open.get(&task) else {
                continue;
            };
            let has_room = open.body.inputs.len() + saved.len() <= FILES_PER_TASK_MAX;
            if has_room && !saved.is_empty() {
                self.record_before_assignments(MasterEvent::Continued(task, saved), out);
            }
            self.requeue(task, None);
        }
    }
}

/// Returns the files of an attempt as inputs of the next.
pub(crate) fn saved_files(ran: &RunResult) -> Vec<InputFile> {
    let input = |output: &ReturnedFile| {
        let (name, kind) = match output.location {
            OutputLocation::Master if output.executable => {
                (output.name.clone(), InputKind::Program)
            }
            OutputLocation::Master => (output.name.clone(), InputKind::Data),
            OutputLocation::Attributed(attributes) => {
                (output.name.clone(), InputKind::File(attributes))
            }
            OutputLocation::Packed => (RelPath::new(HERE).ok()?, InputKind::Archive),
            OutputLocation::Site
            | OutputLocation::Unnamed
            | OutputLocation::Special
            | OutputLocation::LowerLimit => return None,
        };
        let file = output.file;
        Some(InputFile { name, file, kind })
    };
    ran.outputs.iter().filter_map(input).collect()
}
