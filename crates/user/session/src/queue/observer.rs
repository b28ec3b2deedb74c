//! Turns the events of a [`Delivery`](crate::run::Delivery) into the tasks that an application
//! takes from its queue.

use std::collections::HashMap;
use std::sync::Arc;

use muster_plan::destinations::OutputDestination;
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::outcome::OutcomeKind;
use muster_transfer::store_handle::blocking;

use super::notes::print_message;
use super::outcome::{DownloadedFiles, EndedTask, QueueTaskRecord, list_files};
use super::{QueueState, TaskError};
use crate::receive::download::TaskStreams;
use crate::run::{DeliveredTask, KeptAt, RunEvent, RunObserver};
use crate::{Client, StreamContents};

/// Observes the delivery of one batch of outcomes.
pub(super) struct QueueObserver<'a> {
    client: &'a Client,
    state: &'a QueueState,
    /// The record and the declared outputs of each task that has yet to be delivered.
    pub expected: HashMap<TaskId, (QueueTaskRecord, Arc<[OutputDestination]>)>,
    ended: Vec<EndedTask>,
    /// A warning that goes with the next task.
    restore_warning: Option<String>,
}

impl<'a> QueueObserver<'a> {
    pub fn new(client: &'a Client, state: &'a QueueState) -> QueueObserver<'a> {
        QueueObserver {
            client,
            state,
            expected: HashMap::new(),
            ended: Vec::new(),
            restore_warning: None,
        }
    }

    /// Returns the delivered tasks. Their stdout and stderr are detached from the queue's
    /// directory, because the application may read them after the directory has been removed.
    pub async fn finish(mut self) -> Vec<EndedTask> {
        for task in &mut self.ended {
            for stream in [&mut task.downloaded.stdout, &mut task.downloaded.stderr] {
                if matches!(stream, StreamContents::File(_)) {
                    let downloaded = std::mem::take(stream);
                    match blocking(move || Ok(downloaded.into_spooled())).await {
                        Ok(spooled) => *stream = spooled,
                        Err(error) => {
                            let code = task.error.as_ref().map_or(0, TaskError::code);
                            task.error =
                                Some(TaskError::NotDownloaded { cause: error.to_string(), code });
                        }
                    }
                }
            }
        }
        self.ended
    }

    fn add(&mut self, delivered: &DeliveredTask<'_>, streams: TaskStreams) {
        let outcome = delivered.outcome;
        let id = delivered.outcome.task;
        let Some((record, declared_outputs)) = self.expected.remove(&id) else {
            return;
        };
        let mut files = match &outcome.kind {
            OutcomeKind::Ran { ran, .. } => list_files(ran, &declared_outputs, streams),
            OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => DownloadedFiles::default(),
        };
        files.renamed =
            delivered.renamed.iter().filter(|result| result.task == id).cloned().collect();
        let actual_paths: HashMap<_, _> =
            files.renamed.iter().map(|result| (&result.requested_path, &result.path)).collect();
        for path in files.outputs.iter_mut().filter_map(|output| output.path.as_mut()) {
            if let Some(actual) = actual_paths.get(path) {
                path.clone_from(actual);
            }
        }
        files.error = delivered.conflict().map(ToString::to_string).or(files.error);
        if let Some((file, kept_at)) = &delivered.unplaced {
            let cause = format!("{}: {}", file.path.display(), file.error);
            files.error = Some(match kept_at {
                KeptAt::Nowhere => cause,
                KeptAt::Directory(dir) => {
                    format!("{cause}; the result is kept in {}", dir.display())
                }
                KeptAt::Master => format!(
                    "{cause}; the master keeps the result, and `muster wait {}` tries again",
                    id.0
                ),
            });
        }
        self.state.set_left_at_master(id, matches!(delivered.unplaced, Some((_, KeptAt::Master))));
        self.state.notes.add(record.number, outcome);
        let mut task = EndedTask::with_outcome(record, outcome, files);
        if let Some(producer) = self.client.find_diverged(id, &task.record.producers) {
            task.error.get_or_insert(TaskError::InputUnreadable(format!(
                "after a restore, the output of {producer} differs from the results that this script has received; submit the task again"
            )));
        }
        let renamed = delivered.renamed.first();
        let warnings =
            [task.warning.take(), self.restore_warning.take(), renamed.map(ToString::to_string)];
        task.warning = warnings.into_iter().flatten().reduce(|all, next| all + "; " + &next);
        self.ended.push(task);
    }
}

impl RunObserver for QueueObserver<'_> {
    fn observe(&mut self, event: RunEvent<'_>) -> Result<(), CommandError> {
        match event {
            RunEvent::Ended(task, streams) => self.add(task, streams),
            RunEvent::Diverged(warning) => self.restore_warning = Some(warning),
            RunEvent::Warning(warning) if !self.state.notes.is_silent() => {
                print_message(&format!("warning: {warning}"))
            }
            RunEvent::Warning(_)
            | RunEvent::Note(_)
            | RunEvent::Unreadable(..)
            | RunEvent::CollectedElsewhere(_)
            | RunEvent::Flush => {}
        }
        Ok(())
    }
}
