//! Extra data that the event log stores for each finished task, so that the simulator can replay
//! the task: its files, predecessors and scheduling settings.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::TaskId;
use crate::outcome::RunResult;
use crate::rng::mix;
use crate::task::{FileRef, Policy, TaskBody, Template};
use crate::task_set::TaskSet;

/// The field `work` of the event `task_ended`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskWork {
    /// The task's predecessors, as inclusive ranges `(first, last)`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<(TaskId, TaskId)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<LoggedFile>,
    /// The outputs and large streams that were sent to the user.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub outputs: Vec<LoggedFile>,
    /// The outputs that stayed at the site.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub site_outputs: Vec<LoggedFile>,
    /// `None` if all settings have their defaults.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<Box<LoggedSettings>>,
}

/// The settings of a submit that decide when and where its tasks run.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct LoggedSettings {
    /// The priority, time limit, retry count, straggler handling and placement algorithm.
    pub policy: Policy,
    /// Whether a straggler gets a speculative second attempt.
    pub speculation: bool,
    /// Maximum number of the submit's tasks that may run concurrently.
    pub running_max: Option<u32>,
    /// The memory that each task has asked for.
    pub memory_bytes: u64,
    /// The GPUs that each task has asked for.
    pub gpus: u32,
    /// Whether each task has asked for a fraction of a GPU.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shares_gpu: bool,
    /// Whether `--delay` has spaced the starts of the tasks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub delays_starts: bool,
}

/// A logged file: an id that is equal for identical files, and the size in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LoggedFile(pub u64, pub u64);

impl TaskWork {
    /// Describes a task, with the result of its attempt if it has one.
    pub fn of(template: &Template, body: &TaskBody, result: Option<&RunResult>) -> TaskWork {
        let predecessor_outputs = body
            .made_inputs()
            .iter()
            .flat_map(|predecessor_outputs| predecessor_outputs.all_files());
        let task_inputs = body
            .submitted_files()
            .chain(predecessor_outputs)
            .map(|input| to_logged_file(input.file));
        // Direct inputs bypass the master's file store, and have a number instead of a digest. Hash
        // that number to get a 48-bit id like that of other files.
        let direct =
            body.direct_inputs.iter().map(|input| LoggedFile(mix(input.number) >> 16, input.bytes));
        let mut inputs = keep_largest(
            template.files().map(|input| to_logged_file(input.file)),
            SHARED_FILES_MAX,
        );
        inputs.extend(keep_largest(task_inputs.chain(direct), LISTED_MAX));
        let outputs = || result.iter().flat_map(|result| &result.outputs);
        let direct =
            outputs().filter(|output| output.direct_number.is_some()).map(|output| output.file);
        // The user gets the files that travel through the master, and those that bypass it.
        let returned = result.iter().flat_map(|result| result.travelling()).chain(direct);
        let site_outputs = outputs().filter(|output| output.location.is_at_site());
        let settings = LoggedSettings {
            policy: template.policy.clone(),
            gpus: template.resources.gpus,
            shares_gpu: template.gpu_share_milli > 0,
            delays_starts: template.start_interval.is_some(),
            speculation: template.speculation,
            running_max: template.running_max,
            memory_bytes: template.resources.memory_bytes,
        };
        TaskWork {
            after: predecessors(body),
            inputs,
            outputs: keep_largest(returned.map(to_logged_file), LISTED_MAX),
            site_outputs: keep_largest(
                site_outputs.map(|output| to_logged_file(output.file)),
                LISTED_MAX,
            ),
            settings: (settings != LoggedSettings::default()).then(|| Box::new(settings)),
        }
    }

    /// Whether there is nothing to log.
    pub fn is_empty(&self) -> bool {
        *self == TaskWork::default()
    }
}

/// Returns a task's predecessors as at most `LISTED_MAX` ranges, highest first.
fn predecessors(body: &TaskBody) -> Vec<(TaskId, TaskId)> {
    let satisfied = body.progress.iter().flat_map(|progress| &progress.met);
    let dependencies =
        satisfied.chain(&body.dependencies).map(|dependency| (dependency.first, dependency.last));
    let producers = body
        .made_inputs()
        .iter()
        .map(|predecessor_outputs| (predecessor_outputs.producer, predecessor_outputs.producer));
    let all: TaskSet = dependencies.chain(producers).collect();
    all.ranges().rev().take(LISTED_MAX).collect()
}

/// Identifies a file by 48 bits of its digest. Every JSON parser represents a number of that size
/// exactly.
fn to_logged_file(file: FileRef) -> LoggedFile {
    let id = file.digest.0[..6].iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    LoggedFile(id, file.bytes)
}

/// Returns the `count_max` largest files, and one combined entry for the rest. The combined entry
/// has the XOR of their ids and the sum of their sizes. Empty files are omitted.
fn keep_largest(files: impl Iterator<Item = LoggedFile>, count_max: usize) -> Vec<LoggedFile> {
    // In a `LoggedFile`, `.0` is the id and `.1` is the size in bytes.
    let mut files = Vec::from_iter(files.filter(|file| file.1 > 0));
    // Sort by descending size, then by id, so that duplicates are adjacent.
    files.sort_unstable_by_key(|file| (Reverse(file.1), file.0));
    files.dedup();
    let rest = files
        .drain(count_max.min(files.len())..)
        .reduce(|a, b| LoggedFile(a.0 ^ b.0, a.1.saturating_add(b.1)));
    files.extend(rest);
    files
}

/// The maximum number of template inputs that are listed. Small, because every task's line repeats
/// them.
const SHARED_FILES_MAX: usize = 4;
/// Maximum number of per-task files or predecessor ranges in one list.
const LISTED_MAX: usize = 1_024;
