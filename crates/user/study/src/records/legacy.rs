//! Reads the state files of earlier releases, and converts them to the current record types.
//!
//! This module never writes. The old files, relative to the state directory, are:
//!
//! | files | contents |
//! |---|---|
//! | `last/`, `last-key/`, `last-origin/` | the last submit and the last wait |
//! | `submitted/ID/` | the tasks that were submitted to the master with this id |
//! | `submitted/names/` | for each master name, the ids of the masters that have had it |
//! | `submitted/NAME.submits` | the arguments of submits |
//! | old entries in `records/` | a single digest or time that covers all inputs of a task |

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use muster_proto::diagnostic::CommandError;
use muster_proto::numbering::{Numbering, TaskIdentity};
use muster_proto::task_set::tasks_of;
use muster_proto::{MasterId, TaskId};
use serde::Deserialize;
use serde_json::Value;

use super::last_submit::{LastSubmit, SubmitProgress};
use super::remembered_submits::RememberedSubmit;
use super::submitted_tasks::{IndexEntry, SubmitRange};
use crate::file_time::FileTime;
use crate::fingerprint::{CONTENTS_BYTES_MAX, Touch, TouchedFile, UNCOMPARED};
use crate::records::run_record::{RunStart, TaskEntry};
use crate::{dirs, lines};

/// Reads the old list of the tasks that were submitted to `master`, and converts it to entries of
/// the current index.
pub(super) fn index_entries(master: MasterId) -> Result<Vec<IndexEntry>, CommandError> {
    let master_dir = path_of("submitted", &format!("{:016x}", master.0))?;
    let mut entries = Vec::new();
    lines::read(&master_dir.join("tasks.jsonl"), 0, &mut |_, line: Value| {
        // A *part* is a range of submitted tasks. Its `output_dirs` are either `listed` in another
        // file, one per task, or `common` to all its tasks.
        let output_dirs = line["part"]["output_dirs"].clone();
        match (serde_json::from_value(line), output_dirs["listed"].as_str()) {
            (Ok(IndexEntry::Part(part)), Some(file)) => {
                let task_dirs: Vec<String> =
                    serde_json::from_slice(&fs::read(master_dir.join(file)).unwrap_or_default())
                        .unwrap_or_default();
                let single_task_part = |(task, dir)| SubmitRange {
                    range: (task, task),
                    output_dir: Some(dir),
                    ..part.clone()
                };
                entries.extend(
                    tasks_of(part.range).zip(task_dirs).map(single_task_part).map(IndexEntry::Part),
                );
            }
            (Ok(IndexEntry::Part(part)), None) => {
                let output_dir = output_dirs["common"].as_str().map(str::to_owned);
                entries.push(IndexEntry::Part(SubmitRange { output_dir, ..part }));
            }
            (other, _) => entries.extend(other),
        }
    })?;
    Ok(entries)
}

/// Returns the ids of the masters that have been called `name`, oldest first.
pub(super) fn masters_of(name: &str) -> Vec<MasterId> {
    let (text, _) = read("submitted/names", &format!("{name}.masters")).unwrap_or_default();
    text.lines().flat_map(|line| u64::from_str_radix(line, 16)).map(MasterId).collect()
}

/// Returns the last submit to the master `name`.
pub(super) fn last_submit(name: &str) -> Option<LastSubmit> {
    #[derive(Deserialize)]
    struct Origin {
        tasks: String,
        last: TaskIdentity,
    }
    if let Some((key, modified)) = read("last-key", name) {
        let key = serde_json::from_str(&key).ok();
        return Some(LastSubmit {
            at: modified,
            key,
            progress: SubmitProgress::Begun,
            ..LastSubmit::default()
        });
    }
    let (tasks, modified) = read("last", name).unwrap_or_default();
    let parse = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some((TaskId(first.parse().ok()?), TaskId(last.parse().ok()?)))
    };
    let origin =
        read("last-origin", name).and_then(|(text, _)| serde_json::from_str::<Origin>(&text).ok());
    let newest = origin.filter(|origin| origin.tasks == tasks).map(|origin| origin.last);
    let ranges: Option<Vec<_>> = tasks.split(',').map(parse).collect();
    ranges.map(|ranges| LastSubmit { at: modified, ranges, newest, ..LastSubmit::default() })
}

/// Returns the exit code of the last `muster wait all`, and whether all tasks had ended.
pub(super) fn last_wait(master: MasterId, name: &str) -> Option<(u8, bool)> {
    let (text, _) = read("last", &format!("{master}.wait"))
        .or_else(|| read("last", &format!("{name}.wait")))?;
    let code = text.trim_end_matches(" incomplete");
    Some((code.parse().ok()?, code == text))
}

/// Returns the recorded submits to the master `name`, and the tasks that they retried. Skips a
/// submit unless `numbering` shows that the current master issued its task ids.
pub fn submits(name: &str, numbering: &Numbering) -> (Vec<RememberedSubmit>, BTreeSet<TaskId>) {
    #[derive(Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum Line {
        Submit(Box<RememberedSubmit>),
        /// The tasks that the submit on the previous line retries.
        Retried(Vec<TaskId>),
    }
    let mut submits = Vec::new();
    let mut retried = BTreeSet::new();
    let mut is_at_master = true;
    let (text, _) = read("submitted", &format!("{name}.submits")).unwrap_or_default();
    for line in text.lines().flat_map(serde_json::from_str) {
        match line {
            Line::Submit(submit) => {
                is_at_master =
                    submit.runs.iter().all(|(first, ..)| numbering.is_issued(TaskId(*first)))
                        && submit.last.is_none_or(|last| numbering.contains(last));
                submits.extend(is_at_master.then_some(*submit));
            }
            Line::Retried(tasks) => retried.extend(tasks.into_iter().filter(|_| is_at_master)),
        }
    }
    (submits, retried)
}

/// Returns the text and the modification time of a file.
fn read(dir: &str, name: &str) -> Option<(String, FileTime)> {
    let path = path_of(dir, name).ok()?;
    let metadata = path.metadata().ok()?;
    Some((fs::read_to_string(path).ok()?, (metadata.mtime(), metadata.mtime_nsec())))
}

pub fn path_of(dir: &str, name: &str) -> Result<PathBuf, CommandError> {
    Ok(dirs::state()?.join(dir).join(name.replace('/', "_")))
}

/// Upgrades a release 0.4 task entry by filling in `ended_ms` and `touched`. Does nothing for newer
/// entries.
pub(crate) fn upgrade_task_entry(start: &RunStart, entry: &mut TaskEntry) {
    if entry.ended_ms > 0 {
        return;
    }
    (entry.ended_ms, entry.is_converted) = (entry.delivered_ms, true);
    for (position, (path, digest)) in entry.delivered.iter().enumerate() {
        let is_small =
            entry.delivered_bytes.get(position).is_some_and(|bytes| *bytes <= CONTENTS_BYTES_MAX);
        let fingerprint = if is_small { *digest } else { UNCOMPARED };
        entry.touched.push(TouchedFile {
            path: start.recorded_text(path),
            fingerprint,
            touch: Touch::Written,
        });
    }
}
