//! Finds changes to *unnamed* files: files that tasks may read from the user's directory
//! although their command does not mention them.
//!
//! For example, a program opens `config.ini` by itself. The user edits that file and resumes the
//! command. The resume keeps the tasks that have succeeded, because unnamed files never cause a
//! rerun. It must therefore warn about the change.
//!
//! Directory snapshots show whether a file changed during a run or after it. A snapshot has a
//! *stamp* for each file, a hash of its size and modification time.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use muster_plan::ensemble::Fingerprinter;
use muster_proto::diagnostic::CommandError;
use muster_study::dirs;
use muster_study::earlier_runs::EarlierRuns;
use muster_study::file_time::{FileTime, is_after};
use muster_study::fingerprint::{FileSet, Listing, MISSING, UNCOMPARED};
use muster_study::paths::with_directories;
use muster_study::records::recorded_run::RecordedRun;
use muster_study::records::snapshots;
use muster_study::records::submitted_tasks::RunPart;

use super::RunPlan;
use crate::FileError;

/// The unnamed files that have changed since the kept tasks were submitted.
#[derive(Clone, Debug, Default)]
pub struct UnnamedChanges {
    /// Files that were changed or deleted after the end of a run. Every resume reports them.
    pub since_run: BTreeSet<String>,
    /// The number of kept tasks that predate one of these changes.
    pub older_tasks: u64,
    /// For each run or retry, the existing files that changed while it ran.
    during_runs: BTreeMap<RunPart, Vec<String>>,
}

/// How many successful tasks are kept from each run or retry. The key is the run's index in
/// `EarlierRuns::runs` and the retry's start time, which is `None` for the original submit.
pub(super) type KeptCounts = BTreeMap<(usize, Option<FileTime>), u64>;

impl UnnamedChanges {
    /// Compares the directory with the snapshots of the runs that have `kept` tasks. `command_runs`
    /// are all runs of the plan's command.
    pub(super) fn find(
        plan: &RunPlan,
        earlier: &EarlierRuns,
        command_runs: &HashSet<usize>,
        kept: &KeptCounts,
    ) -> Result<UnnamedChanges, CommandError> {
        let mut changes = UnnamedChanges::default();
        if (plan.start.is_in_place || plan.start.sees_directory()) && !kept.is_empty() {
            let state = dirs::state()?;
            let mut search = Search::new(plan, earlier, command_runs);
            for (&(run, read_at), kept_count) in kept {
                let part = RunPart { run: earlier.runs[run].number, read_at };
                let [changed_after, changed_during] =
                    search.compare(&state, &earlier.runs[run], part)?;
                changes.older_tasks += if changed_after.is_empty() { 0 } else { *kept_count };
                changes.since_run.extend(changed_after);
                changes
                    .during_runs
                    .extend((!changed_during.is_empty()).then_some((part, changed_during)));
            }
        }
        Ok(changes)
    }

    /// Returns the files that existed before a run and changed during it. They are reported only
    /// once, because they are often log files or overwritten results.
    pub fn during_run(&self) -> BTreeSet<String> {
        let paths = self.during_runs.values().flatten();
        paths.filter(|path| !self.since_run.contains(*path)).cloned().collect()
    }

    /// Records that the files from [`UnnamedChanges::during_run`] have been reported.
    pub fn mark_reported(&self) -> Result<(), CommandError> {
        for (part, paths) in &self.during_runs {
            snapshots::mark_reported(&dirs::state()?, *part, paths.clone())?;
        }
        Ok(())
    }
}

/// What the run records say about the directory's files.
struct Search<'a> {
    plan: &'a RunPlan,
    earlier: &'a EarlierRuns,
    /// The *related* runs: runs of this command, of the commands that it depends on, and of the
    /// commands that depend on it.
    related_runs: HashSet<usize>,
    has_unfinished_related_tasks: bool,
    /// The files and directories that this command names, and Muster's own files.
    named: HashSet<String>,
    /// The other inputs of recorded tasks, such as those of other commands.
    named_by_others: HashSet<&'a str>,
    /// The files that first appeared during a run, and whether that run is related.
    is_creator_related: HashMap<&'a str, bool>,
    /// The path and stamp of each file as a run left it. The value is true if that run is related.
    final_stamps: HashMap<(&'a str, u64), bool>,
    /// Caches the stamp that each file has now.
    current_stamps: HashMap<String, u64>,
}

impl<'a> Search<'a> {
    fn new(
        plan: &'a RunPlan,
        earlier: &'a EarlierRuns,
        command_runs: &HashSet<usize>,
    ) -> Search<'a> {
        let starts = command_runs.iter().map(|run| &earlier.runs[*run].start);
        let earlier_commands: HashSet<u64> =
            starts.flat_map(|start| &start.earlier_steps.commands).copied().collect();
        let mut search = Search {
            plan,
            earlier,
            related_runs: HashSet::new(),
            has_unfinished_related_tasks: false,
            named: plan.start.own_files.iter().cloned().collect(),
            named_by_others: HashSet::new(),
            is_creator_related: HashMap::new(),
            final_stamps: HashMap::new(),
            current_stamps: HashMap::new(),
        };
        for (index, run) in earlier.runs.iter().enumerate() {
            let is_this_command = command_runs.contains(&index);
            let is_related = is_this_command
                || earlier_commands.contains(&run.start.command)
                || run.start.depends_on(&plan.start);
            search.related_runs.extend(is_related.then_some(index));
            search.named.extend(run.start.own_files.iter().cloned());
            search.add_inputs(run.shared_files(None), is_this_command);
            search.add_changes(run, is_related);
        }
        for task in earlier.tasks.values() {
            if let Some(last) = &task.last {
                search.add_inputs(last.planned.files.as_ref(), command_runs.contains(&last.run));
                search.has_unfinished_related_tasks |=
                    task.open.is_some() && search.related_runs.contains(&last.run);
            }
        }
        let plan_inputs = Fingerprinter::new(&plan.start).input_paths(&plan.ensemble);
        search.named.extend(
            plan_inputs
                .iter()
                .filter(|path| plan.start.locate(path).is_file())
                .map(|path| plan.start.recorded_text(path)),
        );
        search
    }

    fn add_inputs(&mut self, files: Option<&'a FileSet>, is_this_command: bool) {
        for input in files.into_iter().flat_map(|files| files.inputs.values()) {
            if is_this_command && input.is_in_place && input.fingerprint != UNCOMPARED {
                self.named.insert(input.path.clone());
            } else {
                self.named_by_others.insert(&input.path);
            }
        }
    }

    fn add_changes(&mut self, run: &'a RecordedRun, is_related: bool) {
        for changes in run.files.changes.values() {
            for (path, stamp) in changes.added.iter().chain(&changes.changed) {
                *self.final_stamps.entry((path, *stamp)).or_default() |= is_related;
            }
        }
        for path in run
            .files
            .changes
            .values()
            .flat_map(|changes| changes.added.keys())
            .chain(&run.files.undeclared)
        {
            *self.is_creator_related.entry(path).or_default() |= is_related;
        }
    }

    /// Returns two lists: the files that changed after a run, and those that changed during it.
    fn compare(
        &mut self,
        state: &Path,
        run: &RecordedRun,
        part: RunPart,
    ) -> Result<[Vec<String>; 2], FileError> {
        let snapshot = snapshots::read_start(state, part)?;
        if !run.start.is_in_place {
            // Sandboxed tasks have seen the files of the snapshot, whenever they ran.
            let mut seen = snapshot.unwrap_or_default().files;
            seen.retain(|path, stamp| {
                ![*stamp, MISSING].contains(&snapshots::stamp_at(&run.start.locate(path)))
                    && !self.is_known(path)
            });
            return Ok([seen.into_keys().collect(), Vec::new()]);
        }
        let Some(snapshot) = snapshot else {
            return Ok([self.find_newer_files(run), Vec::new()]);
        };
        // A command records a run's changes after its last result. If they are missing, another
        // command is still receiving results, and there is nothing to compare yet.
        let Some(changes) = run.files.changes.get(&part.read_at) else {
            return Ok(Default::default());
        };
        let written =
            Listing::from_iter(changes.added.clone().into_iter().chain(changes.changed.clone()));
        let untouched = snapshot.files.iter().filter(|(path, _)| !written.contains_key(*path));
        let mut changed_after = self.find_rewritten_merge_inputs(run);
        for (path, stamp_after_run) in
            untouched.chain(&written).filter(|(_, stamp)| **stamp != UNCOMPARED)
        {
            let current_stamp = *self
                .current_stamps
                .entry(path.clone())
                .or_insert_with(|| snapshots::stamp_at(&run.start.locate(path)));
            let is_expected = current_stamp == *stamp_after_run
                || if written.contains_key(path) {
                    self.is_rewritten_by_related_run(path, current_stamp)
                } else {
                    self.is_known(path) || self.is_result(path, current_stamp)
                };
            changed_after.extend((!is_expected).then(|| path.clone()));
        }
        let changed_during = changes.changed.keys().filter(|path| {
            !self.is_known(path)
                && self.is_creator_related.get(path.as_str()) != Some(&true)
                && !snapshot.reported.contains(*path)
        });
        Ok([changed_after, changed_during.cloned().collect()])
    }

    /// Returns the unnamed files that the run `merge` may have read and that were rewritten later.
    /// For example, command A writes parts, `merge` combines them, and then A runs again. The parts
    /// are now newer than the merged result.
    ///
    /// Applies only to single-task commands, because they are often merge scripts that find their
    /// inputs themselves.
    fn find_rewritten_merge_inputs(&self, merge: &RecordedRun) -> Vec<String> {
        let runs = &self.earlier.runs;
        let start = &self.plan.start;
        if !start.is_single {
            return Vec::new();
        }
        let preceding_commands: HashSet<u64> = runs
            .iter()
            .map(|run| run.start.command)
            .take_while(|command| *command != start.command)
            .collect();
        let reruns = runs.iter().filter(|run| {
            run.number > merge.number && preceding_commands.contains(&run.start.command)
        });
        let written = reruns
            .flat_map(|run| run.files.changes.values())
            .flat_map(|changes| changes.added.keys().chain(changes.changed.keys()));
        written.filter(|path| !self.is_known(path)).cloned().collect()
    }

    /// Finds changed files by modification time, for runs whose records have no
    /// snapshot.
    fn find_newer_files(&self, run: &RecordedRun) -> Vec<String> {
        let ended_ms = run.start.to_file_clock(run.ended_ms);
        let old_results = HashSet::<&String>::from_iter(
            self.earlier.runs.iter().flat_map(|run| &run.files.undeclared),
        );
        let newer = snapshots::list(&self.plan.start).into_iter().filter(|(path, metadata)| {
            is_after((metadata.mtime(), metadata.mtime_nsec()), ended_ms)
                && !self.is_result(path, snapshots::stamp(metadata))
                && !old_results.contains(path)
        });
        let deleted = run.files.undeclared.iter().filter(|path| !run.start.locate(path).exists());
        newer
            .map(|(path, _)| path)
            .chain(deleted.cloned())
            .filter(|path| !self.is_known(path))
            .collect()
    }

    /// Returns whether any recorded task names the file, or has returned it as an output.
    fn is_known(&self, path: &str) -> bool {
        self.is_named(path)
            || self.named_by_others.contains(path)
            || !self.earlier.writes_to(path).is_empty()
    }

    fn is_named(&self, path: &str) -> bool {
        with_directories(path).chain([""]).any(|ancestor| self.named.contains(ancestor))
    }

    /// Returns whether a file first appeared during a run, and is unchanged since a run last wrote
    /// it.
    fn is_result(&self, path: &str, stamp: u64) -> bool {
        self.is_creator_related.contains_key(path) && self.final_stamps.contains_key(&(path, stamp))
            || self.is_being_written(path, stamp)
    }

    /// Returns whether a change to a file is explained by this command or a related run. Other
    /// changes must be reported, because an unrelated command may have overwritten a kept task's
    /// result.
    fn is_rewritten_by_related_run(&self, path: &str, stamp: u64) -> bool {
        self.is_named(path)
            || self.final_stamps.get(&(path, stamp)) == Some(&true)
            || self
                .earlier
                .writes_to(path)
                .iter()
                .any(|write| self.related_runs.contains(&write.run))
            || self.is_being_written(path, stamp)
    }

    /// Returns whether an unfinished task of a related run may still be writing the file.
    fn is_being_written(&self, path: &str, stamp: u64) -> bool {
        self.has_unfinished_related_tasks
            && stamp != MISSING
            && self.is_creator_related.get(path) == Some(&true)
    }
}
