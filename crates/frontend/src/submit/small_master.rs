//! Submits the tasks of a run in groups, after its master has refused an input for lack of space (X11).
//!
//! A group follows when the results of the one before are delivered, so that its inputs are deleted.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::time::Duration;

use muster_proto::Digest;
use muster_proto::task::{TaskBody, Template};
use muster_proto::task_set::TaskSet;

use super::send_inputs::send_inputs;
use crate::describe::ensemble::{EnsembleError, ReadableTasks};
use crate::{Client, ClientError};

/// What a run has sent to a master whose disk may be too small for all its inputs.
#[derive(Debug, Default)]
pub(super) struct InputBudget {
    /// The path of each input so far. A later task may need one that the master has deleted.
    pub paths: HashMap<Digest, PathBuf>,
    /// The tasks whose inputs may still be at the master.
    pub submitted: TaskSet,
    /// The bytes of the inputs of a group; none until an input is refused.
    pub group_bytes: Option<u64>,
}

impl InputBudget {
    /// Takes the next group from `tasks`, and sends its files when the master has room. A task whose
    /// own files are refused is returned as unreadable.
    pub async fn send_group(
        &mut self,
        client: &Client,
        template: &Template,
        tasks: &mut Vec<(u64, TaskBody)>,
    ) -> Result<ReadableTasks, ClientError> {
        client.release_files().await;
        while !self.submitted.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.submitted = client.pending(&self.submitted).await?.unwrap_or_default();
        }
        let mut count_max = usize::MAX;
        loop {
            let (mut files, mut count, mut bytes) = (BTreeMap::new(), 0, 0);
            for (_, task) in &*tasks {
                let new = task
                    .files()
                    .filter(|it| !files.contains_key(&it.file.digest));
                bytes += new.map(|it| it.file.bytes).sum::<u64>();
                if count == count_max || count > 0 && Some(bytes) >= self.group_bytes {
                    break;
                }
                files.extend(task.files().map(|it| (it.file.digest, it.file.bytes)));
                count += 1;
            }
            let digests = template
                .files()
                .map(|it| it.file.digest)
                .chain(files.keys().copied());
            let paths =
                Vec::from_iter(digests.filter_map(|it| Some((it, self.paths.get(&it)?.clone()))));
            let mut unsent = send_inputs(client, &paths, &[]).await?;
            // A single large file says nothing about the room for others. Its task is tried alone.
            let first_refused = tasks[..count]
                .iter()
                .position(|(_, task)| task.files().any(|it| unsent.contains_key(&it.file.digest)));
            if unsent.is_empty() || count <= 1 {
                let (mut group, taken) = (ReadableTasks::default(), tasks.drain(..count));
                match unsent.pop_first() {
                    None => group.tasks.extend(taken),
                    Some((_, error)) => group.unreadable.extend(
                        taken.map(|(row, _)| (row, EnsembleError::NotSent(error.to_string()))),
                    ),
                }
                return Ok(group);
            }
            if first_refused == Some(0) {
                count_max = 1;
            } else {
                // Sandboxes and results need room too, perhaps on the same disk.
                files.retain(|digest, _| !unsent.contains_key(digest));
                self.group_bytes = Some(files.values().sum::<u64>() / 4);
            }
            client.release_files().await;
        }
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(200);
