//! Finds keyed tasks that the master stores in a [`KeyedSubmit`] instead of its table of keys.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use muster_migrate::keyed_submit::{EarlierTask, KeyedSubmit, submit_key};
use muster_plan::task_options::identity_of;
use muster_proto::submit::{RowRange, SubmitKey};

use super::PendingTask;
use crate::{Client, ClientError};

/// Cache of the master's keyed submits that this queue has used.
#[derive(Debug, Default)]
pub(super) struct KeyedSubmits(BTreeMap<SubmitKey, KeyedSubmit>);

impl KeyedSubmits {
    /// Finds and removes the earlier task with the same key as `task`. The dependencies of `task`
    /// must already be resolved to the master's ids.
    pub async fn take_earlier(
        &mut self,
        client: &Client,
        task: &PendingTask,
    ) -> Result<EarlierTask, ClientError> {
        let Some(key) = &task.key else {
            return Ok(EarlierTask::None);
        };
        let identity = identity_of(&task.template);
        let submit = match self.0.entry(submit_key(&task.template, &identity)) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(new) => {
                let record = client.submit_by_key(*new.key()).await?;
                let runs = record.map(|record| record.runs).unwrap_or_default();
                let states =
                    client.task_states(&runs.iter().map(RowRange::range).collect()).await?;
                new.insert(KeyedSubmit::new(&runs, &states))
            }
        };
        Ok(submit.take(key, &task.template, identity, &task.body))
    }
}
