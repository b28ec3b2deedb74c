//! Keeps unplaced results: those that cannot be written to their destinations, for example because
//! the disk is full.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use muster_host::clock::wall_ms;
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::os_text::text_of;
use muster_proto::outcome::{Outcome, OutcomeKind, ReturnedFile};
use muster_proto::task_set::TaskSet;
use muster_study::dirs;
use muster_study::records::run_record::KeptOutputs;

use super::KeptAt;
use crate::connect::client::write_files::path_of;
use crate::places::{ResultPlaces, UnplacedResult};
use crate::{Client, FileError, MasterUse};

/// The results that could not be written to their destinations.
#[derive(Clone, Debug, Default)]
pub struct UnplacedResults {
    /// The number of unplaced results that are kept.
    pub count: u64,
    /// The first unplaced result.
    pub first: Option<UnplacedResult>,
    /// The tasks that have unplaced results.
    pub tasks: TaskSet,
    /// The directory that holds the results; `None` if they stay at the master.
    pub dir: Option<PathBuf>,
}

impl UnplacedResults {
    /// Records unplaced `results`. Returns the affected tasks, each with the local copies of its
    /// outputs if any were made.
    ///
    /// With `MasterUse::Exclusive`, the master exits with this command and cannot keep the files.
    /// They are then downloaded to Muster's data directory, where a resume finds them.
    pub(super) async fn keep(
        &mut self,
        client: &Client,
        master_use: MasterUse,
        results: Vec<UnplacedResult>,
        outcomes: &[Outcome],
    ) -> Result<BTreeMap<TaskId, Option<KeptOutputs>>, CommandError> {
        let mut kept_by_task = BTreeMap::<_, Option<KeptOutputs>>::new();
        for result in results {
            let kept = kept_by_task.entry(result.task).or_default();
            if master_use == MasterUse::Exclusive {
                let path = self.download_to_fallback_dir(client, &result).await?;
                kept.get_or_insert_default()
                    .files
                    .push((result.file.target.file.digest, text_of(path)));
            }
            self.count += 1;
            self.tasks.insert(result.task);
            self.first.get_or_insert(result);
        }
        // For each task with local copies, also record the run result that describes those outputs.
        for outcome in outcomes {
            if let (Some(Some(kept)), OutcomeKind::Ran { ran: run_result, .. }) =
                (kept_by_task.get_mut(&outcome.task), &outcome.kind)
            {
                let is_kept = |output: &ReturnedFile| {
                    kept.files.iter().any(|(digest, _)| *digest == output.file.digest)
                };
                *kept = KeptOutputs::of(run_result, kept.files.clone(), is_kept);
            }
        }
        Ok(kept_by_task)
    }

    /// Returns where a task's unplaced result is kept. A shared master outlives this command, so it
    /// can keep the result.
    pub(super) fn place_of(&self, task: TaskId, master_use: MasterUse) -> KeptAt {
        match &self.dir {
            _ if !self.tasks.contains(task) => KeptAt::Nowhere,
            _ if master_use == MasterUse::Shared => KeptAt::Master,
            dir => dir
                .as_ref()
                .map_or(KeptAt::Nowhere, |dir| KeptAt::Directory(dir.join(task.to_string()))),
        }
    }

    async fn download_to_fallback_dir(
        &mut self,
        client: &Client,
        result: &UnplacedResult,
    ) -> Result<PathBuf, CommandError> {
        let dir = self.dir.clone().map_or_else(fallback_dir, Ok)?;
        self.dir = Some(dir.clone());
        let task_dir = dir.join(result.task.to_string());
        let places = Arc::new(ResultPlaces::default());
        client
            .get_results(
                &task_dir,
                &places,
                std::slice::from_ref(&result.file),
                client.durability(),
            )
            .await?;
        if places.take_unplaced().is_empty() {
            return Ok(task_dir.join(path_of(&result.file.target.name)));
        }
        let cause = format!(
            "{}. After you free disk space, --resume-failed runs the task again",
            result.error
        );
        Err(FileError::new(&result.path, std::io::Error::other(cause)).into())
    }
}

/// Returns a directory for results that cannot be saved at their destinations.
fn fallback_dir() -> Result<PathBuf, CommandError> {
    Ok(dirs::data()?.join("results").join(wall_ms().to_string()))
}
