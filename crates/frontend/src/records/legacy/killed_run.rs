//! Finds the tasks that a killed `muster run --on` of an earlier release has left at a master.
//!
//! The key of its submit was derived from its job log, and the master has a digest of each task.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use muster_proto::TaskId;
use muster_proto::diagnostic::CommandError;
use muster_proto::submit::{RowRun, SubmitKey};
use muster_proto::task_set::TaskSet;
use muster_transport::runtime::spawn_blocking;

use super::resume_file::ResumeFile;
use crate::Client;
use crate::describe::ensemble::{Ensemble, InputFiles, TaskDigests};
use crate::submit::submit_ensemble::join_blocking;

/// Returns the open tasks that match the ensemble's tasks, by position, and the remaining open
/// tasks.
pub(crate) async fn find_open_tasks(
    client: &Client,
    name: &str,
    job_log: &Path,
    ensemble: &Arc<Ensemble>,
) -> Result<(BTreeMap<u64, TaskId>, TaskSet), CommandError> {
    let Some(key) = submit_key(job_log) else {
        return Ok(Default::default());
    };
    let listed = ResumeFile::open(name, job_log)?
        .find(client, ensemble)
        .await?;
    let mut same = BTreeMap::from_iter(listed.into_iter().map(|(task, at)| (at, task)));
    let runs = client
        .submit_by_key(key)
        .await?
        .map(|submit| submit.runs)
        .unwrap_or_default();
    let mut others = client
        .pending(&runs.iter().map(RowRun::range).collect())
        .await?
        .unwrap_or_default();
    if others.is_empty() {
        return Ok((same, others));
    }
    let (mut files, ensemble) = (
        InputFiles::with_hash_cache().with_site_data(client.data_finder()),
        Arc::clone(ensemble),
    );
    let compare = move || {
        let template = ensemble.template(&mut files)?.value;
        let shared = TaskDigests::of(&template);
        for run in runs {
            let Some(at) = ensemble
                .place_of(run.row + 1)
                .filter(|_| others.contains(run.first))
            else {
                continue;
            };
            let now = ensemble.readable_tasks(&mut files, at..at + 1)?.value.tasks;
            let own = ensemble
                .request_of(at)
                .map(|request| request.apply(&template));
            let own = own.as_ref().map(TaskDigests::of);
            if now
                .iter()
                .any(|(_, task)| own.as_ref().unwrap_or(&shared).digest(task) == run.digest)
            {
                others.remove(*same.entry(at).or_insert(run.first));
            }
        }
        Ok((same, others))
    };
    join_blocking(spawn_blocking(compare)).await
}

/// Returns the key that belongs to this very file; none if a run still has the file.
fn submit_key(job_log: &Path) -> Option<SubmitKey> {
    let found = job_log.metadata().ok().filter(|found| found.is_file())?;
    if matches!(
        File::open(job_log).ok()?.try_lock_shared(),
        Err(TryLockError::WouldBlock)
    ) {
        return None;
    }
    let created = found
        .created()
        .ok()
        .and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let (mut hasher, mut key) = (blake3::Hasher::new(), [0; 16]);
    hasher.update(job_log.as_os_str().as_encoded_bytes());
    hasher.update(&found.ino().to_le_bytes());
    hasher.update(&created.unwrap_or_default().as_nanos().to_le_bytes());
    hasher.finalize_xof().fill(&mut key);
    Some(SubmitKey(key))
}
