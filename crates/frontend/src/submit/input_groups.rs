//! Sends the inputs of tasks in groups, after a master has refused one for lack of space (X11).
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
    /// The bytes of the inputs of a group. None until the first group has found out what fits.
    bytes_max: Option<u64>,
}

/// Tasks whose inputs are sent in groups, in order.
pub(crate) trait GroupedTasks {
    /// Iterates over the inputs of each task that count against a group.
    fn inputs(&self) -> impl Iterator<Item = impl Iterator<Item = FileRef>>;

    /// Returns all files that the first `count` tasks need.
    fn paths(&self, count: usize) -> Vec<(Digest, PathBuf)>;
}

/// The result of an attempt to send the inputs of the first tasks.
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
    ///
    /// # Errors
    /// Fails if the master cannot be reached or refuses the user.
    pub async fn send_next(
        &mut self,
        client: &Client,
        tasks: &impl GroupedTasks,
    ) -> Result<GroupUpload, ClientError> {
        let mut count_max = usize::MAX;
        loop {
            let (count, mut files) = self.select(tasks, count_max);
            let mut unsent = send_inputs(client, &tasks.paths(count), &[]).await?;
            if unsent.is_empty() || count <= 1 {
                let refused = unsent.pop_first();
                return Ok(refused.map_or(GroupUpload::Sent(count), |(_, error)| {
                    GroupUpload::FirstRefused(error)
                }));
            }
            files.retain(|digest, _| !unsent.contains_key(digest));
            let mut inputs_of_first = tasks.inputs().take(1).flatten();
            if files.is_empty() || inputs_of_first.any(|file| unsent.contains_key(&file.digest)) {
                // Other files may fit even if one large file does not, so try its task alone.
                count_max = 1;
            } else {
                // Sandboxes and results need space too, perhaps on the same disk.
                self.bytes_max = Some(files.values().sum::<u64>() / 4);
            }
            client.release_files().await;
        }
    }

    /// Returns the number of the first tasks that form a group, and the lengths of their inputs.
    fn select(
        &self,
        tasks: &impl GroupedTasks,
        count_max: usize,
    ) -> (usize, BTreeMap<Digest, u64>) {
        let (mut files, mut count, mut bytes) = (BTreeMap::new(), 0, 0);
        for inputs in tasks.inputs().take(count_max) {
            let new = Vec::from_iter(inputs.filter(|file| !files.contains_key(&file.digest)));
            bytes += new.iter().map(|file| file.bytes).sum::<u64>();
            if count > 0 && self.bytes_max.is_some_and(|bytes_max| bytes >= bytes_max) {
                break;
            }
            files.extend(new.iter().map(|file| (file.digest, file.bytes)));
            count += 1;
        }
        (count, files)
    }
}
