//! Reads what a killed `muster run --on` of a release up to 0.4 has left behind.
//!
//! Such a run derived the key of its submit from its job log file, and stored a digest of each task
//! at the master. Before masters stored submits, it listed its tasks in a file in `job-logs/`. Both
//! are named by hashes, so they can only be found at a resume.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use muster_proto::numbering::{Numbering, TaskIdentity};
use muster_proto::submit::SubmitKey;
use muster_proto::{Incarnation, TaskId};
use serde::Deserialize;

/// Derives the submit key from the job log's path, inode and creation time. Returns `None` if a
/// running command still has the file locked.
pub fn submit_key(job_log: &Path) -> Option<SubmitKey> {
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

/// Returns the tasks without a delivered outcome that the run with this job log has listed for the
/// master `name`, each with its number in the run.
pub fn listed_tasks(
    state: &Path,
    name: &str,
    job_log: &Path,
    numbering: &Numbering,
) -> BTreeMap<TaskId, u64> {
    let job_log = std::path::absolute(job_log).unwrap_or_else(|_| job_log.to_owned());
    let mut hasher = blake3::Hasher::new();
    hasher.update(name.as_bytes()).update(b"\0");
    hasher.update(job_log.as_os_str().as_encoded_bytes());
    let path = state.join(format!("job-logs/{}.tasks", &hasher.finalize().to_hex()[..16]));
    let mut incarnation = None;
    let file = fs::File::open(path).into_iter();
    let lines = file.flat_map(|file| BufReader::new(file).lines());
    let mut numbers_by_task = BTreeMap::new();
    let mut tasks_by_number = BTreeMap::new();
    // Stop at the first invalid line, because the last line may be truncated.
    for line in lines.map_while(|line| serde_json::from_str(&line.ok()?).ok()) {
        match line {
            Line::Incarnation(next) => incarnation = Some(next),
            Line::Submitted(mut tasks) => {
                tasks.retain(|&(task, _)| match incarnation {
                    Some(incarnation) => numbering.contains(TaskIdentity { task, incarnation }),
                    None => numbering.is_issued(task),
                });
                for (task, number) in tasks {
                    // If a row was resubmitted, use its last task.
                    if let Some(earlier) = tasks_by_number.insert(number, task)
                        && numbers_by_task.get(&earlier) == Some(&number)
                    {
                        numbers_by_task.remove(&earlier);
                    }
                    numbers_by_task.insert(task, number);
                }
            }
            Line::Delivered(tasks) => {
                for number in tasks.iter().filter_map(|task| numbers_by_task.remove(task)) {
                    tasks_by_number.remove(&number);
                }
            }
        }
    }
    numbers_by_task
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    /// The incarnation that assigned the following task ids. The oldest releases omit this line.
    Incarnation(Incarnation),
    /// Submitted tasks, each with its row number in the run.
    Submitted(Vec<(TaskId, u64)>),
    /// Tasks whose outcomes are in the job log.
    Delivered(Vec<TaskId>),
}
