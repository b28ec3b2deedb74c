//! Submits a run's tasks in groups after the master has run out of disk space, so that work
//! continues as long as each task's own files fit (guarantee X11).
//!
//! Each group waits until the previous group's results are delivered, so that the master can delete
//! the previous inputs.

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;

use muster_plan::ensemble::{EnsembleError, ReadableTasks};
use muster_proto::Digest;
use muster_proto::task::{FileRef, TaskBody, Template};
use muster_proto::task_set::TaskSet;

use super::input_groups::{GROUP_POLL_INTERVAL, GroupUpload, GroupedTasks, InputGroups};
use crate::{Client, ClientError};

/// Tracks a run's uploads, in case the master's disk is too small for all of them at once.
#[derive(Debug, Default)]
pub(super) struct InputBudget {
    /// The path of every input so far, because a later task may need a file that the master has
    /// since deleted.
    pub paths: HashMap<Digest, PathBuf>,
    /// The tasks whose inputs may still be at the master.
    pub submitted: TaskSet,
    /// `None` until the master first rejects an input for lack of space.
    pub groups: Option<InputGroups>,
}

impl InputBudget {
    /// Waits for the previous group to finish, then takes the next group from `tasks` and uploads
    /// its files, including the shared files in `template`. Each task is paired with its position
    /// among the tasks to submit.
    ///
    /// Returns the group. If the first task's files alone are too large for the master, the group
    /// has only that task, and lists it under `unreadable`.
    pub async fn send_group(
        &mut self,
        client: &Client,
        template: &Template,
        tasks: &mut Vec<(u64, TaskBody)>,
    ) -> Result<ReadableTasks, ClientError> {
        client.release_files().await;
        while !self.submitted.is_empty() {
            tokio::time::sleep(GROUP_POLL_INTERVAL).await;
            self.submitted = client.pending(&self.submitted).await?;
        }
        let rows = UnsentRows { template, tasks, paths: &self.paths };
        let groups = self.groups.get_or_insert_default();
        let mut group = ReadableTasks::default();
        match groups.send_next(client, &rows).await? {
            GroupUpload::Sent(count) => group.tasks.extend(tasks.drain(..count)),
            GroupUpload::FirstRefused(error) => {
                let (position, _) = tasks.remove(0);
                group.unreadable.push((position, EnsembleError::NotSent(error.to_string())));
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
        self.tasks.iter().map(|(_, task)| task.files().map(|input| input.file))
    }

    fn paths(&self, count: usize) -> Vec<(Digest, PathBuf)> {
        let task_files = self.tasks[..count].iter().flat_map(|(_, task)| task.files());
        let digests = self.template.files().chain(task_files).map(|input| input.file.digest);
        let with_path = |digest| Some((digest, self.paths.get(&digest)?.clone()));
        BTreeSet::from_iter(digests).into_iter().filter_map(with_path).collect()
    }
}
