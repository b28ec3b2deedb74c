//! Finds failed tasks that a later run on this computer has already redone, or is redoing now.
//!
//! For example, a task fails, and the user then runs a corrected command that writes the same
//! output. Retrying the failed task would overwrite that output, so the task is *superseded*.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;

use muster_proto::diagnostic::CommandError;
use muster_proto::task_set::{TaskSet, tasks_of};
use muster_proto::wire::KnownState;

use super::earlier_runs::EarlierRuns;
use super::fingerprint::UNCOMPARED;
use super::recorded_tasks::{RecordedRun, RecordedTasks, TaskInRun};
use super::run_index::RunIndex;
use super::run_record::{PlannedTask, RunStart, TaskEntry};
use crate::Client;
use crate::describe::sandbox_path::local_path;

/// The tasks that a retry should not repeat, because that could destroy newer results.
#[derive(Debug, Default)]
pub struct Superseded {
    /// Tasks whose results were replaced. Either a later task with the same command or output has
    /// succeeded, or the user has edited the result. Dependent tasks can use the local files.
    pub replaced: TaskSet,
    /// Tasks whose results may have been replaced. Their outputs are not declared by name, and an
    /// unrelated run has since succeeded in the same directory. That run may have been the
    /// corrected command.
    pub maybe_replaced: TaskSet,
    /// Tasks that `muster retry --run` has already repeated, without success.
    pub repeated: TaskSet,
}

impl Superseded {
    /// Compares `tasks` with the later runs that may have written to their directories.
    ///
    /// # Errors
    /// Fails if a record cannot be read, or the master cannot be reached.
    pub async fn find(
        client: &Client,
        tasks: &TaskSet,
        records: &mut RecordedTasks,
    ) -> Result<Superseded, CommandError> {
        let later_results = LaterResults::read(client, tasks, records).await?;
        let mut superseded = Superseded::default();
        for task in tasks.ranges().flat_map(tasks_of) {
            let Some(entry) = records.find(client, task)? else {
                continue;
            };
            let retry_outcome =
                entry.run.last_end(entry.number).filter(|outcome| outcome.task > task);
            // Check for a successful retry only for `muster run`, whose record always names a job
            // log. For `muster submit`, the master tracks retries itself.
            let has_retry_succeeded = !entry.run.start.job_log.is_empty()
                && retry_outcome.is_some_and(|outcome| outcome.failure.is_none());
            if has_retry_succeeded || later_results.has_replaced(entry) || entry.has_edited_output()
            {
                superseded.replaced.insert(task);
            } else if retry_outcome.is_some() {
                superseded.repeated.insert(task);
            } else if later_results.may_have_replaced(entry) {
                superseded.maybe_replaced.insert(task);
            }
        }
        Ok(superseded)
    }

    /// Returns whether the task is superseded. A retry skips a superseded task unless the user
    /// selects it by number.
    pub fn contains(&self, task: muster_proto::TaskId) -> bool {
        [&self.replaced, &self.maybe_replaced, &self.repeated]
            .iter()
            .any(|tasks| tasks.contains(task))
    }
}

/// Returns the `tasks` that a resume has submitted again, without a recorded result so far.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn find_resumed(
    client: &Client,
    tasks: &TaskSet,
    records: &mut RecordedTasks,
) -> Result<TaskSet, CommandError> {
    let mut resumed = TaskSet::default();
    for directory in records.origins(client, tasks)? {
        let earlier = EarlierRuns::read(records.state(), &directory)?;
        let is_resumed = |entry: TaskInRun<'_>| {
            let unfinished = earlier.tasks.get(&entry.planned?.identity)?.open.as_ref()?;
            let later_run = &earlier.runs[unfinished.run];
            // A run with its own local master has no running tasks once its command has exited.
            let may_be_running = later_run.is_running || !later_run.start.master.is_empty();
            Some(
                entry.run.start.directory == directory
                    && later_run.number > entry.run.number
                    && later_run.start.is_resume
                    && may_be_running,
            )
        };
        for task in tasks.ranges().flat_map(tasks_of) {
            if records.find(client, task)?.and_then(is_resumed) == Some(true) {
                resumed.insert(task);
            }
        }
    }
    Ok(resumed)
}

/// The successful tasks of the later runs.
#[derive(Default)]
struct LaterResults {
    /// The number of the last run in which each task succeeded. The key is the digest of the run's
    /// directory and the task's *identity*, a digest that matches the task across runs.
    last_run_by_task: HashMap<(u64, u64), u64>,
    /// The number of the last run in which a successful task has written each file.
    last_run_by_file: HashMap<PathBuf, u64>,
    /// The runs with at least one success, by run number.
    runs: BTreeMap<u64, RunStart>,
}

impl LaterResults {
    async fn read(
        client: &Client,
        tasks: &TaskSet,
        records: &mut RecordedTasks,
    ) -> Result<LaterResults, CommandError> {
        let (index, mut searched) = (RunIndex::open(records.state()), BTreeSet::new());
        // Start below `u64::MAX`, so that adding 1 cannot overflow if no task is found.
        let (mut runs, mut oldest_run) = (BTreeSet::new(), u64::MAX - 1);
        for task in tasks.ranges().flat_map(tasks_of) {
            if let Some(entry) = records.find(client, task)? {
                oldest_run = oldest_run.min(entry.run.number);
                let (run_dir, outputs) = (entry.run.start.locate(""), outputs_of(entry));
                for directory in outputs.iter().filter_map(|path| path.parent()).chain([&*run_dir])
                {
                    runs.extend(index.runs_writing_to(directory, &mut searched));
                }
            }
        }
        let runs = runs.split_off(&(oldest_run + 1));
        // Also ask the master which tasks succeeded. An in-place task writes directly to the user's
        // directory, so its results can exist before any command has recorded the outcome.
        let submitted = records.submitted.last_tasks(client, &runs);
        let states = client
            .task_states(&submitted.values().map(|(task, _)| (*task, *task)).collect())
            .await?;
        let done: TaskSet = states
            .iter()
            .filter(|entry| entry.state == KnownState::Done)
            .map(|entry| entry.range)
            .collect();
        let mut results = LaterResults::default();
        for number in runs {
            let Some(run) = RecordedRun::read(records.state(), number)? else {
                continue;
            };
            for outcome in run.ended.values().filter(|outcome| outcome.failure.is_none()) {
                results.add(&run, outcome.identity, written_files(&run.start, outcome));
            }
            for ((_, row), (task, _)) in submitted.range((number, 0)..(number + 1, 0)) {
                if run.start.is_in_place
                    && done.contains(*task)
                    && let Some(planned) = run.planned.get(row)
                {
                    results.add(
                        &run,
                        planned.identity,
                        declared_files(&run.start, planned).filter(|path| path.is_file()),
                    );
                }
            }
        }
        Ok(results)
    }

    fn add(&mut self, run: &RecordedRun, identity: u64, files: impl Iterator<Item = PathBuf>) {
        self.last_run_by_task.insert((run.start.directory_digest(), identity), run.number);
        self.last_run_by_file.extend(files.map(|path| (path, run.number)));
        self.runs.entry(run.number).or_insert_with(|| run.start.clone());
    }

    /// Returns whether a later run completed the same task, or wrote one of the task's outputs.
    fn has_replaced(&self, task: TaskInRun<'_>) -> bool {
        let directory = task.run.start.directory_digest();
        let same_task = task
            .planned
            .and_then(|planned| self.last_run_by_task.get(&(directory, planned.identity)));
        let outputs = outputs_of(task);
        outputs
            .iter()
            .filter_map(|path| self.last_run_by_file.get(path))
            .chain(same_task)
            .any(|run| *run > task.run.number)
    }

    /// Returns whether `task` belongs in `Superseded::maybe_replaced`.
    fn may_have_replaced(&self, task: TaskInRun<'_>) -> bool {
        let start = &task.run.start;
        // With `--output .` or a pattern, the outputs are known only from the files that were
        // downloaded.
        let returned = task
            .end
            .filter(|_| !start.is_in_place)
            .into_iter()
            .flat_map(|outcome| written_files(start, outcome));
        let mut writers = returned.filter_map(|path| self.last_run_by_file.get(&path));
        if writers.any(|run| *run > task.run.number && self.runs[run].command != start.command) {
            return true;
        }
        // The files of an in-place task without declared outputs are unknown, so any unrelated
        // later run in the same directory may have replaced them.
        start.is_in_place
            && task.planned.is_none_or(|planned| planned.outputs.is_empty())
            && self.runs.range(task.run.number + 1..).any(|(_, later_run)| {
                let is_related = later_run.depends_on(start)
                    || start.depends_on(later_run)
                    || later_run.is_resume && later_run.command == start.command;
                later_run.directory == start.directory && !is_related
            })
    }
}

/// Returns the declared outputs of a task. For an in-place task that declares a pattern or a
/// directory, adds the files that the task has written.
fn outputs_of(task: TaskInRun<'_>) -> Vec<PathBuf> {
    let start = &task.run.start;
    match (task.planned, task.end) {
        (Some(planned), Some(outcome))
            if start.is_in_place
                && planned.outputs.iter().any(|name| {
                    muster_executor::glob::is_pattern(name) || start.locate(name).is_dir()
                }) =>
        {
            written_files(start, outcome).chain(declared_files(start, planned)).collect()
        }
        (planned, _) => {
            planned.into_iter().flat_map(|planned| declared_files(start, planned)).collect()
        }
    }
}

fn declared_files(start: &RunStart, planned: &PlannedTask) -> impl Iterator<Item = PathBuf> {
    let output_dir = start.locate(&planned.place);
    planned.outputs.iter().map(move |name| output_dir.join(local_path(name)))
}

/// Returns the files that a task has written. Directories, whose digest is `UNCOMPARED`, are left
/// out because tasks share them.
fn written_files(start: &RunStart, outcome: &TaskEntry) -> impl Iterator<Item = PathBuf> {
    let touched = outcome.touched.iter().map(|file| (&file.path, file.fingerprint));
    let files = touched.chain(outcome.delivered.iter().map(|(path, digest)| (path, *digest)));
    files.filter(|(_, digest)| *digest != UNCOMPARED).map(|(path, _)| start.locate(path))
}
