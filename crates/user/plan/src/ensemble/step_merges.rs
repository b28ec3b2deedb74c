//! Updates a task's input directories with the outputs of earlier steps.
//!
//! For example, one step writes `data/a.txt`, and the next step has the input directory `data`. If
//! `a.txt` has not been downloaded yet (it is *pending*), the local `data` is stale.
//!
//! A named output becomes an ordinary dependency. If a step declares a pattern or `--output .`, the
//! file names are not known in advance, so the task gets a [`Merge`]: the worker copies that
//! step's outputs over the directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_proto::limits::PREDECESSORS_MAX;
use muster_proto::numbering::Numbering;
use muster_proto::os_text::local_path;
use muster_proto::task::{Dependency, DependencyKind, Merge, WHOLE_DIRECTORY};
use muster_proto::task_set::{TaskRange, TaskSet, tasks_of};
use muster_proto::{HERE, RelPath, TaskId};
use muster_store::FileError;
use muster_store::glob::{PathPattern, is_pattern};
use muster_study::fingerprint::join;
use muster_study::paths::normalize;
use muster_study::records::recorded_tasks::{RecordedTasks, TaskInRun};
use muster_study::records::run_record::EarlierSteps;

use super::passed_files::relative_prefix;
use super::{Ensemble, EnsembleError};
use crate::arguments::Row;

/// The earlier tasks on which the new tasks depend, directly or through other steps. Only tasks in
/// this computer's run records are included.
#[derive(Debug, Default)]
pub(super) struct StepGraph {
    tasks: BTreeMap<TaskId, StepTask>,
    summary: EarlierSteps,
    /// Whether any task has pending outputs.
    has_pending_outputs: bool,
    /// Whether a task with `--output .` has pending outputs.
    has_pending_directory: bool,
}

#[derive(Debug)]
struct StepTask {
    predecessors: Vec<TaskRange>,
    /// The number of steps before the task.
    step: u32,
    /// The output directory, relative to the current directory.
    output_dir: String,
    /// The declared output names and patterns. Empty if the outputs are already local.
    pending_outputs: Vec<String>,
}

impl StepGraph {
    /// Builds the graph by following the dependencies of `predecessors` through the local run
    /// records.
    pub fn read(
        numbering: &Numbering,
        records: &mut RecordedTasks,
        predecessors: &TaskSet,
        current_dir: &Path,
    ) -> Result<StepGraph, FileError> {
        let mut graph = StepGraph::default();
        let mut to_visit = Vec::from_iter(predecessors.ranges());
        let mut seen = TaskSet::default();
        while let Some(range) = to_visit.pop() {
            for task in seen.absent_in(range).into_iter().flat_map(tasks_of) {
                if let Some(recorded_task) = records.find(numbering, task)? {
                    let step_task = StepTask::new(recorded_task, current_dir);
                    to_visit.extend(&step_task.predecessors);
                    graph.summary.commands.insert(recorded_task.run.start.command);
                    graph.summary.count = graph.summary.count.max(step_task.step + 1);
                    graph.has_pending_outputs |= !step_task.pending_outputs.is_empty();
                    graph.has_pending_directory |=
                        step_task.pending_outputs.iter().any(|name| name == WHOLE_DIRECTORY);
                    graph.tasks.insert(task, step_task);
                }
            }
            seen.insert_range(range);
        }
        graph.summary.tasks = seen.ranges().collect();
        Ok(graph)
    }

    /// Returns whether the outputs of a task with `--output .` have yet to be downloaded.
    pub fn has_pending_directory(&self) -> bool {
        self.has_pending_directory
    }

    /// Returns the tasks with pending outputs among `to_visit` and their transitive predecessors.
    fn find_pending(&self, mut to_visit: Vec<TaskRange>) -> BTreeMap<TaskId, &StepTask> {
        let mut pending_tasks = BTreeMap::new();
        let mut seen = TaskSet::default();
        while let Some(range) = to_visit.pop() {
            for (first, last) in seen.absent_in(range) {
                for (id, task) in self.tasks.range(first..=last) {
                    to_visit.extend(&task.predecessors);
                    pending_tasks.extend((!task.pending_outputs.is_empty()).then_some((*id, task)));
                }
            }
            seen.insert_range(range);
        }
        pending_tasks
    }
}

impl StepTask {
    fn new(recorded_task: TaskInRun<'_>, current_dir: &Path) -> StepTask {
        let start = &recorded_task.run.start;
        let dependencies = start
            .dependencies
            .iter()
            .filter_map(|dependency| dependency.of_task(recorded_task.number));
        // The outputs are local if the task runs in place, or if it succeeded and its files were
        // downloaded below `current_dir`.
        let is_local = start.is_in_place
            || recorded_task.last_end.is_some_and(|end| {
                end.failure.is_none()
                    && end
                        .delivered
                        .iter()
                        .all(|(path, _)| start.locate(path).starts_with(current_dir))
            });
        let outputs = recorded_task.planned.and_then(|planned| {
            let output_dir =
                normalize(&relative_prefix(&start.locate(&planned.place), current_dir)?);
            let names = planned
                .outputs
                .iter()
                .map(|name| if is_pattern(name) { name.clone() } else { normalize(name) });
            (!is_local).then(|| (output_dir, names.collect()))
        });
        let (output_dir, pending) = outputs.unwrap_or_default();
        StepTask {
            predecessors: required_successes(dependencies),
            step: start.earlier_steps.count,
            output_dir,
            pending_outputs: pending,
        }
    }

    /// Returns whether the output `name` may put files in `directory`.
    fn may_write_to(&self, name: &str, directory: &str) -> bool {
        let literal_prefix =
            if is_pattern(name) { PathPattern::new(name).base() } else { name.to_owned() };
        let path = join(&self.output_dir, &literal_prefix);
        // For the directory `a/b`, the output `a/b/x` lies inside it. The outputs `a` and `a/**`
        // start above it, but may descend into it.
        let may_descend =
            !is_pattern(name) || name.contains("**") || name.contains('/') || name.ends_with('*');
        strip_directory(&path, directory).is_some()
            || may_descend && strip_directory(directory, &path).is_some()
    }

    /// Returns the merge that copies this task's outputs over `directory`. `number` makes the
    /// name of the staging directory unique.
    fn merge(&self, directory: &str, number: usize) -> Option<DependencyKind> {
        let path = |text: &str| RelPath::new(if text.is_empty() { HERE } else { text }).ok();
        // If `directory` is inside the output directory, copy only that part of the outputs.
        // Otherwise copy all outputs to the output directory.
        let (output, target) = strip_directory(directory, &self.output_dir)
            .map_or(("", &*self.output_dir), |rest| (rest, directory));
        Some(DependencyKind::Merge(Box::new(Merge {
            output: path(output)?,
            staging: path(&format!(".muster-step-{number}"))?,
            target: path(target)?,
            step: self.step,
        })))
    }
}

impl Ensemble {
    /// Returns a summary of the earlier steps. Valid after [`Ensemble::find_passed_files`].
    pub fn earlier_steps(&self) -> &EarlierSteps {
        &self.steps.summary
    }

    /// Returns the dependencies that bring one task's input directories up to date. Leaves out the
    /// outputs in `predecessor_files`, which the task already gets.
    pub(super) fn directory_updates(
        &self,
        row: &Row,
        predecessor_files: &[Dependency],
    ) -> Result<Vec<Dependency>, EnsembleError> {
        let directories = self.outdated_directories(row);
        if directories.is_empty() {
            return Ok(Vec::new());
        }
        let mut named_outputs = BTreeMap::new();
        let mut merges = Vec::new();
        let mut needs_merges = false;
        for (id, task) in
            self.steps.find_pending(required_successes(self.dependencies_of(row.number)))
        {
            for directory in &directories {
                let names = Vec::from_iter(
                    task.pending_outputs.iter().filter(|name| task.may_write_to(name, directory)),
                );
                if !names.is_empty() {
                    merges.extend(
                        task.merge(directory, merges.len()).map(|kind| dependency_on(id, kind)),
                    );
                }
                for name in names {
                    let path = join(&task.output_dir, name);
                    // Merges are needed for a pattern, and for a path that occurs twice. They are
                    // also needed if the output is a directory, because an ordinary dependency
                    // would replace the whole local directory, which may hold other results.
                    needs_merges |= is_pattern(name)
                        || local_path(&path).is_dir()
                        || named_outputs.insert(path, (id, name)).is_some();
                }
            }
        }
        if merges.len().max(named_outputs.len()) + predecessor_files.len() >= PREDECESSORS_MAX {
            return Err(EnsembleError::ManyPassedFiles);
        }
        if needs_merges {
            return Ok(merges);
        }
        for dependency in self.dependencies_of(row.number).chain(predecessor_files.iter().cloned())
        {
            named_outputs.remove(dependency.input_name().map_or("", RelPath::as_str));
        }
        let outputs = named_outputs.into_iter().filter_map(|(path, (id, name))| {
            Some(dependency_on(
                id,
                DependencyKind::of_output(RelPath::new(name).ok()?, RelPath::new(&path).ok()?),
            ))
        });
        Ok(outputs.collect())
    }

    /// Returns the input directories that earlier steps may still change. An empty path stands for
    /// the whole sandbox.
    fn outdated_directories(&self, row: &Row) -> BTreeSet<String> {
        let mut directories = BTreeSet::new();
        if !self.steps.has_pending_outputs || self.in_place().is_some() {
            return directories;
        }
        if self.directory.is_some() {
            return BTreeSet::from([String::new()]);
        }
        for input in self.shared_plan().into_iter().chain(self.row_plan(row)) {
            let path = normalize(&input.source);
            // Update the whole sandbox if the input is `.`. Also do so if the input is a previously
            // downloaded result, because a pending step with `--output .` may rewrite that file.
            if path.is_empty()
                || self.steps.has_pending_directory && self.passed_files.is_earlier_result(&path)
            {
                return BTreeSet::from([String::new()]);
            }
            if path == normalize(&input.name)
                && !path.starts_with("..")
                && local_path(&path).is_dir()
            {
                directories.insert(path);
            }
        }
        directories
    }
}

/// Returns the tasks that must succeed according to `dependencies`.
fn required_successes(dependencies: impl Iterator<Item = Dependency>) -> Vec<TaskRange> {
    let successes = dependencies.filter(|dependency| dependency.kind == DependencyKind::Succeeded);
    successes.map(|dependency| (dependency.first, dependency.last)).collect()
}

fn dependency_on(task: TaskId, kind: DependencyKind) -> Dependency {
    Dependency { first: task, last: task, kind }
}

/// Returns the rest of `path` if it is at or below `directory`.
fn strip_directory<'a>(path: &'a str, directory: &str) -> Option<&'a str> {
    Path::new(path).strip_prefix(directory).ok()?.to_str()
}
