//! Infers which files a task should get from its predecessors.
//!
//! A user submits a pipeline in steps, without waiting for results in between. Suppose that step 1
//! declares the output `a.bam`, and step 2 runs `samtools index a.bam`. The local `a.bam` is still
//! missing or stale, so step 2 must get the file directly from step 1.
//!
//! Such a file is called *passed*. The command or `--input` must name the file, and a direct or
//! indirect predecessor must declare it as an output. A command reads the declared outputs from
//! this computer's records of earlier steps, and a map gets them from its script.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::env;
use std::path::{Path, PathBuf};

use muster_proto::diagnostic::CommandError;
use muster_proto::limits::PREDECESSORS_MAX;
use muster_proto::numbering::Numbering;
use muster_proto::os_text::local_path;
use muster_proto::os_text::printable;
use muster_proto::task::{Dependency, DependencyKind};
use muster_proto::task_set::{TaskRange, TaskSet, tasks_of};
use muster_proto::{RelPath, TaskId, os_text};
use muster_store::glob::{PathPattern, is_pattern};
use muster_study::dependency::{FINISHED_ELSEWHERE, TaskDependency};
use muster_study::paths::{normalize, with_directories};
use muster_study::records::deliveries::Deliveries;
use muster_study::records::recorded_tasks::{RecordedTasks, TaskInRun};

use super::step_merges::StepGraph;
use super::{Ensemble, EnsembleError};
use crate::arguments::{CommandWord, Row};
use crate::command_files::parts_of;
use crate::syntax::Syntax;

/// The predecessors' outputs that have not been downloaded to the current directory yet.
#[derive(Debug, Default)]
pub(super) struct PassedFiles {
    /// The outputs of the predecessors that all tasks share.
    common: OutputIndex,
    /// The outputs of each `--after-each` predecessor. With that option, the nth new task depends
    /// only on the nth predecessor.
    per_task: BTreeMap<TaskId, OutputIndex>,
    /// The dependencies that assign the tasks in `per_task` to the new tasks.
    assignments: Vec<TaskDependency>,
    /// The task in `per_task` that writes each path; `None` if several tasks do.
    writers: HashMap<String, Option<TaskId>>,
    /// The outputs of the tasks that the predecessors depend on, directly or indirectly.
    ancestors: OutputIndex,
    /// The files that earlier runs downloaded, to tell old results from the user's own files.
    /// Loaded only if a predecessor declares a pattern or `--output .`.
    earlier_downloads: Deliveries,
    current_dir: PathBuf,
}

/// Outputs, by the paths under which a command may name them.
#[derive(Debug, Default)]
struct OutputIndex {
    /// Outputs by the path to which they will be downloaded, relative to the current directory.
    by_destination: BTreeMap<String, Output>,
    /// Outputs by their name in the task's sandbox. The value is `None` if several tasks declare
    /// the name.
    by_name: BTreeMap<String, Option<Output>>,
    /// The tasks that declare each `(directory, pattern)`. `--output-dir out --output '*.bam'` has
    /// two keys: `("out/", "*.bam")` for the destination, and `("", "*.bam")` for the sandbox.
    patterns: BTreeMap<(String, String), Vec<TaskId>>,
}

#[derive(Clone, Debug)]
struct Output {
    task: TaskId,
    name: String,
}

/// The outputs of the tasks that a map waits for. The tasks have the numbers of their queue.
#[derive(Debug, Default)]
pub struct MapPredecessors {
    /// The outputs of the predecessors that all tasks share.
    pub common: Vec<ExpectedOutput>,
    /// For each task, its own predecessor with that predecessor's outputs.
    pub each: Vec<(TaskId, Vec<ExpectedOutput>)>,
    /// The outputs of indirect predecessors, earlier steps first.
    pub ancestors: Vec<ExpectedOutput>,
}

/// An output of a map's predecessor.
#[derive(Debug)]
pub struct ExpectedOutput {
    pub task: TaskId,
    /// The name or pattern in the sandbox.
    pub name: String,
    /// The absolute path to which the output has yet to be downloaded, if any.
    pub destination: Option<PathBuf>,
}

impl Ensemble {
    /// Sets the outputs that can be passed to the tasks of a map.
    pub fn expect_outputs(&mut self, predecessors: &MapPredecessors) {
        let current_dir = env::current_dir().unwrap_or_default();
        let index_of = |outputs: &[ExpectedOutput]| {
            let mut index = OutputIndex::default();
            outputs.iter().for_each(|output| index.add_expected(output, &current_dir));
            if self.in_place().is_some() {
                index.by_name.clear();
            }
            index
        };
        let each = predecessors.each.iter();
        let mut passed = PassedFiles {
            common: index_of(&predecessors.common),
            per_task: each.clone().map(|(task, outputs)| (*task, index_of(outputs))).collect(),
            ..PassedFiles::default()
        };
        let mut ranges: Vec<TaskRange> = Vec::new();
        for (task, _) in each {
            match ranges.last_mut() {
                Some((_, last)) if last.0 + 1 == task.0 => *last = *task,
                Some(_) | None => ranges.push((*task, *task)),
            }
        }
        passed.assignments.push(TaskDependency::Each(ranges));
        passed.ancestors.by_destination = index_of(&predecessors.ancestors).by_destination;
        passed.index_writers();
        self.passed_files = passed;
    }

    /// Reads the predecessors' declared outputs from this computer's records.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn find_passed_files(
        &mut self,
        numbering: &Numbering,
        records: &mut RecordedTasks,
    ) -> Result<(), CommandError> {
        let mut passed = PassedFiles {
            current_dir: env::current_dir().unwrap_or_default(),
            assignments: self.dependencies.clone(),
            ..PassedFiles::default()
        };
        let mut unrecorded_tasks = TaskSet::default();
        let mut in_place_task = None;
        for dependency in &self.dependencies {
            let is_common = matches!(dependency, TaskDependency::Common(_));
            let tasks = dependency.required_predecessors().into_iter().flat_map(tasks_of);
            for task in tasks.filter(|task| *task != FINISHED_ELSEWHERE) {
                let Some(recorded_task) = records
                    .find(numbering, task)?
                    .filter(|recorded_task| recorded_task.planned.is_some())
                else {
                    unrecorded_tasks.insert(task);
                    continue;
                };
                let index = if is_common {
                    &mut passed.common
                } else {
                    passed.per_task.entry(task).or_default()
                };
                index.add(task, recorded_task, &passed.current_dir);
                if recorded_task.run.start.is_in_place && recorded_task.end.is_none() {
                    in_place_task = Some(task);
                }
            }
        }
        self.steps =
            StepGraph::read(numbering, records, &self.predecessors(), &passed.current_dir)?;
        let steps = self.earlier_steps().clone();
        self.directory.iter_mut().for_each(|directory| directory.include_results_of(&steps));
        if self.steps.has_pending_directory()
            || passed
                .per_task
                .values()
                .chain([&passed.common])
                .any(|index| !index.patterns.is_empty())
        {
            passed.earlier_downloads =
                Deliveries::of_directory(records.state(), &passed.current_dir)?;
        }
        passed.index_writers();
        passed.ancestors = self.index_ancestors(numbering, records, &passed.current_dir)?;
        self.passed_files = passed;
        self.warn_of_local_copies(&unrecorded_tasks, in_place_task);
        Ok(())
    }

    /// Warns if tasks get local files although a predecessor may write newer versions.
    /// `in_place_task` is an unfinished predecessor that runs directly in the user's directory.
    fn warn_of_local_copies(&self, unrecorded_tasks: &TaskSet, in_place_task: Option<TaskId>) {
        // Warn only if tasks have uploaded inputs, because otherwise they cannot read a stale file.
        let has_files = self.in_place().is_none()
            && (self.seen_files().is_some_and(|files| !files.is_empty())
                || !self.planned_inputs(0).is_empty());
        if let Some((first, _)) = unrecorded_tasks.ranges().next().filter(|_| has_files) {
            self.file_finder.warn(format!(
                "this computer has no record of the outputs of {first}, so the local files are \
                 sent as they are; use --input-from {}:NAME to take a file from that task",
                first.0
            ));
        }
        if let Some(task) = in_place_task.filter(|_| has_files) {
            self.file_finder.warn(format!(
                "{task} runs in place, and the local files are sent as they are now: if the new \
                 tasks read what {task} writes, wait for it first, or let both steps run in place"
            ));
        }
        if self.in_place().is_some() && self.steps.has_pending_directory() {
            self.file_finder.warn("an earlier step runs in sandboxes, and in-place tasks see its files only after their download: wait for that step first, or let both steps run in place".to_owned());
        }
    }

    /// Indexes the indirect predecessors' outputs that belong below `current_dir` but have not been
    /// downloaded. If several steps declare a path, the last step wins.
    fn index_ancestors(
        &self,
        numbering: &Numbering,
        records: &mut RecordedTasks,
        current_dir: &Path,
    ) -> Result<OutputIndex, CommandError> {
        let direct_predecessors = self.predecessors();
        let mut index = OutputIndex::default();
        for task in records.with_ancestors(numbering, &direct_predecessors)? {
            let Some((recorded_task, planned)) = records
                .find(numbering, task)?
                .and_then(|recorded_task| Some((recorded_task, recorded_task.planned?)))
            else {
                continue;
            };
            let Some(dir) =
                relative_prefix(&recorded_task.run.start.locate(&planned.place), current_dir)
            else {
                continue;
            };
            // Direct predecessors have their own indexes, and in-place tasks write local files.
            let is_passed =
                !direct_predecessors.contains(task) && !recorded_task.run.start.is_in_place;
            // Ordinary outputs are downloaded when the task's `end` is recorded. Outputs that are
            // kept at a site are never downloaded.
            let master_outputs =
                planned.outputs.iter().map(|name| (name, recorded_task.end.is_none()));
            let outputs =
                master_outputs.chain(planned.site_outputs.iter().map(|name| (name, true)));
            for (name, is_not_downloaded) in outputs.filter(|(name, _)| !is_pattern(name)) {
                let name = normalize(name);
                if is_passed && is_not_downloaded {
                    index.by_destination.insert(format!("{dir}{name}"), Output { task, name });
                } else {
                    index.by_destination.remove(&format!("{dir}{name}"));
                }
            }
        }
        Ok(index)
    }

    /// Returns the passed files that all tasks share, which are named without placeholders.
    pub(super) fn shared_passed_files(&self) -> Result<Vec<Dependency>, EnsembleError> {
        let passed = &self.passed_files;
        self.match_words(&[&passed.common, &passed.ancestors], || {
            let inputs = self.inputs.iter().filter(|input| !input.has_placeholders());
            inputs
                .filter_map(|input| input.as_word(&Row::empty()))
                .chain(self.command_pattern.shared_words())
                .collect()
        })
    }

    /// Returns the passed files of the task whose arguments are `row`. `sandbox_row` holds the same
    /// arguments, with file paths as they appear in the sandbox.
    pub(super) fn row_passed_files(
        &self,
        row: &Row,
        sandbox_row: &Row,
    ) -> Result<Vec<Dependency>, EnsembleError> {
        let passed = &self.passed_files;
        let own_predecessor_indexes =
            passed.assignments.iter().filter_map(|each| each.of_task(sandbox_row.number));
        let own_predecessor_indexes = own_predecessor_indexes.filter_map(|dependency| {
            passed.per_task.get(&dependency.last).filter(|_| dependency.first == dependency.last)
        });
        let collect_words = || -> Vec<CommandWord> {
            let values = sandbox_row.values.iter().cloned().map(CommandWord::literal);
            let row_words = self.command_pattern.row_words(sandbox_row).into_iter();
            row_words
                .chain(values)
                .chain(self.inputs.iter().filter_map(|input| input.as_word(row)))
                .chain(self.command_pattern.shared_words())
                .collect()
        };
        // With `--after-each`, the two steps may have different argument lists. New task 1 may then
        // name a file that predecessor 2 writes, so also search every predecessor that writes a
        // named file.
        let words = if passed.writers.is_empty() { Vec::new() } else { collect_words() };
        let paths = words
            .iter()
            .flat_map(|word| [word.text.as_str()].into_iter().chain(parts_of(&word.text)));
        let writers =
            BTreeSet::from_iter(paths.filter_map(|path| *passed.writers.get(&normalize(path))?));
        let writer_indexes = writers.iter().map(|writer| &passed.per_task[writer]);
        let indexes = Vec::from_iter(
            own_predecessor_indexes
                .chain([&passed.common])
                .chain(writer_indexes)
                .chain([&passed.ancestors]),
        );
        self.match_words(&indexes, || {
            // A library replaces a renamed input by the predecessor's output itself.
            if self.map.is_none() {
                self.warn_of_stale_inputs(&indexes, row);
            }
            collect_words()
        })
    }

    /// Warns if an input option renames, unpacks or takes a byte range of a predecessor's output.
    /// Such an input cannot be passed, so the task gets the stale local file.
    fn warn_of_stale_inputs(&self, indexes: &[&OutputIndex], row: &Row) {
        for path in self.inputs.iter().filter_map(|input| input.converted_path(row)) {
            if let Some(output) =
                indexes.iter().find_map(|index| index.by_destination.get(&normalize(&path)))
            {
                self.file_finder.warn(format!(
                    "the local {} is sent as it is now, although {} will write a new one: wait \
                     for that task first, or use --input-from",
                    printable(&path),
                    output.task
                ));
            }
        }
    }

    /// Returns a dependency on each output in `indexes` that a word of the command names.
    fn match_words(
        &self,
        indexes: &[&OutputIndex],
        collect_words: impl FnOnce() -> Vec<CommandWord>,
    ) -> Result<Vec<Dependency>, EnsembleError> {
        if indexes.iter().all(|index| {
            index.by_destination.is_empty() && index.by_name.is_empty() && index.patterns.is_empty()
        }) {
            return Ok(Vec::new());
        }
        let mut outputs_by_path: BTreeMap<String, Output> = BTreeMap::new();
        for word in collect_words().iter().filter(|word| !word.is_overwritten()) {
            // Later matches overwrite earlier ones. Iterate in reverse, so that the first index
            // (the task's own predecessor) wins.
            for index in indexes.iter().rev() {
                if let Some(wildcard) = &word.pattern {
                    outputs_by_path.extend(index.matching(wildcard.trim_start_matches("./")));
                }
                let paths = [word.text.as_str()].into_iter().chain(parts_of(&word.text));
                for path in paths.filter(|path| !path.starts_with('/')).map(normalize) {
                    let exact_matches = index.at_or_below(&path);
                    let pattern_match =
                        exact_matches.is_empty().then(|| self.match_patterns(index, &path));
                    outputs_by_path
                        .extend(exact_matches.into_iter().chain(pattern_match.flatten()));
                }
            }
        }
        // Skip a path that the task already gets from `--input-from` or inside a passed directory.
        // Task number 0 selects the dependencies that all tasks share.
        let explicit_inputs = self.dependencies_of(0);
        let explicit_inputs = BTreeSet::from_iter(
            explicit_inputs.filter_map(|dependency| Some(dependency.input_name()?.to_string())),
        );
        let is_covered = |path: &str| {
            with_directories(path).any(|ancestor| {
                explicit_inputs.contains(ancestor)
                    || ancestor != path && outputs_by_path.contains_key(ancestor)
            })
        };
        let needed_outputs = outputs_by_path.iter().filter(|(path, _)| !is_covered(path));
        let dependencies = Vec::from_iter(needed_outputs.filter_map(|(path, output)| {
            let kind = DependencyKind::of_output(
                RelPath::new(&output.name).ok()?,
                RelPath::new(path).ok()?,
            );
            Some(Dependency { first: output.task, last: output.task, kind })
        }));
        match dependencies.first() {
            Some(first) if self.in_place().is_some() => Err(EnsembleError::PassedInPlace {
                task: first.last,
                name: first.input_name().map(ToString::to_string).unwrap_or_default(),
            }),
            _ if dependencies.len() >= PREDECESSORS_MAX => Err(EnsembleError::ManyPassedFiles),
            _ => Ok(dependencies),
        }
    }

    /// Matches `path` against the predecessors' output patterns. An existing local file that no run
    /// has downloaded belongs to the user, and is never matched.
    fn match_patterns(&self, index: &OutputIndex, path: &str) -> Option<(String, Output)> {
        let mut matching = index.patterns.iter().filter_map(|((dir, pattern), tasks)| {
            let name = path.strip_prefix(dir.as_str())?;
            PathPattern::new(pattern).covers(name).then_some((name, tasks))
        });
        let (name, tasks) = matching.next()?;
        if local_path(path).exists() && !self.passed_files.is_earlier_result(path) {
            return None;
        }
        let has_single_writer = tasks.len() == 1 && matching.all(|other| other.1 == tasks);
        // Do not guess if several predecessors could write the file, if `path` is itself a pattern,
        // or if the new tasks declare `path` as their own output.
        if !has_single_writer || is_pattern(path) || self.declared_outputs().covers(path) {
            self.file_finder.warn(format!(
                "{} is not taken from {}, which declares only a pattern for it: name the file in \
                 that task's {}",
                printable(path),
                tasks[0],
                match self.syntax {
                    Syntax::CommandLine => "--output, or use --input-from",
                    Syntax::Python => "output=, or use input_from=",
                }
            ));
            return None;
        }
        Some((path.to_owned(), Output { task: tasks[0], name: name.to_owned() }))
    }
}

impl PassedFiles {
    /// Returns whether a recorded run has downloaded the file at this relative path.
    pub(super) fn is_earlier_result(&self, path: &str) -> bool {
        !self.earlier_downloads.to(&self.current_dir.join(local_path(path))).is_empty()
    }

    fn index_writers(&mut self) {
        for (task, index) in &self.per_task {
            for destination in index.by_destination.keys() {
                self.writers
                    .entry(destination.clone())
                    .and_modify(|writer| *writer = None)
                    .or_insert(Some(*task));
            }
        }
    }
}

impl OutputIndex {
    /// Adds the outputs of a task, unless they are already in the directory `current_dir`.
    fn add(&mut self, task: TaskId, recorded_task: TaskInRun<'_>, current_dir: &Path) {
        let (start, Some(planned)) = (&recorded_task.run.start, recorded_task.planned) else {
            return;
        };
        let dir = relative_prefix(&start.locate(&planned.place), current_dir);
        let delivered =
            recorded_task.end.filter(|end| end.failure.is_none()).map(|end| &end.delivered);
        let mut delivered_paths =
            delivered.into_iter().flatten().map(|(path, _)| start.locate(path));
        if start.is_in_place || delivered_paths.any(|path| path.starts_with(current_dir)) {
            // Still add the outputs that are kept at a site, because they are never downloaded.
            return planned.site_outputs.iter().for_each(|name| self.add_name(task, name, None));
        }
        for name in planned.outputs.iter().chain(&planned.site_outputs) {
            self.add_name(task, name, dir.as_deref());
        }
    }

    fn add_expected(&mut self, output: &ExpectedOutput, current_dir: &Path) {
        let ExpectedOutput { task, name, destination } = output;
        let path = destination.as_ref().and_then(|path| relative_prefix(path, current_dir));
        let path = path.as_deref().map(|path| path.trim_end_matches('/'));
        let name = normalize(name);
        if is_pattern(&name) {
            return self.add_name(*task, &name, path.and_then(|path| path.strip_suffix(&name)));
        }
        // A map has always uploaded a local file that no predecessor replaces.
        if !local_path(&name).exists() {
            self.add_name(*task, &name, None);
        }
        self.by_destination
            .extend(path.map(|path| (path.to_owned(), Output { task: *task, name })));
    }

    /// Indexes one declared output name or pattern. `dir` is the prefix of its destination, or
    /// `None` if it is not downloaded below the current directory.
    fn add_name(&mut self, task: TaskId, name: &str, dir: Option<&str>) {
        if is_pattern(name) {
            // Ignore catch-all patterns, which would match every word of the command.
            let dirs = BTreeSet::from_iter(dir.into_iter().chain([""]));
            for dir in dirs.into_iter().filter(|_| !name.trim_matches(['*', '/']).is_empty()) {
                let tasks = self.patterns.entry((dir.to_owned(), name.to_owned())).or_default();
                tasks.extend((tasks.last() != Some(&task)).then_some(task));
            }
            return;
        }
        let output = Output { task, name: normalize(name) };
        if let Some(dir) = dir {
            self.by_destination.insert(format!("{dir}{}", output.name), output.clone());
        }
        let entry = self.by_name.entry(output.name.clone());
        entry.or_insert(Some(output)).take_if(|existing| existing.task != task);
    }

    /// Returns the outputs whose paths start with `text`. Destination paths come last, so that they
    /// override sandbox names.
    fn beginning_with<'a>(
        &'a self,
        text: &'a str,
    ) -> impl Iterator<Item = (&'a String, &'a Output)> {
        let has_prefix = move |path: &String| path.starts_with(text);
        let by_name =
            self.by_name.range(text.to_owned()..).take_while(move |entry| has_prefix(entry.0));
        let by_destination = self
            .by_destination
            .range(text.to_owned()..)
            .take_while(move |entry| has_prefix(entry.0));
        by_name.filter_map(|(path, output)| Some((path, output.as_ref()?))).chain(by_destination)
    }

    /// Returns the outputs that a wildcard of the command matches.
    fn matching(&self, wildcard: &str) -> Vec<(String, Output)> {
        let pattern = PathPattern::new(wildcard);
        let candidates =
            self.beginning_with(wildcard.split(['*', '?', '[']).next().unwrap_or_default());
        let candidates = candidates.filter(|(path, _)| pattern.covers(path));
        candidates.map(|(path, output)| (path.clone(), output.clone())).collect()
    }

    /// Returns the outputs at or below `path`. If `path` is `d/x` and a task declares the directory
    /// `d`, the result has `d/x` as an output of that task.
    fn at_or_below(&self, path: &str) -> Vec<(String, Output)> {
        let enclosing = with_directories(path).find_map(|ancestor| {
            let output = self
                .by_destination
                .get(ancestor)
                .or_else(|| self.by_name.get(ancestor)?.as_ref())?;
            let name = format!("{}{}", output.name, &path[ancestor.len()..]);
            Some((path.to_owned(), Output { name, ..*output }))
        });
        let dir = format!("{path}/");
        let nested = self.beginning_with(&dir).map(|(path, output)| (path.clone(), output.clone()));
        enclosing.into_iter().chain(nested).collect()
    }
}

/// Returns the path prefix for files in `destination`, or `None` if `destination` is outside `current_dir`.
pub(super) fn relative_prefix(destination: &Path, current_dir: &Path) -> Option<String> {
    let dir =
        os_text::encode(destination.strip_prefix(current_dir).ok()?.as_os_str().as_encoded_bytes());
    Some(if dir.is_empty() { String::new() } else { format!("{dir}/") })
}
