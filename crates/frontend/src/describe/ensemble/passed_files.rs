//! The files that tasks get from their predecessors, because the command or `--input` names them
//! and a predecessor, or an earlier step of the chain, declares them as outputs.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::env;
use std::path::{Path, PathBuf};

use muster_executor::glob::PathPattern;
use muster_proto::diagnostic::CommandError;
use muster_proto::limits::PREDECESSORS_MAX;
use muster_proto::task::{Dependency, DependencyKind};
use muster_proto::task_set::{TaskSet, tasks_of};
use muster_proto::{RelPath, TaskId, os_text};

use super::step_overlays::StepGraph;
use super::{Ensemble, EnsembleError, TaskDependency};
use crate::Client;
use crate::describe::arguments::{CommandWord, Row};
use crate::describe::command_files::{normalize, parts_of, with_directories};
use crate::describe::sandbox_path::{is_pattern, local_path};
use crate::receive::notes::shown;
use crate::records::deliveries::Deliveries;
use crate::records::recorded_tasks::{RecordedTasks, TaskInRun};

/// The outputs of an ensemble's predecessors that have not been delivered to this directory.
#[derive(Debug, Default)]
pub(super) struct PassedFiles {
    /// The outputs of the predecessors that all tasks share.
    common: OutputIndex,
    /// The outputs of the predecessors of individual tasks.
    own: BTreeMap<TaskId, OutputIndex>,
    /// The task in `own` that writes each path; `None` if several tasks do.
    writers: HashMap<String, Option<TaskId>>,
    /// The outputs of the tasks that the predecessors depend on, directly or indirectly.
    ancestors: OutputIndex,
    /// The results of earlier runs, if a predecessor declares a pattern.
    earlier: Deliveries,
    here: PathBuf,
}

/// Outputs, by the paths under which a command may name them.
#[derive(Debug, Default)]
struct OutputIndex {
    /// Outputs by destination path, relative to the current directory.
    placed: BTreeMap<String, Output>,
    /// Outputs by sandbox name; `None` for a name that several tasks declare.
    named: BTreeMap<String, Option<Output>>,
    /// The tasks that declare each pattern, keyed by directory prefix and pattern.
    patterns: BTreeMap<(String, String), Vec<TaskId>>,
}

#[derive(Clone, Debug)]
struct Output {
    task: TaskId,
    name: String,
}

impl Ensemble {
    /// Reads the predecessors' declared outputs from this computer's records.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn find_passed_files(
        &mut self,
        client: &Client,
        records: &mut RecordedTasks,
    ) -> Result<(), CommandError> {
        let mut passed = PassedFiles {
            here: env::current_dir().unwrap_or_default(),
            ..PassedFiles::default()
        };
        let (mut unknown, mut in_place) = (TaskSet::default(), None);
        for dependency in &self.dependencies {
            let is_common = matches!(dependency, TaskDependency::Common(_));
            let tasks = dependency.successes().into_iter().flat_map(tasks_of);
            for task in tasks.filter(|task| !self.skipped_predecessors.contains(*task)) {
                let Some(found) = records
                    .find(client, task)?
                    .filter(|found| found.planned.is_some())
                else {
                    unknown.insert(task);
                    continue;
                };
                let index = if is_common {
                    &mut passed.common
                } else {
                    passed.own.entry(task).or_default()
                };
                index.add(task, found, &passed.here);
                if found.run.start.is_in_place && found.end.is_none() {
                    in_place = Some(task);
                }
            }
        }
        self.steps = StepGraph::read(client, records, &self.predecessors(), &passed.here)?;
        if self.steps.has_pending_directory()
            || passed
                .own
                .values()
                .chain([&passed.common])
                .any(|index| !index.patterns.is_empty())
        {
            passed.earlier = Deliveries::of_directory(records.state(), &passed.here)?;
        }
        passed.index_writers();
        passed.ancestors = self.index_ancestors(client, records, &passed.here)?;
        self.passed_files = passed;
        self.warn_of_local_copies(&unknown, in_place);
        Ok(())
    }

    /// Warns if tasks get local files although a predecessor may write newer versions.
    fn warn_of_local_copies(&self, unknown: &TaskSet, in_place: Option<TaskId>) {
        // A task without inputs cannot read a stale file.
        let has_files = self.in_place().is_none() && !self.planned_inputs(0).is_empty();
        if let Some((first, _)) = unknown.ranges().next().filter(|_| has_files) {
            self.files.warn(format!(
                "this computer has no record of the outputs of {first}, so the local files are \
                 sent as they are; use --input-from {}:NAME to take a file from that task",
                first.0
            ));
        }
        if let Some(task) = in_place.filter(|_| has_files) {
            self.files.warn(format!(
                "{task} runs in place, and the local files are sent as they are now: if the new \
                 tasks read what {task} writes, wait for it first, or let both steps run in place"
            ));
        }
        if self.in_place().is_some() && self.steps.has_pending_directory() {
            self.files.warn("an earlier step has --output ., and in-place tasks see its files only after their download: wait for that step first, or let both steps run in place".to_owned());
        }
    }

    /// Returns the paths at which tasks get the named outputs of predecessors.
    pub(super) fn passed_names(&self) -> BTreeSet<String> {
        if self.dependencies.is_empty() {
            return BTreeSet::new();
        }
        let passed = self
            .surveyed_rows()
            .flat_map(|row| self.own_passed_files(&row, &row).unwrap_or_default());
        passed
            .filter_map(|dependency| Some(dependency.input_name()?.to_string()))
            .collect()
    }

    /// Returns the outputs of earlier steps that have not yet been downloaded below `here`. If
    /// several steps declare a path, the last step wins.
    fn index_ancestors(
        &self,
        client: &Client,
        records: &mut RecordedTasks,
        here: &Path,
    ) -> Result<OutputIndex, CommandError> {
        let (direct, mut index) = (self.predecessors(), OutputIndex::default());
        for task in records.with_ancestors(client, &direct)? {
            let Some((found, planned)) = records
                .find(client, task)?
                .and_then(|found| Some((found, found.planned?)))
            else {
                continue;
            };
            let Some(dir) = place_below(&found.run.start.locate(&planned.place), here) else {
                continue;
            };
            let is_passed = !direct.contains(task)
                && !self.skipped_predecessors.contains(task)
                && !found.run.start.is_in_place;
            let returned = planned
                .outputs
                .iter()
                .map(|name| (name, found.end.is_none()));
            let outputs = returned.chain(planned.site_outputs.iter().map(|name| (name, true)));
            for (name, is_away) in outputs.filter(|(name, _)| !is_pattern(name)) {
                let name = normalize(name);
                if is_passed && is_away {
                    index
                        .placed
                        .insert(format!("{dir}{name}"), Output { task, name });
                } else {
                    index.placed.remove(&format!("{dir}{name}"));
                }
            }
        }
        Ok(index)
    }

    /// Returns the outputs of common predecessors that the words without placeholders name.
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

    /// Returns the outputs of its predecessors that the task of a row names.
    pub(super) fn own_passed_files(
        &self,
        row: &Row,
        sandbox_row: &Row,
    ) -> Result<Vec<Dependency>, EnsembleError> {
        let passed = &self.passed_files;
        let own = self.dependencies_of(sandbox_row.number);
        let own = own.filter_map(|dependency| {
            passed
                .own
                .get(&dependency.last)
                .filter(|_| dependency.first == dependency.last)
        });
        let words = || -> Vec<CommandWord> {
            let values = sandbox_row.values.iter().cloned().map(CommandWord::literal);
            let words = self.command_pattern.own_words(sandbox_row).into_iter();
            words
                .chain(values)
                .chain(self.inputs.iter().filter_map(|input| input.as_word(row)))
                .chain(self.command_pattern.shared_words())
                .collect()
        };
        // The lists of two steps may differ, so that the predecessor of another task writes the file.
        let named = if passed.writers.is_empty() {
            Vec::new()
        } else {
            words()
        };
        let paths = named
            .iter()
            .flat_map(|word| [word.text.as_str()].into_iter().chain(parts_of(&word.text)));
        let writers =
            BTreeSet::from_iter(paths.filter_map(|path| *passed.writers.get(&normalize(path))?));
        let others = writers.iter().map(|writer| &passed.own[writer]);
        let indexes = Vec::from_iter(
            own.chain([&passed.common])
                .chain(others)
                .chain([&passed.ancestors]),
        );
        self.match_words(&indexes, || {
            self.warn_of_converted(&indexes, row);
            words()
        })
    }

    /// Warns if an option renames, unpacks or cuts a local file that a predecessor will overwrite.
    fn warn_of_converted(&self, indexes: &[&OutputIndex], row: &Row) {
        for path in self
            .inputs
            .iter()
            .filter_map(|input| input.converted_path(row))
        {
            if let Some(output) = indexes
                .iter()
                .find_map(|index| index.placed.get(&normalize(&path)))
            {
                self.files.warn(format!(
                    "the local {} is sent as it is now, although {} will write a new one: wait \
                     for that task first, or use --input-from",
                    shown(&path),
                    output.task
                ));
            }
        }
    }

    fn match_words(
        &self,
        indexes: &[&OutputIndex],
        words: impl FnOnce() -> Vec<CommandWord>,
    ) -> Result<Vec<Dependency>, EnsembleError> {
        if indexes.iter().all(|index| {
            index.placed.is_empty() && index.named.is_empty() && index.patterns.is_empty()
        }) {
            return Ok(Vec::new());
        }
        let mut found: BTreeMap<String, Output> = BTreeMap::new();
        for word in words().iter().filter(|word| !word.is_overwritten) {
            // The task's own predecessor comes first, and wins.
            for index in indexes.iter().rev() {
                if let Some(wildcard) = &word.pattern {
                    found.extend(index.matching(wildcard.trim_start_matches("./")));
                }
                let paths = [word.text.as_str()].into_iter().chain(parts_of(&word.text));
                for path in paths.filter(|path| !path.starts_with('/')).map(normalize) {
                    let named = index.at_or_below(&path);
                    let matched = named.is_empty().then(|| self.match_patterns(index, &path));
                    found.extend(named.into_iter().chain(matched.flatten()));
                }
            }
        }
        let given = self.dependencies_of(0);
        let given = BTreeSet::from_iter(
            given.filter_map(|dependency| Some(dependency.input_name()?.to_string())),
        );
        let is_covered = |path: &str| {
            with_directories(path).any(|ancestor| {
                given.contains(ancestor) || ancestor != path && found.contains_key(ancestor)
            })
        };
        let passed = found.iter().filter(|(path, _)| !is_covered(path));
        let passed = Vec::from_iter(passed.filter_map(|(path, output)| {
            let kind = DependencyKind::of_output(
                RelPath::new(&output.name).ok()?,
                RelPath::new(path).ok()?,
            );
            Some(Dependency {
                first: output.task,
                last: output.task,
                kind,
            })
        }));
        match passed.first() {
            Some(first) if self.in_place().is_some() => Err(EnsembleError::PassedInPlace {
                task: first.last,
                name: first
                    .input_name()
                    .map(ToString::to_string)
                    .unwrap_or_default(),
            }),
            _ if passed.len() >= PREDECESSORS_MAX => Err(EnsembleError::ManyPassedFiles),
            _ => Ok(passed),
        }
    }

    /// Returns the output that a pattern of a predecessor may stand for. A file of this directory
    /// that no run has delivered is the user's own.
    fn match_patterns(&self, index: &OutputIndex, path: &str) -> Option<(String, Output)> {
        let mut matching = index.patterns.iter().filter_map(|((dir, pattern), tasks)| {
            let name = path.strip_prefix(dir.as_str())?;
            PathPattern::new(pattern)
                .covers(name)
                .then_some((name, tasks))
        });
        let (name, tasks) = matching.next()?;
        if local_path(path).exists() && !self.passed_files.is_earlier_result(path) {
            return None;
        }
        let is_certain = tasks.len() == 1 && matching.all(|other| other.1 == tasks);
        if !is_certain || is_pattern(path) || self.declared_outputs().covers(path) {
            self.files.warn(format!(
                "{} is not taken from {}, which declares only a pattern for it: name the file in \
                 that task's --output, or use --input-from",
                shown(path),
                tasks[0]
            ));
            return None;
        }
        Some((
            path.to_owned(),
            Output {
                task: tasks[0],
                name: name.to_owned(),
            },
        ))
    }
}

impl PassedFiles {
    /// Returns whether a recorded run has delivered the file at this relative path.
    pub(super) fn is_earlier_result(&self, path: &str) -> bool {
        !self
            .earlier
            .to(&self.here.join(local_path(path)))
            .is_empty()
    }

    fn index_writers(&mut self) {
        for (task, index) in &self.own {
            for place in index.placed.keys() {
                self.writers
                    .entry(place.clone())
                    .and_modify(|writer| *writer = None)
                    .or_insert(Some(*task));
            }
        }
    }
}

impl OutputIndex {
    /// Adds the outputs of a task, unless they are in the directory `here` already.
    fn add(&mut self, task: TaskId, found: TaskInRun<'_>, here: &Path) {
        let (start, Some(planned)) = (&found.run.start, found.planned) else {
            return;
        };
        let dir = place_below(&start.locate(&planned.place), here);
        let delivered = found
            .end
            .filter(|end| end.failure.is_none())
            .map(|end| &end.delivered);
        let mut delivered = delivered
            .into_iter()
            .flatten()
            .map(|(path, _)| start.locate(path));
        if start.is_in_place || delivered.any(|path| path.starts_with(here)) {
            // Outputs that stay at their site are never delivered.
            return planned
                .site_outputs
                .iter()
                .for_each(|name| self.add_name(task, name, None));
        }
        for name in planned.outputs.iter().chain(&planned.site_outputs) {
            self.add_name(task, name, dir.as_deref());
        }
    }

    fn add_name(&mut self, task: TaskId, name: &str, dir: Option<&str>) {
        if is_pattern(name) {
            // A pattern that takes everything says nothing about a word.
            let dirs = BTreeSet::from_iter(dir.into_iter().chain([""]));
            for dir in dirs
                .into_iter()
                .filter(|_| !name.trim_matches(['*', '/']).is_empty())
            {
                self.patterns
                    .entry((dir.to_owned(), name.to_owned()))
                    .or_default()
                    .push(task);
            }
            return;
        }
        let output = Output {
            task,
            name: normalize(name),
        };
        if let Some(dir) = dir {
            self.placed
                .insert(format!("{dir}{}", output.name), output.clone());
        }
        let named = self.named.entry(output.name.clone());
        named
            .and_modify(|known| *known = None)
            .or_insert(Some(output));
    }

    /// Returns the outputs whose paths start with `text`. Destination paths come last, so that they
    /// override sandbox names.
    fn beginning_with<'a>(
        &'a self,
        text: &'a str,
    ) -> impl Iterator<Item = (&'a String, &'a Output)> {
        let begins = move |path: &String| path.starts_with(text);
        let named = self
            .named
            .range(text.to_owned()..)
            .take_while(move |entry| begins(entry.0));
        let placed = self
            .placed
            .range(text.to_owned()..)
            .take_while(move |entry| begins(entry.0));
        named
            .filter_map(|(path, output)| Some((path, output.as_ref()?)))
            .chain(placed)
    }

    /// Returns the outputs that a wildcard of the command matches.
    fn matching(&self, wildcard: &str) -> Vec<(String, Output)> {
        let pattern = PathPattern::new(wildcard);
        let found = self.beginning_with(wildcard.split(['*', '?', '[']).next().unwrap_or_default());
        let found = found.filter(|(path, _)| pattern.covers(path));
        found
            .map(|(path, output)| (path.clone(), output.clone()))
            .collect()
    }

    /// Returns the output at a path, the part of a directory above it, or the outputs below it.
    fn at_or_below(&self, path: &str) -> Vec<(String, Output)> {
        let above = with_directories(path).find_map(|top| {
            let output = self
                .placed
                .get(top)
                .or_else(|| self.named.get(top)?.as_ref())?;
            let name = format!("{}{}", output.name, &path[top.len()..]);
            Some((path.to_owned(), Output { name, ..*output }))
        });
        let dir = format!("{path}/");
        let below = self
            .beginning_with(&dir)
            .map(|(path, output)| (path.clone(), output.clone()));
        above.into_iter().chain(below).collect()
    }
}

/// Returns the path prefix for files in `place`, or `None` if `place` is outside `here`.
pub(super) fn place_below(place: &Path, here: &Path) -> Option<String> {
    let dir = os_text::encode(
        place
            .strip_prefix(here)
            .ok()?
            .as_os_str()
            .as_encoded_bytes(),
    );
    Some(if dir.is_empty() {
        String::new()
    } else {
        format!("{dir}/")
    })
}
