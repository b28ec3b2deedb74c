//! Reads the tasks of a real run from a master's event log, and converts them to a simulator
//! scenario. Each task becomes a "job": a row of the scenario's job list.
//!
//! A workflow engine often declares no dependencies, and just submits task B when task A has ended.
//! If B kept its recorded submit time, more workers could never make B start earlier. Such a submit
//! is therefore treated as a "reaction": the scenario submits B at the start and makes B depend on
//! A. Predecessors are inferred from the files that tasks read and write, or from the workflow's
//! steps: groups of tasks that ran one group after another (see `Steps`).

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::logs::event::Event;
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::logs::task_work::{LoggedFile, LoggedSettings, TaskWork};
use muster_proto::outcome::OutcomeKind;
use muster_proto::task::Algorithm;
use muster_proto::{Span, TaskId};
use serde::Deserialize;

use super::platform::{Platform, SUBMIT_AT, WorkerChoice};
use super::steps::Steps;
use super::{JournaledRun, NotReplayable};
use crate::scenario::{
    JobKind, ListedTask, NamedFile, ParsedJob, TaskNames, category_name, write_table,
};

/// The tasks, workers and foremen recorded in a master's event log.
#[derive(Debug, Default)]
pub struct LoggedRun {
    tasks: BTreeMap<TaskId, LoggedTask>,
    /// The time of each submit in milliseconds, by its first task.
    submit_times_ms: BTreeMap<TaskId, u64>,
    submitted_task_count: u64,
    platform: Platform,
}

#[derive(Debug)]
pub(super) struct LoggedTask {
    pub record: Box<TaskRecord>,
    pub work: TaskWork,
}

/// A scenario that reproduces a real run.
#[derive(Clone, Debug)]
pub struct RunScenario {
    /// The scenario as TOML, including all tasks.
    pub text: String,
    /// Sentences that state what the scenario assumes or leaves out.
    pub assumptions: Vec<String>,
    /// The real time from the first submit to the last outcome, if the log has it.
    pub makespan_s: Option<f64>,
}

impl LoggedRun {
    /// Adds a line of an event log. Like all event log readers, skips lines that are not events.
    pub fn add_line(&mut self, line: &[u8]) {
        #[derive(Default, Deserialize)]
        struct WorkField {
            work: TaskWork,
        }
        match serde_json::from_slice(line) {
            Ok(Event::TasksSubmitted { first, count, submitted_ms, .. }) => {
                self.submitted_task_count = self.submitted_task_count.saturating_add(count);
                self.submit_times_ms.extend(first.zip(submitted_ms));
            }
            // Each pair is `(failed task, new task)`. The retry counts as the new task's submit.
            Ok(Event::TasksRetried { tasks, retried_ms: Some(ms) }) => {
                self.submit_times_ms.extend(tasks.iter().map(|(_, retry)| (*retry, ms)))
            }
            // An empty `host` means that the task never ran.
            Ok(Event::TaskEnded(record))
                if !record.host.is_empty() && record.state != TaskState::Cancelled =>
            {
                let WorkField { work } = serde_json::from_slice(line).unwrap_or_default();
                self.tasks.insert(record.task, LoggedTask { record, work });
            }
            Ok(event) => self.platform.add(event),
            Err(_) => {}
        }
    }

    /// Adds the tasks and details that are in the master's journal but not in its event log. A task
    /// that has not run gets the mean run time of its category.
    pub fn add_journal(&mut self, run: &JournaledRun) {
        let (category_means, overall_mean) = run.mean_run_times();
        for submit in &run.submits {
            let template = &submit.template;
            for (task, body) in &submit.tasks {
                let (mut record, ran) =
                    match run.outcomes.get(task).map(|outcome| (outcome, &outcome.kind)) {
                        Some((_, OutcomeKind::Cancelled)) => continue,
                        Some((outcome, OutcomeKind::Ran { ran, .. })) => {
                            (TaskRecord::ended(outcome, &body.argv, None), Some(&**ran))
                        }
                        Some((_, OutcomeKind::GivenUp(_))) | None => {
                            let wall = category_means
                                .get(&*template.category)
                                .copied()
                                .unwrap_or(overall_mean);
                            (TaskRecord { wall, ..TaskRecord::waiting(*task, &body.argv) }, None)
                        }
                    };
                (record.category, record.cores_milli) =
                    (template.category.clone(), template.resources.cores_milli);
                let entry = self
                    .tasks
                    .entry(*task)
                    .or_insert(LoggedTask { record: Box::new(record), work: TaskWork::default() });
                entry.record.submitter.clone_from(&template.submitter);
                if entry.work.is_empty() {
                    entry.work = TaskWork::of(template, body, ran);
                }
            }
        }
    }

    /// Returns whether any task has run to completion. Only such a task has a host in its record.
    pub fn has_runs(&self) -> bool {
        self.tasks.values().any(|task| !task.record.host.is_empty())
    }

    /// Builds a scenario from the logged run.
    ///
    /// # Errors
    /// Fails if no task has run to completion.
    pub fn scenario(&self, choice: WorkerChoice) -> Result<RunScenario, NotReplayable> {
        if !self.has_runs() {
            return Err(NotReplayable::Unmeasured);
        }
        let began_ms = self.tasks.keys().filter_map(|task| self.submitted_ms(*task)).min();
        let ended_ms = self.tasks.values().filter_map(|task| task.record.ended_ms).max();
        let makespan_s =
            began_ms.zip(ended_ms).map(|(began, ended)| ended.saturating_sub(began) as f64 / 1e3);
        let jobs = self.jobs(began_ms.unwrap_or(0));
        let mut assumptions = self.assumptions(&jobs);
        let span_ms = began_ms.unwrap_or(u64::MAX)..ended_ms.unwrap_or(u64::MAX);
        let platform = self.platform.to_toml(&self.tasks, span_ms, choice, &mut assumptions);
        let settings = self.settings_toml(&mut assumptions);
        let text = format!(
            "{}\nabout = \"A real run of {} tasks.\"\ncosts = \"measured\"\n{}{platform}\n[[work]]\nat = \"{}us\"\n{settings}list = '''\n{}'''\n",
            String::from_iter(assumptions.iter().map(|assumption| format!("# {assumption}\n"))),
            self.tasks.len(),
            makespan_s
                .map(|seconds| format!("\n[claims]\nmakespan_s = {seconds}\n"))
                .unwrap_or_default(),
            SUBMIT_AT.0,
            write_table(&jobs),
        );
        Ok(RunScenario { text, assumptions, makespan_s })
    }

    /// Returns when `task` was submitted. A submit's tasks have consecutive IDs, so if submits
    /// begin at tasks 1 and 50, task 30 belongs to the first.
    fn submitted_ms(&self, task: TaskId) -> Option<u64> {
        self.submit_times_ms.range(..=task).next_back().map(|(_, ms)| *ms)
    }

    /// Returns one sentence for each simplification, with the number of tasks or attempts affected.
    fn assumptions(&self, jobs: &[ParsedJob]) -> Vec<String> {
        let tasks = || self.tasks.values();
        let counted = [
            (
                jobs.iter().filter(|found| found.job.at > Span::millis(REACTION_MS)).count() as u64,
                "Tasks that keep their recorded submission time, regardless of the number of workers",
            ),
            (
                self.submitted_task_count.saturating_sub(self.tasks.len() as u64),
                "Tasks that are left out, because they were cancelled or have not run",
            ),
            (
                tasks().map(|task| u64::from(task.record.attempts.saturating_sub(1))).sum(),
                "Earlier attempts that are left out, because their times are unknown",
            ),
            (
                tasks().filter(|task| task.record.state == TaskState::Failed).count() as u64,
                "Failed tasks, which fail at each attempt, and for which no --after-end or --after-failure waits",
            ),
            (
                tasks().filter(|task| task.has_only_file_totals()).count() as u64,
                "Tasks without logged files, which share the smallest input of their category and have no dependencies",
            ),
            (
                tasks().filter(|task| task.record.cores_milli % 1_000 > 0).count() as u64,
                "Tasks whose fraction of a core is rounded up",
            ),
            (
                tasks().filter(|task| task.settings().shares_gpu).count() as u64,
                "Tasks whose fraction of a GPU is rounded up",
            ),
            (
                tasks().filter(|task| task.settings().delays_starts).count() as u64,
                "Tasks whose --delay is not simulated",
            ),
        ];
        counted
            .iter()
            .filter(|counted| counted.0 > 0)
            .map(|(count, description)| format!("{description}: {count}."))
            .collect()
    }

    /// Returns the TOML for the most common task settings.
    fn settings_toml(&self, assumptions: &mut Vec<String>) -> String {
        let mut counts: BTreeMap<LoggedSettings, u64> = BTreeMap::new();
        for task in self.tasks.values() {
            let mut settings = task.settings();
            // Ignore the settings that each row of the job list specifies itself.
            (settings.memory_bytes, settings.gpus, settings.shares_gpu) = (0, 0, false);
            (settings.policy.priority, settings.policy.wall_max) = (0, None);
            *counts.entry(settings).or_default() += 1;
        }
        assumptions.extend((counts.len() > 1).then(|| {
            "The submits had different --jobs, --retries or policies. All tasks get the most common ones.".to_owned()
        }));
        let (settings, _) = counts.into_iter().max_by_key(|(_, count)| *count).unwrap_or_default();
        let policy = &settings.policy;
        assumptions.extend(
            policy.preferred.first().map(|_| {
                "Preferred hosts are left out; `prefer` names sites or machines.".to_owned()
            }),
        );
        let algorithm = Algorithm::ALL.iter().find(|named| named.0 == policy.algorithm);
        let straggler_key = if settings.speculation { "speculate" } else { "fast_abort" };
        let lines = [
            Some(format!("retries = {}\n", policy.retries)),
            algorithm.map(|(_, name)| format!("algorithm = \"{name}\"\n")),
            policy
                .fast_abort_percent
                .map(|percent| format!("{straggler_key} = {}\n", f64::from(percent) / 100.0)),
            settings.running_max.map(|limit| format!("jobs = {limit}\n")),
        ];
        lines.into_iter().flatten().collect()
    }

    /// Converts each task to a row of the job list, with its submit time relative to `began_ms`.
    fn jobs(&self, began_ms: u64) -> Vec<ParsedJob> {
        let mut min_input_bytes: BTreeMap<&String, u64> = BTreeMap::new();
        for record in self.tasks.values().map(|task| &task.record) {
            let least = min_input_bytes.entry(&record.category).or_insert(u64::MAX);
            *least = record.input_bytes.min(*least);
        }
        let mut writers = BTreeMap::new();
        let steps = Steps::find(
            self.tasks.values().map(|task| (&*task.record, self.submitted_ms(task.record.task))),
        );
        let job = |task: &LoggedTask| {
            let record = &task.record;
            let settings = task.settings();
            let submitted_ms = self.submitted_ms(record.task).unwrap_or(0);
            let (mut names, is_reaction) =
                self.dependencies_and_files(task, submitted_ms, &steps, &mut writers);
            // If a log has only total sizes, invent files that add up to them. If the
            // tasks of a category read 100, 120 and 130 MB, they share one file of 100 MB, and the
            // extra 20 and 30 MB become private files.
            if task.has_only_file_totals() {
                let shared = min_input_bytes[&record.category];
                let file =
                    |name, bytes| (bytes > 0).then_some(NamedFile { name, bytes: Some(bytes) });
                names
                    .inputs
                    .extend(file(format!("{}.shared", category_name(&record.category)), shared));
                names
                    .inputs
                    .extend(file(format!("{}.in", record.task), record.input_bytes - shared));
                names.outputs.extend(file(format!("{}.out", record.task), record.output_bytes));
            }
            ParsedJob {
                kind: JobKind {
                    category: record.category.clone(),
                    cores: task.cores(),
                    memory_bytes: settings.memory_bytes,
                    priority: settings.policy.priority,
                    gpus: settings.gpus,
                    nodes: 0,
                    time_limit: settings.policy.wall_max,
                    submitter: record.submitter.clone(),
                },
                job: ListedTask {
                    at: Span::millis(if is_reaction {
                        0
                    } else {
                        submitted_ms.saturating_sub(began_ms)
                    }),
                    run_time: record.wall,
                    fails: record.state == TaskState::Failed,
                    ..ListedTask::default()
                },
                names: Some(Box::new(names)),
            }
        };
        self.tasks.values().map(job).collect()
    }

    /// Returns the names of a task's predecessors and files. Also returns whether its submit is a
    /// reaction, that is, came less than `REACTION_MS` after a predecessor ended.
    ///
    /// `writers` maps each file to the earlier tasks that wrote it. If the task succeeded, its
    /// outputs are added.
    fn dependencies_and_files(
        &self,
        task: &LoggedTask,
        submitted_ms: u64,
        steps: &Steps,
        writers: &mut BTreeMap<LoggedFile, BTreeSet<TaskId>>,
    ) -> (TaskNames, bool) {
        let id = task.record.task;
        let work = &task.work;
        let has_run = !task.record.host.is_empty();
        let ranges = work.after.iter().filter(|(first, last)| first <= last);
        let declared = ranges.flat_map(|(first, last)| self.tasks.range(*first..=*last));
        // If the task ran although a predecessor failed, it did not need that task's success.
        let declared = declared.filter(|(predecessor, earlier)| {
            **predecessor < id && !(has_run && earlier.record.state == TaskState::Failed)
        });
        // Keep only dependencies between tasks of the same submitter, because a simulated user
        // cannot wait for other users' tasks.
        let has_same_submitter = |predecessor: &TaskId| {
            self.tasks[predecessor].record.submitter == task.record.submitter
        };
        let after = BTreeSet::from_iter(
            declared.map(|(predecessor, _)| *predecessor).filter(has_same_submitter),
        );
        let ms_from_end_to_submit = |predecessor: &TaskId| {
            submitted_ms.checked_sub(self.tasks[predecessor].record.ended_ms?)
        };
        // Finds the task that produced an input file. Prefer a writer that is a declared
        // predecessor. Otherwise take the file's first writer, provided that it had ended before
        // this task was submitted.
        let writer_of = |file: &LoggedFile| {
            let candidates = writers.get(file)?;
            candidates
                .intersection(&after)
                .next()
                .or(candidates.first().filter(|writer| ms_from_end_to_submit(writer).is_some()))
                .copied()
                .filter(has_same_submitter)
        };
        let mut predecessors = Vec::from_iter(work.inputs.iter().filter_map(writer_of));
        predecessors.extend(&after);
        let ended_just_before = |predecessor: &TaskId| {
            ms_from_end_to_submit(predecessor).is_some_and(|ms| ms < REACTION_MS)
        };
        // The log may omit inputs: it lists none for a task that ran in the user's directory, and
        // only the largest for a task with many files. Missing inputs hide predecessors, so the
        // task waits for the whole previous step in two cases:
        // - It has no known predecessor, and was submitted right after that step ended.
        // - It seems to merge many results: it declares no dependency, at least 3 of its inputs
        //   were written by earlier tasks, and another input has no known writer.
        let has_unlisted_inputs =
            after.is_empty() && (3..work.inputs.len()).contains(&predecessors.len());
        let previous_step = Some(steps.before(id))
            .filter(|previous_step| previous_step.iter().all(has_same_submitter))
            .filter(|previous_step| {
                if predecessors.is_empty() {
                    previous_step.iter().any(ended_just_before)
                } else {
                    has_unlisted_inputs
                }
            })
            .unwrap_or_default();
        let is_reaction = predecessors.iter().chain(previous_step).any(ended_just_before);
        let name_input = |file| named_file(writer_of(file), file);
        let name_output = |file| named_file(Some(id), file);
        let names = TaskNames {
            id: id.to_string(),
            after: after.iter().chain(previous_step).map(TaskId::to_string).collect(),
            inputs: work.inputs.iter().map(name_input).collect(),
            outputs: work.outputs.iter().map(name_output).collect(),
            site_outputs: work.site_outputs.iter().map(name_output).collect(),
        };
        let written = work.outputs.iter().chain(&work.site_outputs);
        for file in written.filter(|_| task.record.state == TaskState::Done) {
            writers.entry(*file).or_default().insert(id);
        }
        (names, is_reaction)
    }
}

impl LoggedTask {
    pub fn settings(&self) -> LoggedSettings {
        self.work.settings.as_deref().cloned().unwrap_or_default()
    }

    pub fn cores(&self) -> u32 {
        self.record.cores_milli.div_ceil(1_000).max(1)
    }

    /// Returns whether the log has only the total sizes of the task's files.
    fn has_only_file_totals(&self) -> bool {
        self.work.is_empty() && (self.record.input_bytes > 0 || self.record.output_bytes > 0)
    }
}

/// Names a logged file. The prefix separates the files of different writers.
fn named_file(writer: Option<TaskId>, file: &LoggedFile) -> NamedFile {
    let LoggedFile(id, bytes) = *file;
    let prefix = writer.map(|task| format!("{task}.")).unwrap_or_default();
    NamedFile { name: format!("{prefix}{id:x}"), bytes: Some(bytes) }
}

/// If a task is submitted within this time after a predecessor ends, the submission is assumed to
/// have been triggered by that end, as in a workflow engine.
const REACTION_MS: u64 = 1_000;
