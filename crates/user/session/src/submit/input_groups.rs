//! Uploads task inputs in groups after a master has run out of disk space, so that work continues
//! as long as each task's own files fit (guarantee X11).
//!
//! The caller submits a group, and asks for the next when its tasks have ended. By then the master
//! has deleted their inputs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use muster_proto::Digest;
use muster_proto::task::FileRef;

use super::send_inputs::send_inputs;
use crate::{Client, ClientError};

/// The polling interval while waiting for the tasks of a group to end.
pub(crate) const GROUP_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Estimates from rejected uploads how many bytes of input a master can store.
#[derive(Debug, Default)]
pub(crate) struct InputGroups {
    /// Maximum total input size of a group. `None` until a rejected upload has shown how much fits.
    bytes_max: Option<u64>,
}

/// Tasks whose inputs are sent in groups, in order.
pub(crate) trait GroupedTasks {
    /// Yields, for each task, the inputs that count towards a group's size.
    fn inputs(&self) -> impl Iterator<Item = impl Iterator<Item = FileRef>>;

    /// Returns all files that the first `count` tasks need.
    fn paths(&self, count: usize) -> Vec<(Digest, PathBuf)>;
}

/// The result of uploading the next group.
#[derive(Debug)]
pub(crate) enum GroupUpload {
    /// The inputs of this many tasks were uploaded.
    Sent(usize),
    /// An input of the first task cannot be sent, even alone.
    FirstRefused(ClientError),
}

impl InputGroups {
    /// Uploads the inputs of as many leading tasks as possible while leaving space for their
    /// results.
    pub async fn send_next(
        &mut self,
        client: &Client,
        tasks: &impl GroupedTasks,
    ) -> Result<GroupUpload, ClientError> {
        let mut count_max = usize::MAX;
        loop {
            let (count, mut files) = self.select(tasks, count_max);
            let mut failures = send_inputs(client, &tasks.paths(count), &[]).await?;
            if failures.is_empty() || count <= 1 {
                let first_failure = failures.pop_first();
                return Ok(first_failure.map_or(GroupUpload::Sent(count), |(_, error)| {
                    GroupUpload::FirstRefused(error)
                }));
            }
            // Keep only the files that fitted.
            files.retain(|digest, _| !failures.contains_key(digest));
            let mut first_task_inputs = tasks.inputs().take(1).flatten();
            if files.is_empty() || first_task_inputs.any(|file| failures.contains_key(&file.digest))
            {
                // The first task may be the only one that is too large, so try it alone.
                count_max = 1;
            } else {
                // Use a quarter of what fitted, because sandboxes and results may need space on the
                // same disk.
                self.bytes_max = Some(files.values().sum::<u64>() / 4);
            }
            // Let the master delete what was uploaded, before the smaller group is tried.
            client.release_files().await;
        }
    }

    /// Returns how many leading tasks form the next group, and the sizes of their inputs.
    fn select(
        &self,
        tasks: &impl GroupedTasks,
        count_max: usize,
    ) -> (usize, BTreeMap<Digest, u64>) {
        let mut files = BTreeMap::new();
        let mut count = 0;
        let mut bytes = 0;
        for inputs in tasks.inputs().take(count_max) {
            let new_files = Vec::from_iter(inputs.filter(|file| !files.contains_key(&file.digest)));
            bytes += new_files.iter().map(|file| file.bytes).sum::<u64>();
            if count > 0 && self.bytes_max.is_some_and(|bytes_max| bytes >= bytes_max) {
                break;
            }
            files.extend(new_files.iter().map(|file| (file.digest, file.bytes)));
            count += 1;
        }
        (count, files)
    }
}
