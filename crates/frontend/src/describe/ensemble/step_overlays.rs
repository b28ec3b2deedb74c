//! Gives a task's input directories the files that earlier steps write, but that are not downloaded
//! yet. Otherwise the task would compute from old copies.
//!
//! A declared name becomes an ordinary dependency on that output. If a step declares a pattern or
//! `--output .`, only the worker learns the names, so the task gets an [`Overlay`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_executor::glob::PathPattern;
use muster_proto::limits::PREDECESSORS_MAX;
use muster_proto::task::{Dependency, DependencyKind, Overlay, WHOLE_DIRECTORY};
use muster_proto::task_set::{TaskSet, tasks_of};
use muster_proto::{HERE, RelPath, TaskId};

use super::passed_files::place_below;
use super::{Ensemble, EnsembleError};
use crate::describe::arguments::Row;
use crate::describe::command_files::normalize;
use crate::describe::sandbox_path::{is_pattern, local_path};
use crate::records::fingerprint::join;
use crate::records::recorded_tasks::{RecordedTasks, TaskInRun};
use crate::records::run_record::EarlierSteps;
use crate::{Client, FileError, TaskRange};

/// The recorded tasks that an ensemble depends on, directly or through other steps.
#[derive(Debug, Default)]
pub(super) struct StepGraph {
    tasks: BTreeMap<TaskId, StepTask>,
    summary: EarlierSteps,
    has_pending_outputs: bool,
    has_pending_directory: bool,
    supports_overlays: bool,
}

#[derive(Debug)]
struct StepTask {
    predecessors: Vec<TaskRange>,
    /// The number of steps before the task.
    step: u32,
    /// The directory of the outputs, relative to the current directory.
    place: String,
    /// The declared names and patterns, unless the outputs are already on this disk.
    pending: Vec<String>,
}

impl StepGraph {
    /// Follows the dependencies of `predecessors` through the records.
    pub fn read(
        client: &Client,
        records: &mut RecordedTasks,
        predecessors: &TaskSet,
        here: &Path,
    ) -> Result<StepGraph, FileError> {
        let mut graph = StepGraph {
            supports_overlays: client.supports_overlays(),
            ..StepGraph::default()
        };
        let (mut open, mut seen) = (Vec::from_iter(predecessors.ranges()), TaskSet::default());
        while let Some(range) = open.pop() {
            for task in seen.absent_in(range).into_iter().flat_map(tasks_of) {
                if let Some(found) = records.find(client, task)? {
                    let step = StepTask::new(found, here);
                    open.extend(&step.predecessors);
                    graph.summary.commands.insert(found.run.start.command);
                    graph.summary.count = graph.summary.count.max(step.step + 1);
                    graph.has_pending_outputs |= !step.pending.is_empty();
                    graph.has_pending_directory |=
                        step.pending.iter().any(|name| name == WHOLE_DIRECTORY);
                    graph.tasks.insert(task, step);
                }
            }
            seen.insert_range(range);
        }
        graph.summary.tasks = seen.ranges().collect();
        Ok(graph)
    }

    /// Returns whether a task with `--output .` has not been downloaded yet.
    pub fn has_pending_directory(&self) -> bool {
        self.has_pending_directory
    }

    /// Returns the tasks in `open` and their own predecessors, if they have pending outputs.
    fn find_pending(&self, mut open: Vec<TaskRange>) -> BTreeMap<TaskId, &StepTask> {
        let (mut found, mut seen) = (BTreeMap::new(), TaskSet::default());
        while let Some(range) = open.pop() {
            for (first, last) in seen.absent_in(range) {
                for (id, task) in self.tasks.range(first..=last) {
                    open.extend(&task.predecessors);
                    found.extend((!task.pending.is_empty()).then_some((*id, task)));
                }
            }
            seen.insert_range(range);
        }
        found
    }
}

impl StepTask {
    fn new(found: TaskInRun<'_>, here: &Path) -> StepTask {
        let start = &found.run.start;
        let dependencies = start
            .dependencies
            .iter()
            .filter_map(|all| all.of_task(found.number));
        let is_here = start.is_in_place
            || found.run.last_end(found.number).is_some_and(|end| {
                end.failure.is_none()
                    && end
                        .delivered
                        .iter()
                        .all(|(path, _)| start.locate(path).starts_with(here))
            });
        let outputs = found.planned.and_then(|planned| {
            let place = normalize(&place_below(&start.locate(&planned.place), here)?);
            let names = planned.outputs.iter().map(|name| {
                if is_pattern(name) {
                    name.clone()
                } else {
                    normalize(name)
                }
            });
            (!is_here).then(|| (place, names.collect()))
        });
        let (place, pending) = outputs.unwrap_or_default();
        StepTask {
            predecessors: successes(dependencies),
            step: start.earlier_steps.count,
            place,
            pending,
        }
    }

    /// Returns whether the output `name` may have files in `directory`.
    fn reaches(&self, name: &str, directory: &str) -> bool {
        let fixed_part = if is_pattern(name) {
            PathPattern::new(name).base()
        } else {
            name.to_owned()
        };
        let path = join(&self.place, &fixed_part);
        let may_descend =
            !is_pattern(name) || name.contains("**") || name.contains('/') || name.ends_with('*');
        below(&path, directory).is_some() || may_descend && below(directory, &path).is_some()
    }

    fn overlay(&self, directory: &str, number: usize) -> Option<DependencyKind> {
        let path = |text: &str| RelPath::new(if text.is_empty() { HERE } else { text }).ok();
        let (output, target) =
            below(directory, &self.place).map_or(("", &*self.place), |rest| (rest, directory));
        Some(DependencyKind::Overlay(Box::new(Overlay {
            output: path(output)?,
            staging: path(&format!(".muster-step-{number}"))?,
            target: path(target)?,
            step: self.step,
        })))
    }
}

impl Ensemble {
    /// Returns the steps before this ensemble, after [`Ensemble::find_passed_files`].
    pub(crate) fn earlier_steps(&self) -> &EarlierSteps {
        &self.steps.summary
    }

    /// Returns whether every task gets the current directory as an input.
    pub(crate) fn sends_whole_directory(&self) -> bool {
        self.shared_plan()
            .iter()
            .any(|input| normalize(&input.source).is_empty())
    }

    /// Returns the dependencies that bring the input directories of a row up to date. The outputs
    /// in `passed` are already taken from predecessors.
    pub(super) fn directory_updates(
        &self,
        row: &Row,
        passed: &[Dependency],
    ) -> Result<Vec<Dependency>, EnsembleError> {
        let directories = self.outdated_directories(row);
        if directories.is_empty() {
            return Ok(Vec::new());
        }
        let (mut named, mut overlays, mut needs_overlays) = (BTreeMap::new(), Vec::new(), false);
        for (id, task) in self
            .steps
            .find_pending(successes(self.dependencies_of(row.number)))
        {
            for directory in &directories {
                let names = Vec::from_iter(
                    task.pending
                        .iter()
                        .filter(|name| task.reaches(name, directory)),
                );
                if !names.is_empty() {
                    overlays.extend(
                        task.overlay(directory, overlays.len())
                            .map(|kind| on_task(id, kind)),
                    );
                }
                for name in names {
                    let path = join(&task.place, name);
                    // A named directory would replace the local one, which may have other results.
                    needs_overlays |= is_pattern(name)
                        || local_path(&path).is_dir()
                        || named.insert(path, (id, name)).is_some();
                }
            }
        }
        if overlays.len().max(named.len()) + passed.len() >= PREDECESSORS_MAX {
            return Err(EnsembleError::ManyPassedFiles);
        }
        if needs_overlays && self.steps.supports_overlays {
            return Ok(overlays);
        }
        if needs_overlays {
            self.files.warn("the master runs an earlier release, so the local files are sent as they are now, without the outputs of earlier steps; wait for those steps first, or upgrade the master".to_owned());
        }
        for dependency in self
            .dependencies_of(row.number)
            .chain(passed.iter().cloned())
        {
            named.remove(dependency.input_name().map_or("", RelPath::as_str));
        }
        let outputs = named.into_iter().filter_map(|(path, (id, name))| {
            Some(on_task(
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
        for input in self.shared_plan().into_iter().chain(self.own_plan(row)) {
            let path = normalize(&input.source);
            // A step with `--output .` may write any earlier result again.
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

fn successes(dependencies: impl Iterator<Item = Dependency>) -> Vec<TaskRange> {
    let successes = dependencies.filter(|dependency| dependency.kind == DependencyKind::Succeeded);
    successes
        .map(|dependency| (dependency.first, dependency.last))
        .collect()
}

fn on_task(task: TaskId, kind: DependencyKind) -> Dependency {
    Dependency {
        first: task,
        last: task,
        kind,
    }
}

/// Returns the rest of `path` if it is at or below `directory`.
fn below<'a>(path: &'a str, directory: &str) -> Option<&'a str> {
    Path::new(path).strip_prefix(directory).ok()?.to_str()
}
