//! Reads the files in which releases up to 0.4 remembered waits and submits by a master's name.
//!
//! Only the running master can tell whether such a file is about its tasks, so these files are read
//! when a command has connected.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use muster_proto::numbering::{Numbering, TaskIdentity};
use muster_proto::{MasterId, TaskId};
use serde::Deserialize;
use serde_json::Value;

/// Returns the exit code of the last `muster wait all`, and whether all tasks had ended.
pub fn last_wait(state: &Path, master: MasterId, name: &str) -> Option<(u8, bool)> {
    let text = read(state, "last", &format!("{master}.wait"))
        .or_else(|| read(state, "last", &format!("{name}.wait")))?;
    let code = text.trim_end_matches(" incomplete");
    Some((code.parse().ok()?, code == text))
}

/// Returns the tasks that submits to the master `name` have retried. Skips a submit unless `numbering`
/// shows that the current master issued its task ids.
pub fn retried_tasks(state: &Path, name: &str, numbering: &Numbering) -> BTreeSet<TaskId> {
    let mut retried = BTreeSet::new();
    let mut is_at_master = true;
    let text = read(state, "submitted", &format!("{name}.submits")).unwrap_or_default();
    for line in text.lines().flat_map(serde_json::from_str) {
        match line {
            Line::Submit(submit) => {
                is_at_master = SubmitTasks::deserialize(&submit).is_ok_and(|tasks| {
                    tasks.runs.iter().all(|(first, ..)| numbering.is_issued(*first))
                        && tasks.last.is_none_or(|last| numbering.contains(last))
                });
            }
            Line::Retried(tasks) if is_at_master => retried.extend(tasks),
            Line::Retried(_) => {}
        }
    }
    retried
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Submit(Value),
    /// The tasks that the submit on the previous line retries.
    Retried(Vec<TaskId>),
}

#[derive(Deserialize)]
struct SubmitTasks {
    /// Each entry has a first task, its row, and the number of tasks.
    runs: Vec<(TaskId, u64, u64)>,
    last: Option<TaskIdentity>,
}

fn read(state: &Path, dir: &str, name: &str) -> Option<String> {
    fs::read_to_string(state.join(dir).join(name.replace('/', "_"))).ok()
}
