//! Decides which earlier tasks are out of date when the user resumes a command. A resume must rerun
//! what has changed, and nothing else (U2 in `docs/reference/guarantees.md`).
//!
//! Each run records a fingerprint of every file that its tasks use or write. This module compares
//! those records with the current files. For example, the task `sort a.txt > a.out` is out of date
//! if `a.txt` was edited or `a.out` deleted. The fingerprint `MISSING` stands for a file that does
//! not exist, and `UNCOMPARED` for a path whose contents are not compared.
//!
//! Every file that a command declares or mentions counts as an input, unless a task of the same
//! command wrote it. That is hard to tell for an in-place task: a file that changed while the task
//! ran may be the user's edit or the task's result. If Muster cannot tell which, it reports the
//! file and does not rerun the task.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::File;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::rc::Rc;

use muster_plan::ensemble::{Ensemble, Fingerprinter};
use muster_proto::Digest;
use muster_proto::earlier_work::EarlierTask;
use muster_proto::task_set::TaskSet;
use muster_proto::text::script::Redirection;
use muster_study::dependency::TaskDependency;
use muster_study::digest::truncate_digest;
use muster_study::earlier_runs::{EarlierRuns, Submitted, Write};
use muster_study::file_time::{FileTime, is_after};
use muster_study::fingerprint;
use muster_study::fingerprint::{
    FileSet, InputState, InputsByPath, Listing, MISSING, Touch, TouchedFile, UNCOMPARED,
};
use muster_study::paths::with_directories;
use muster_study::records::run_record::{RunStart, TaskEntry};

use super::summarised_inputs::SummarisedInputs;
use super::{ResumeNotes, RunPlan};

/// The comparison for one resume.
pub(super) struct Comparison<'a> {
    /// What to tell the user about the comparison, such as the files whose role is unclear.
    pub findings: ResumeNotes,
    ensemble: &'a Ensemble,
    start: &'a RunStart,
    earlier: &'a EarlierRuns,
    /// The identities of the planned tasks.
    planned_identities: HashSet<u64>,
    /// The earlier runs of this command or its tasks, as indices into `earlier.runs`.
    pub related_runs: HashSet<usize>,
    /// The earliest submit time among the tasks without a recorded outcome. These tasks may have
    /// written any file that is newer.
    unfinished_since: Option<FileTime>,
    /// The declared outputs of the in-place tasks without a recorded outcome, by their paths.
    unrecorded_outputs: HashMap<String, &'a Submitted>,
    /// Reads the current fingerprints of the tasks' files.
    fingerprinter: Fingerprinter,
    /// Checks entries that have one digest for all inputs and no fingerprints.
    summarised_inputs: SummarisedInputs,
    /// The current state of the files that all tasks share.
    shared: Rc<FileSet>,
    /// Caches the changed shared inputs, by run index and the time when the inputs were read.
    shared_changes: HashMap<(usize, Option<FileTime>), Rc<[Change]>>,
    /// Caches the changes in each input directory, by path and recorded fingerprint.
    directory_changes: HashMap<(String, u64), Rc<[Change]>>,
    /// The paths that Muster itself has written, such as job logs.
    muster_files: HashSet<&'a str>,
}

/// An input that has changed since its task was submitted.
#[derive(Clone, Debug)]
struct Change {
    /// The file as it is now.
    input: InputState,
    /// Whether the file is new, and at a path where a task may have created it.
    may_be_new_result: bool,
}

/// An earlier task, paired with the position of the planned task that it is compared with.
#[derive(Clone, Copy)]
struct ComparedTask<'a> {
    position: u64,
    identity: u64,
    submitted: &'a Submitted,
    /// `None` if the task is unfinished.
    outcome: Option<&'a TaskEntry>,
}

impl<'a> Comparison<'a> {
    /// Prepares to compare the tasks with the given identities, all of which must occur in
    /// `earlier`.
    pub fn new(
        plan: &'a RunPlan,
        earlier: &'a EarlierRuns,
        identities: HashSet<u64>,
    ) -> Comparison<'a> {
        let ensemble = &*plan.ensemble;
        let start = &plan.start;
        let mut fingerprinter = Fingerprinter::new(&plan.start);
        let mut shared = if identities.is_empty() {
            FileSet::default()
        } else {
            fingerprinter.read(ensemble, None)
        };
        ensemble.add_site_digests(&mut shared);
        let histories = || identities.iter().map(|identity| &earlier.tasks[identity]);
        let command_runs =
            (0..earlier.runs.len()).filter(|run| earlier.runs[*run].start.command == start.command);
        let starts = earlier.runs.iter().map(|run| &run.start).chain([start]);
        let unrecorded = earlier.tasks.values().filter_map(|task| task.open.as_ref());
        let unrecorded = unrecorded.filter(|open| {
            let other = &earlier.runs[open.run].start;
            other.is_in_place && other.command != start.command
        });
        let unrecorded_outputs = unrecorded.flat_map(|open| {
            let paths = open
                .planned
                .outputs
                .iter()
                .map(|name| fingerprint::join(&open.planned.place, name));
            paths.map(move |path| (start.recorded_text(&path), open))
        });
        Comparison {
            unrecorded_outputs: unrecorded_outputs.collect(),
            findings: ResumeNotes::default(),
            related_runs: histories()
                .flat_map(|task| task.runs.iter().copied())
                .chain(command_runs)
                .collect(),
            unfinished_since: histories()
                .filter_map(|task| Some(earlier.time_of(task.open.as_ref()?)))
                .min(),
            muster_files: starts.flat_map(|start| &start.own_files).map(String::as_str).collect(),
            summarised_inputs: SummarisedInputs::default(),
            shared: Rc::new(shared),
            shared_changes: HashMap::new(),
            directory_changes: HashMap::new(),
            ensemble,
            start,
            earlier,
            planned_identities: identities,
            fingerprinter,
        }
    }

    /// Returns the current state of a successful task, and its outputs that were edited outside
    /// Muster.
    pub fn check_successful_task(
        &mut self,
        position: u64,
        outcome: &TaskEntry,
        submitted: &Submitted,
    ) -> (EarlierTask, Vec<String>) {
        let task = ComparedTask {
            position,
            identity: outcome.identity,
            submitted,
            outcome: Some(outcome),
        };
        let mut state = EarlierTask::Succeeded;
        let mut edited = Vec::new();
        // Logs are not checked. In a run with only one task, the target of `>>` counts as a log
        // unless it is a declared output.
        let is_log = |path: &str| {
            self.redirection_to(position, path) == Some(Redirection::Append)
                && self.start.is_single
                && !self.ensemble.has_output_named(path)
        };
        for file in outcome.touched.iter().filter(|file| {
            self.is_result(task, &file.path)
                && !is_log(&file.path)
                && !self.is_muster_file(&file.path)
        }) {
            match self.classify_output(task, outcome, file) {
                Some(EarlierTask::Succeeded) => {}
                Some(other) => state = other,
                None => edited.push(file.path.clone()),
            }
        }
        let summary = outcome.input_summary.as_ref().filter(|summary| summary.read_at.is_none());
        let changes = self.changes(task, summary.is_some());
        if state == EarlierTask::Succeeded
            && (summary.is_some_and(|summary| {
                !self.summarised_inputs.are_current(
                    &self.fingerprinter,
                    self.ensemble,
                    position,
                    summary,
                    &outcome.delivered,
                )
            }) || self.has_fewer_predecessors(task)
                || changes
                    .iter()
                    .flat_map(|list| list.iter())
                    .find(|change| self.invalidates_task(task, change))
                    .inspect(|change| {
                        self.findings
                            .changed_input
                            .get_or_insert_with(|| change.input.path.clone());
                    })
                    .is_some())
        {
            state = EarlierTask::OlderInput;
        }
        (state, edited)
    }

    /// Returns whether a merge now waits for fewer tasks than when it ran. The files that it got
    /// from its predecessors have no fingerprints, so nothing else shows that a sample was dropped.
    fn has_fewer_predecessors(&self, task: ComparedTask<'_>) -> bool {
        let count = |dependencies: &[TaskDependency]| {
            let common = dependencies.iter().filter(|one| matches!(one, TaskDependency::Common(_)));
            TaskSet::from_iter(common.flat_map(TaskDependency::required_predecessors)).len()
        };
        let earlier = count(&self.earlier.runs[task.submitted.run].start.dependencies);
        (1..earlier).contains(&count(self.ensemble.dependencies()))
    }

    /// Returns whether the inputs of an unfinished task have changed since it was submitted. Inputs
    /// that the task uses in place are checked only if `includes_in_place` is set.
    pub fn is_outdated(
        &mut self,
        position: u64,
        submitted: &Submitted,
        includes_in_place: bool,
    ) -> bool {
        let task = ComparedTask {
            position,
            identity: submitted.planned.identity,
            submitted,
            outcome: None,
        };
        let changes = self.changes(task, false);
        changes.iter().flat_map(|list| list.iter()).any(|change| {
            (includes_in_place || !change.input.is_in_place) && self.invalidates_task(task, change)
        })
    }

    /// Returns whether an unrelated later run has written one of an unfinished task's files. The
    /// task's result would not be allowed to overwrite that file.
    pub fn has_later_writer(&self, submitted: &Submitted) -> bool {
        let planned = &submitted.planned;
        let outputs = planned
            .outputs
            .iter()
            .map(|name| self.start.recorded_text(&fingerprint::join(&planned.place, name)));
        let files = planned.files.iter().filter(|_| self.start.is_in_place);
        let named_paths = files
            .flat_map(|files| files.inputs.values().map(|input| &input.path).chain(&files.named));
        let is_unrelated = |write: &Write| {
            write.run > submitted.run
                && write.fingerprint != UNCOMPARED
                && !self.related_runs.contains(&write.run)
                && !self.earlier.runs[write.run].start.depends_on(self.start)
        };
        outputs
            .chain(named_paths.cloned())
            .any(|path| self.earlier.writes_to(&path).iter().any(is_unrelated))
    }

    /// Returns whether the task at `position` gets one of `files` as an input.
    pub fn reads_any(&mut self, position: u64, files: &[TouchedFile]) -> bool {
        let own = self.fingerprinter.read(self.ensemble, Some(position));
        [&own, &self.shared].map(InputsByPath::of).iter().any(|inputs| {
            let directories = &self.fingerprinter.directories;
            files.iter().any(|file| inputs.find(directories, &file.path).is_some())
        })
    }

    /// Returns the task state that one output implies, or `None` if the file was edited outside
    /// Muster.
    fn classify_output(
        &self,
        task: ComparedTask<'_>,
        outcome: &TaskEntry,
        file: &TouchedFile,
    ) -> Option<EarlierTask> {
        let path = self.start.locate(&file.path);
        let writes = self.earlier.writes_to(&file.path);
        let rerun =
            self.earlier.tasks[&task.identity].open.as_ref().filter(|_| self.start.is_in_place);
        let modified = path
            .metadata()
            .ok()
            .filter(|metadata| metadata.is_file())
            .map(|metadata| (metadata.mtime(), metadata.mtime_nsec()));
        let current = fingerprint::of_path(&path);
        // A sibling is another task of the same run or command.
        let is_sibling = |write: &Write| match write.identity {
            Some(identity) if identity == task.identity => false,
            Some(identity) => {
                write.run == task.submitted.run || self.planned_identities.contains(&identity)
            }
            None => self.related_runs.contains(&write.run),
        };
        // Find the recorded write that explains the file's current contents.
        let writer = if file.fingerprint == UNCOMPARED {
            writes.last().filter(|write| modified.is_some() && write.run > task.submitted.run)
        } else {
            writes.iter().rfind(|write| write.fingerprint == current)
        };
        let is_undeclared_output = self.start.is_in_place
            && self.ensemble.has_outputs()
            && !self.ensemble.is_declared_output(&file.path);
        Some(match writer {
            _ if is_damaged(self.start, outcome, &file.path) => EarlierTask::LostOutput,
            _ if current == file.fingerprint => EarlierTask::Succeeded,
            _ if current == MISSING
                && (is_undeclared_output
                    || path.is_symlink() && file.fingerprint == UNCOMPARED) =>
            {
                EarlierTask::Succeeded
            }
            _ if current == MISSING || file.fingerprint == MISSING => EarlierTask::LostOutput,
            Some(write) if is_sibling(write) => EarlierTask::Succeeded,
            // A task that is not a sibling has overwritten the output.
            Some(_) => EarlierTask::LostOutput,
            None if file.fingerprint == UNCOMPARED => EarlierTask::Succeeded,
            // An unfinished rerun has started to write the file, so the task counts as interrupted.
            None if rerun.is_some_and(|rerun| modified > Some(self.earlier.time_of(rerun))) => {
                EarlierTask::Absent
            }
            None if writes.iter().any(|write| self.is_predecessor(task, write)) => {
                EarlierTask::OlderInput
            }
            // Treat the file as a changed input. It is not a declared output, so the user may have
            // added it while the task ran.
            None if is_undeclared_output => EarlierTask::OlderInput,
            None if path.metadata().is_ok_and(|metadata| metadata.len() == 0) => {
                EarlierTask::LostOutput
            }
            None => return None,
        })
    }

    /// Returns whether a file is a result of the task, and therefore not one of its inputs.
    fn is_result(&self, task: ComparedTask<'_>, path: &str) -> bool {
        let writes = self.earlier.writes_to(path);
        let mut task_writes = writes.iter().filter(|write| {
            write.identity.map_or(self.related_runs.contains(&write.run), |identity| {
                identity == task.identity
            })
        });
        // `Touch::Written` marks a result. `Touch::Changed` marks an input that either the task or
        // the user modified, which counts as a result only if some recorded task created the file.
        let was_result = writes.iter().any(|write| write.touch == Touch::Written)
            && !self.ensemble.executes(path);
        task_writes.any(|write| {
            write.touch == Touch::Written || write.touch == Touch::Changed && was_result
        }) || self.ensemble.has_output_named(path) && !self.start.locate(path).is_dir()
            || (self.start.is_in_place || path.starts_with('/'))
                && self.redirection_to(task.position, path).is_some()
    }

    /// Returns whether a changed file makes a task outdated.
    fn invalidates_task(&mut self, task: ComparedTask<'_>, change: &Change) -> bool {
        let Change { input, may_be_new_result } = change;
        let path = &input.path;
        let writes = self.earlier.writes_to(&input.path);
        if self.is_edited_result_used_as_input(change) {
            // The edited result counts as an input only if it was produced before this task's run.
            // An example is a generated configuration file.
            return task.outcome.is_some()
                && writes.iter().all(|write| write.run < task.submitted.run);
        }
        let mut matching_writes = writes
            .iter()
            .filter(|write| [input.fingerprint, UNCOMPARED].contains(&write.fingerprint));
        let is_redirected = input.is_in_place && self.redirection_to(task.position, path).is_some();
        if self.is_result(task, path)
            && (task.outcome.is_some() || input.is_in_place || !writes.is_empty())
            || is_redirected
            || input.is_in_place && self.is_from_unrecorded_predecessor(task, path)
            || matching_writes.clone().any(|write| self.is_predecessor(task, write))
            || (task.outcome.and_then(|outcome| outcome.input_summary.as_ref()))
                .is_some_and(|summary| summary.logs.contains(path))
        {
            return false;
        }
        let is_changed_by_command = |write: &&Write| {
            write.touch == Touch::Changed && self.related_runs.contains(&write.run)
        };
        // A declared input always causes a rerun. An undeclared file that changed during several
        // runs is probably a log, so it causes a warning instead of endless reruns.
        let runs_with_change =
            BTreeSet::from_iter(writes.iter().filter(is_changed_by_command).map(|write| write.run));
        let is_input = !self.ensemble.is_declared_output(path)
            && (input.is_declared
                || self.ensemble.has_outputs()
                    && self.start.is_in_place
                    && runs_with_change.len() < 2
                || self.ensemble.executes(path));
        let is_recent = |since| {
            self.start
                .locate(path)
                .metadata()
                .is_ok_and(|metadata| (metadata.ctime(), metadata.ctime_nsec()) > since)
        };
        // A task whose outcome was never recorded may have created this file.
        let may_be_unrecorded =
            input.is_in_place && *may_be_new_result && self.unfinished_since.is_some_and(is_recent);
        if may_be_unrecorded && (task.outcome.is_none() || self.ensemble.is_declared_output(path)) {
            return false;
        }
        let is_unclear = may_be_unrecorded
            || matching_writes.any(|write| is_changed_by_command(&write)) && !is_input;
        self.findings.unclear.extend(is_unclear.then(|| path.clone()));
        !is_unclear
    }

    /// Returns whether `task` waited for an in-place task that writes `path`, and whose result has
    /// not been downloaded.
    fn is_from_unrecorded_predecessor(&self, task: ComparedTask<'_>, path: &str) -> bool {
        let earlier = self.earlier;
        let start = &self.earlier.runs[task.submitted.run].start;
        self.unrecorded_outputs.get(path).is_some_and(|writer| {
            start.depends_on(&earlier.runs[writer.run].start)
                && writer.run < task.submitted.run
                && earlier.time_of(writer) <= earlier.time_of(task.submitted)
        })
    }

    /// Returns whether `task` depended on the task that made `write`. If so, `task` read the file
    /// as that write left it.
    fn is_predecessor(&self, task: ComparedTask<'_>, write: &Write) -> bool {
        let start = &self.earlier.runs[task.submitted.run].start;
        let writer = &self.earlier.runs[write.run].start;
        // A call of Python's `muster.map` is recorded before its predecessors have task ids, so
        // compare runs instead of ids.
        if start.is_map() {
            return start.depends_on(writer)
                && write.run < task.submitted.run
                && (start.is_in_place || !writer.is_in_place);
        }
        let is_dependency = |id| {
            start
                .predecessors
                .iter()
                .chain(&start.earlier_steps.tasks)
                .any(|(first, last)| (first..=last).contains(&id))
        };
        // Exclude writers that had their own local master, because their task ids are unrelated.
        (writer.has_fingerprints, writer.master.is_empty()) != (true, true)
            && (start.is_in_place || !writer.is_in_place)
            && write.tasks.iter().any(is_dependency)
            && task.outcome.is_none_or(|outcome| write.tasks[0] < outcome.task)
    }

    /// Returns how the task's command redirects its output to `path`. Appending takes precedence.
    fn redirection_to(&self, position: u64, path: &str) -> Option<Redirection> {
        let names = [path, &fingerprint::join(&self.start.directory, path)];
        let targets = self.ensemble.redirections(position).into_iter();
        let targets = targets.filter(|(target, _)| names.contains(&target.as_str()));
        let redirections = targets.map(|(_, redirection)| redirection);
        redirections.max_by_key(|redirection| *redirection == Redirection::Append)
    }

    fn is_muster_file(&self, path: &str) -> bool {
        with_directories(path)
            .any(|ancestor| !ancestor.is_empty() && self.muster_files.contains(ancestor))
    }

    /// Returns whether a change can make any task outdated. `invalidates_task` decides per task.
    fn may_invalidate(&self, change: &Change) -> bool {
        !self.is_written_by_command(&change.input.path)
            || self.is_edited_result_used_as_input(change)
    }

    /// Returns whether the changed file is an earlier result of this command that the user has
    /// edited. Returns false for a file that tasks use in place instead of as an uploaded copy.
    fn is_edited_result_used_as_input(&self, Change { input, may_be_new_result }: &Change) -> bool {
        !(input.is_in_place
            || *may_be_new_result
            || input.fingerprint == MISSING
            || self.is_muster_file(&input.path))
            && self.is_written_by_command(&input.path)
            && self
                .earlier
                .writes_to(&input.path)
                .iter()
                .all(|write| write.fingerprint != input.fingerprint)
    }

    /// Returns whether a file in an input directory is an unedited result of a run that depends on
    /// this command.
    fn is_dependents_result(&self, file: &InputState) -> bool {
        self.earlier.writes_to(&file.path).iter().any(|write| {
            self.earlier.runs[write.run].start.depends_on(self.start)
                && (file.fingerprint == write.fingerprint
                    || file.fingerprint == MISSING && write.touch == Touch::Written)
        })
    }

    /// Returns whether a file is an outdated result that Muster has renamed. For example,
    /// `a.out.t5` is the `a.out` of task 5.
    fn is_renamed_result(&self, path: &str) -> bool {
        self.earlier.writes_to(path).is_empty()
            && path.rsplit_once('.').is_some_and(|(original_path, task)| {
                let writes = self.earlier.writes_to(original_path);
                writes.iter().any(|write| write.tasks[0].to_string() == task)
            })
    }

    fn is_written_by_command(&self, path: &str) -> bool {
        self.is_muster_file(path)
            || self.earlier.writes_to(path).iter().any(|write| {
                write.touch == Touch::Written && self.related_runs.contains(&write.run)
            })
    }

    /// Returns two lists: the changed shared inputs, and the changed inputs of this task alone.
    ///
    /// `has_one_digest` is set for an entry that has one digest for all inputs.
    /// The caller checks that digest, so only the files that it omits need to be found here.
    fn changes(&mut self, task: ComparedTask<'_>, has_one_digest: bool) -> [Rc<[Change]>; 2] {
        let run = &self.earlier.runs[task.submitted.run];
        let planned = &task.submitted.planned;
        let mut task_files = self.fingerprinter.read(self.ensemble, Some(task.position));
        self.ensemble.add_site_digests(&mut task_files);
        // Without fingerprints, fall back to comparing timestamps.
        let since = task
            .outcome
            .and_then(|outcome| {
                outcome
                    .input_summary
                    .as_ref()
                    .and_then(|summary| summary.read_at)
                    .or(outcome.read_at)
            })
            .unwrap_or(self.earlier.time_of(task.submitted));
        let is_newer = |input: &InputState, is_in_directory: bool| {
            let metadata = run.start.locate(&input.path).metadata();
            metadata.is_ok_and(|metadata| {
                if input.is_in_place || has_one_digest {
                    (is_in_directory || input.is_declared || !has_one_digest)
                        && run.ended_ms > 0
                        && is_after((metadata.mtime(), metadata.mtime_nsec()), run.ended_ms)
                } else {
                    (metadata.ctime(), metadata.ctime_nsec()) > since
                }
            })
        };
        let key = (task.submitted.run, planned.read_at.or(Some(since)));
        if !self.shared_changes.contains_key(&key) {
            let mut changes = self.compare(
                run.shared_files(planned.read_at),
                &Rc::clone(&self.shared),
                &is_newer,
            );
            changes.retain(|change| self.may_invalidate(change));
            self.shared_changes.insert(key, changes.into());
        }
        [
            Rc::clone(&self.shared_changes[&key]),
            self.compare(planned.files.as_ref(), &task_files, &is_newer).into(),
        ]
    }

    /// Returns the inputs that differ between `recorded` and `current`. If nothing was recorded,
    /// `is_newer(input, is_in_directory)` decides by timestamps instead.
    fn compare(
        &mut self,
        recorded: Option<&FileSet>,
        current: &FileSet,
        is_newer: &dyn Fn(&InputState, bool) -> bool,
    ) -> Vec<Change> {
        let mut changes = Vec::new();
        let removed = recorded
            .iter()
            .flat_map(|recorded| &recorded.inputs)
            .filter(|(name, _)| !current.inputs.contains_key(*name));
        let removed = Vec::from_iter(
            removed
                .map(|(name, input)| (name, InputState { fingerprint: MISSING, ..input.clone() })),
        );
        for (name, input) in
            current.inputs.iter().chain(removed.iter().map(|(name, input)| (*name, input)))
        {
            let old_fingerprint = recorded
                .and_then(|recorded| recorded.inputs.get(name))
                .map_or(MISSING, |old_input| old_input.fingerprint);
            let is_listed_dir = self.fingerprinter.directories.contains_key(&input.fingerprint)
                || input.fingerprint == MISSING
                    && self.earlier.directories.contains_key(&old_fingerprint);
            if [old_fingerprint, input.fingerprint].contains(&UNCOMPARED)
                && self.start.locate(&input.path).is_dir()
            {
                self.findings.too_large.extend(
                    (!self.ensemble.has_output_named(&input.path)).then(|| input.path.clone()),
                );
            } else if old_fingerprint != input.fingerprint && is_listed_dir {
                let directory_changes = self.compare_directory(input, old_fingerprint);
                changes.extend(
                    directory_changes
                        .iter()
                        .filter(|change| recorded.is_some() || is_newer(&change.input, true))
                        .cloned(),
                );
            } else if old_fingerprint != input.fingerprint
                && (recorded.is_some() || is_newer(input, false))
            {
                let may_be_new_result =
                    recorded.is_some_and(|recorded| recorded.named.contains(&input.path));
                changes.push(Change { input: input.clone(), may_be_new_result });
            }
        }
        changes
    }

    fn compare_directory(&mut self, directory: &InputState, old_fingerprint: u64) -> Rc<[Change]> {
        let key = (directory.path.clone(), old_fingerprint);
        let empty = Listing::new();
        if let Some(cached) = self.directory_changes.get(&key) {
            return Rc::clone(cached);
        }
        let recorded = self.earlier.directories.get(&old_fingerprint).unwrap_or(&empty);
        let current = self.fingerprinter.directories.get(&directory.fingerprint).unwrap_or(&empty);
        let path_of = |name: &String| fingerprint::join(&directory.path, name);
        // Ignore changes in a directory that held only results, because runs that depend on this
        // command may add files to it.
        let has_only_results = self.ensemble.has_output_named(&directory.path)
            && !directory.is_declared
            && recorded.keys().all(|name| self.is_written_by_command(&path_of(name)));
        let names = BTreeSet::from_iter(
            recorded
                .keys()
                .chain(current.keys())
                .filter(|name| !has_only_results && recorded.get(*name) != current.get(*name)),
        );
        let changes = names.into_iter().map(|name| Change {
            input: InputState {
                path: path_of(name),
                fingerprint: current.get(name).copied().unwrap_or(MISSING),
                ..directory.clone()
            },
            may_be_new_result: !recorded.contains_key(name),
        });
        let changes: Rc<[_]> = changes
            .filter(|change| {
                self.may_invalidate(change) && !self.is_dependents_result(&change.input)
            })
            .filter(|change| !self.is_renamed_result(&change.input.path))
            .collect();
        self.directory_changes.insert(key, Rc::clone(&changes));
        changes
    }
}

/// Returns whether a delivered file looks damaged by a power failure. There are three signs: the
/// file is empty, has shrunk without an edit, or now ends in zeros. Only the last case requires
/// reading the whole file.
fn is_damaged(start: &RunStart, outcome: &TaskEntry, path: &str) -> bool {
    let check = || {
        let ((_, digest), &bytes) = outcome
            .delivered
            .iter()
            .zip(&outcome.delivered_bytes)
            .find(|((delivered_path, _), _)| delivered_path == path)?;
        let metadata = start
            .locate(path)
            .symlink_metadata()
            .ok()
            .filter(|metadata| metadata.is_file() && bytes > 0)?;
        if metadata.len() != bytes {
            return Some(
                metadata.len() == 0
                    || !is_after((metadata.ctime(), metadata.ctime_nsec()), outcome.delivered_ms)
                        && metadata.len() < bytes,
            );
        }
        let file = File::open(start.locate(path)).ok()?;
        let mut tail = vec![0; bytes.min(ZERO_TAIL_BYTES) as usize];
        file.read_exact_at(&mut tail, bytes.saturating_sub(ZERO_TAIL_BYTES)).ok()?;
        tail.iter().all(|byte| *byte == 0).then_some(())?;
        let hash = blake3::Hasher::new().update_reader(file).ok()?.finalize();
        Some(truncate_digest(Digest(*hash.as_bytes())) != *digest)
    };
    check() == Some(true)
}

/// How many trailing bytes are checked for zeros. This exceeds the zero padding of a tar archive.
const ZERO_TAIL_BYTES: u64 = 16 << 10;
