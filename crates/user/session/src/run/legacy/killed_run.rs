//! Finds the tasks that an earlier release's `muster run --on` left at a master when it was killed.
//!
//! The master stores the tasks of one command as a submit, identified by a key. Those releases
//! derived the key from the job log file, and stored a digest of each task at the master. A run may
//! also have listed its tasks in a local `ResumeFile`, so both places are searched.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use muster_host::runtime::{join_blocking, spawn_blocking};
use muster_plan::ensemble::{Ensemble, InputFiles, TaskDigests};
use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::submit::{RowRange, SubmitKey};
use muster_proto::task_set::TaskSet;

use super::resume_file::ResumeFile;
use crate::Client;

/// The pending tasks of a killed run.
#[derive(Debug, Default)]
pub(crate) struct KilledRunTasks {
    /// The tasks that match a task of the new command, keyed by that task's position.
    pub matched: BTreeMap<u64, TaskId>,
    pub unmatched: TaskSet,
}

/// Compares the killed run's pending tasks with `ensemble`, the tasks of the new command.
pub(crate) async fn find_open_tasks(
    client: &Client,
    master_name: &str,
    job_log: &Path,
    ensemble: &Arc<Ensemble>,
) -> Result<KilledRunTasks, CommandError> {
    let Some(key) = submit_key(job_log) else {
        return Ok(KilledRunTasks::default());
    };
    let resume_file_tasks = ResumeFile::open(master_name, job_log)?.find(client, ensemble).await?;
    let mut matched =
        BTreeMap::from_iter(resume_file_tasks.into_iter().map(|(task, position)| (position, task)));
    let row_ranges = client.submit_by_key(key).await?.map(|submit| submit.runs).unwrap_or_default();
    let mut unmatched = client.pending(&row_ranges.iter().map(RowRange::range).collect()).await?;
    if unmatched.is_empty() {
        return Ok(KilledRunTasks { matched, unmatched });
    }
    let mut files = InputFiles::with_hash_cache().with_site_data(client.data_finder());
    let ensemble = Arc::clone(ensemble);
    let compare = move || {
        let template = ensemble.template(&mut files)?.value;
        let shared_digests = TaskDigests::of(&template);
        // A row is a task's index in the argument list, counted from 0. Task numbers start at 1.
        for rows in row_ranges {
            let Some(position) =
                ensemble.position_of(rows.row + 1).filter(|_| unmatched.contains(rows.first))
            else {
                continue;
            };
            let current_tasks =
                ensemble.readable_tasks(&mut files, position..position + 1)?.value.tasks;
            // A row may override the shared resources and time limits.
            let row_template =
                ensemble.request_of(position).map(|request| request.apply(&template));
            let row_digests = row_template.as_ref().map(TaskDigests::of);
            if current_tasks.iter().any(|(_, task)| {
                row_digests.as_ref().unwrap_or(&shared_digests).digest(task) == rows.digest
            }) {
                unmatched.remove(*matched.entry(position).or_insert(rows.first));
            }
        }
        Ok(KilledRunTasks { matched, unmatched })
    };
    join_blocking(spawn_blocking(compare)).await
}

/// Derives the submit key from the job log's path, inode and creation time. Returns `None` if a
/// running command still has the file locked.
fn submit_key(job_log: &Path) -> Option<SubmitKey> {
    let metadata = job_log.metadata().ok().filter(|metadata| metadata.is_file())?;
    if matches!(File::open(job_log).ok()?.try_lock_shared(), Err(TryLockError::WouldBlock)) {
        return None;
    }
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let mut hasher = blake3::Hasher::new();
    let mut key = [0; 16];
    hasher.update(job_log.as_os_str().as_encoded_bytes());
    hasher.update(&metadata.ino().to_le_bytes());
    hasher.update(&created.unwrap_or_default().as_nanos().to_le_bytes());
    hasher.finalize_xof().fill(&mut key);
    Some(SubmitKey(key))
}
