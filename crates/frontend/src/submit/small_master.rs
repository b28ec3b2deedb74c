//! Submits the tasks of a run in groups, after its master has refused an input for lack of space
//! (X11).
//!
//! Each group waits until the previous group's results are delivered, so that the master can delete
//! the previous inputs.

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;

use muster_proto::Digest;
use muster_proto::task::{FileRef, TaskBody, Template};
use muster_proto::task_set::TaskSet;

use super::input_groups::{GROUP_POLL_INTERVAL, GroupUpload, GroupedTasks, InputGroups};
use crate::describe::ensemble::{EnsembleError, ReadableTasks};
use crate::{Client, ClientError};

/// What a run has sent to a master whose disk may be too small for all its inputs.
#[derive(Debug, Default)]
pub(super) struct InputBudget {
    /// The path of each input so far. A later task may need one that the master has deleted.
    pub paths: HashMap<Digest, PathBuf>,
    /// The tasks whose inputs may still be at the master.
    pub submitted: TaskSet,
    /// None until an input is refused.
    pub groups: Option<InputGroups>,
}

impl InputBudget {
    /// Takes the next group from `tasks`, and sends its files when the master has free space. A
    /// task whose own files are refused is returned as unreadable.
    pub async fn send_group(
        &mut self,
        client: &Client,
        template: &Template,
        tasks: &mut Vec<(u64, TaskBody)>,
    ) -> Result<ReadableTasks, ClientError> {
        client.release_files().await;
        while !self.submitted.is_empty() {
            tokio::time::sleep(GROUP_POLL_INTERVAL).await;
            self.submitted = client.pending(&self.submitted).await?.unwrap_or_default();
        }
        let rows = UnsentRows {
            template,
            tasks,
            paths: &self.paths,
        };
        let groups = self.groups.get_or_insert_default();
        let mut group = ReadableTasks::default();
        match groups.send_next(client, &rows).await? {
            GroupUpload::Sent(count) => group.tasks.extend(tasks.drain(..count)),
            GroupUpload::FirstRefused(error) => {
                let (row, _) = tasks.remove(0);
                group
                    .unreadable
                    .push((row, EnsembleError::NotSent(error.to_string())));
            }
        }
        Ok(group)
    }
}

struct UnsentRows<'a> {
    template: &'a Template,
    tasks: &'a [(u64, TaskBody)],
    paths: &'a HashMap<Digest, PathBuf>,
}

impl GroupedTasks for UnsentRows<'_> {
    fn inputs(&self) -> impl Iterator<Item = impl Iterator<Item = FileRef>> {
        self.tasks
            .iter()
            .map(|(_, task)| task.files().map(|input| input.file))
    }

    fn paths(&self, count: usize) -> Vec<(Digest, PathBuf)> {
        let own = self.tasks[..count]
            .iter()
            .flat_map(|(_, task)| task.files());
        let digests = self
            .template
            .files()
            .chain(own)
            .map(|input| input.file.digest);
        let with_path = |digest| Some((digest, self.paths.get(&digest)?.clone()));
        BTreeSet::from_iter(digests)
            .into_iter()
            .filter_map(with_path)
            .collect()
    }
}
