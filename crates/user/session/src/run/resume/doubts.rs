//! Finds what Muster cannot know about rows that run in place or declare no outputs, and about files
//! that no command names.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;

use muster_host::clock::wall_ms;
use muster_study::decision::RowState;
use muster_study::digest::short_digest;
use muster_study::dirs;
use muster_study::file_time::{FileTime, is_after};
use muster_study::fingerprint::{self, MISSING, Touch, UNCOMPARED};
use muster_study::paths::with_directories;
use muster_study::records::planned_outputs::{appended_files, declared_files, redirected_files};
use muster_study::records::recorded_run::EntryReader;
use muster_study::records::run_record::{PlannedTask, RunStart};
use muster_study::records::snapshots;
use muster_study::records::submitted_tasks::RunPart;
use muster_study::study::Row;

use super::stamps::RecordedTry;
use super::{PlannedStep, Resume};
use crate::FileError;

/// The doubts about one step.
pub(super) struct Doubts<'a> {
    resume: &'a Resume,
    step: &'a PlannedStep,
    /// The lost files of each run, by its index.
    lost_files: HashMap<usize, Vec<String>>,
    /// The modification times of the inputs, by their paths.
    modified: HashMap<String, Option<FileTime>>,
}

/// For the digest of some arguments or of a file, the unnamed rows that have or write them.
pub(super) type SimilarRows = HashMap<u64, Vec<usize>>;

impl<'a> Doubts<'a> {
    pub fn new(resume: &'a Resume, step: &'a PlannedStep) -> Doubts<'a> {
        Doubts { resume, step, lost_files: HashMap::new(), modified: HashMap::new() }
    }

    /// Returns why Muster cannot tell whether to run a row, if it cannot.
    pub fn about(
        &mut self,
        row: &Row,
        state: RowState,
        reader: &mut EntryReader,
    ) -> Result<Option<Box<str>>, FileError> {
        let study = &self.resume.study;
        let plan = &self.step.plan;
        match state {
            RowState::Succeeded if plan.start.is_in_place && !plan.ensemble.has_outputs() => {
                let one = row.outcome().unwrap_or(row.current());
                let accepted = study.run_of(one).acceptance(row.identity, one.planned);
                let lost = self.lost_files.entry(one.run);
                let mut lost =
                    lost.or_insert_with(|| self.resume.lost_files(one.run, &plan.start)).iter();
                let path =
                    lost.find(|path| accepted.is_none_or(|found| !found.doubted.contains(*path)));
                Ok(path.map(|path| {
                    format!(
                        "its step wrote {path}, which has since been deleted or overwritten; run the \
                         step again from the start, or accept it with --keep-outdated"
                    )
                    .into()
                }))
            }
            // A command that the user repeats is wanted, whatever has been submitted since.
            RowState::Failed | RowState::Stopped
                if self.step.retry.is_some() && plan.start.step.is_none() =>
            {
                self.find_correction(row, reader)
            }
            RowState::New
            | RowState::Unfinished
            | RowState::Succeeded
            | RowState::Failed
            | RowState::Stopped => Ok(None),
        }
    }

    /// Describes an input that was rewritten with its old contents before an in-place success was
    /// downloaded. Nobody has seen which versions it had in between.
    pub fn about_inputs(&mut self, earlier: &RecordedTry<'_>) -> Option<Box<str>> {
        let run = self.resume.study.run_of(earlier.one);
        let history = self.resume.history();
        let ensemble = &self.step.plan.ensemble;
        // Without declared outputs, the task itself may have written any file that it names.
        if !run.start.is_in_place
            || !ensemble.has_outputs()
            || run.acceptance(earlier.row.identity, earlier.one.planned).is_some()
        {
            return None;
        }
        let submitted = earlier.one.read_at.unwrap_or(run.start.file_time);
        let seen_ms = earlier
            .end
            .as_ref()
            .map_or_else(wall_ms, |end| end.delivered_ms.saturating_sub(FILE_CLOCK_LAG_MS));
        let mut is_rewritten = |path: &String| {
            let read = || run.start.locate(path).metadata().ok().filter(Metadata::is_file);
            let modified = *self
                .modified
                .entry(path.clone())
                .or_insert_with(|| read().map(|file| (file.mtime(), file.mtime_nsec())));
            modified.is_some_and(|time| {
                time > submitted && !is_after(time, run.start.to_file_clock(seen_ms))
            }) && !ensemble.is_declared_output(path)
                && !history.owners.contains_key(&short_digest(path))
                && !history.own_files.contains(path)
                && !redirected_files(&earlier.planned)
                    .chain(appended_files(&earlier.planned))
                    .any(|target| run.start.recorded_text(&target) == *path)
                && history
                    .writes
                    .to(path)
                    .iter()
                    .all(|write| write.touch != Touch::Written && write.run <= earlier.one.run)
        };
        let sets = earlier.planned.files.iter().chain(run.shared_files(earlier.planned.read_at));
        let mut inputs =
            sets.flat_map(|files| files.inputs.values()).filter(|input| input.is_in_place);
        let input = inputs.find(|input| {
            is_rewritten(&input.path)
                && fingerprint::of_path(&run.start.locate(&input.path)) == input.fingerprint
        })?;
        Some(format!(
            "{} was rewritten before the result was downloaded, so the task may have read another \
             version; delete the output and repeat the command, or accept it with --keep-outdated",
            input.path
        ).into())
    }

    /// Describes a later row that may be the correction of an unsuccessful row.
    fn find_correction(
        &self,
        row: &Row,
        reader: &mut EntryReader,
    ) -> Result<Option<Box<str>>, FileError> {
        let study = &self.resume.study;
        let last = row.last_planned().and_then(|one| Some((one, one.planned?)));
        let Some((one, offset)) = last.filter(|(one, _)| one.run + 1 < study.runs.len()) else {
            return Ok(None);
        };
        let has_owned = study.owned_files(row).next().is_some();
        let run = study.run_of(one);
        if has_owned && !run.start.is_in_place {
            return Ok(None);
        }
        let similar = self.resume.similar_rows(reader)?;
        let keys = likeness(&run.start, &reader.planned(run, offset)?, has_owned);
        let later = keys.iter().filter_map(|key| similar.get(key));
        let later = later.flat_map(|rows| rows.iter().rev().take(SIMILAR_ROWS_MAX));
        let correction = later.map(|index| &study.rows[*index]).find(|later| {
            later.step != row.step
                && later.tries[0].order > row.tries[0].order
                && (later.is_wanted() || study.owned_files(later).next().is_some())
                && !study.waits_for(later, row)
                && !study.waits_for(row, later)
                // Steps that redirect to different files are different work.
                && (study.owned_files(later).next().is_none() || has_owned || run.start.is_in_place)
        });
        Ok(correction.map(|later| {
            let later = study.run_of(later.last()).number;
            let advice = match one.task.map(|task| task.0) {
                Some(task) => format!(
                    "`muster retry {task}` runs it anyway, and `muster wait --discard {task}` dismisses it"
                ),
                None => "--keep-outdated runs it anyway".to_owned(),
            };
            format!("run {later} may be its correction, which a retry could overwrite; {advice}").into()
        }))
    }
}

/// Returns the digests by which a correction is recognised: the files to which the task redirects,
/// or else its arguments.
fn likeness(start: &RunStart, planned: &PlannedTask, has_owned: bool) -> Vec<u64> {
    let declared = Vec::from_iter(declared_files(planned));
    let redirected = redirected_files(planned).filter(|path| !declared.contains(path));
    let mut keys = Vec::from_iter(redirected.map(|path| short_digest(&start.recorded_text(&path))));
    if keys.is_empty() && !has_owned && !start.is_single {
        keys.extend(planned.arguments);
    }
    keys
}

impl Resume {
    fn similar_rows(&self, reader: &mut EntryReader) -> Result<&SimilarRows, FileError> {
        if let Some(similar) = self.similar_rows.get() {
            return Ok(similar);
        }
        let mut similar = SimilarRows::new();
        for (index, row) in self.study.rows.iter().enumerate() {
            let last = row.last_planned().filter(|one| one.run > 0 && !one.is_on_done);
            let Some((run, offset)) =
                last.and_then(|one| Some((self.study.run_of(one), one.planned?)))
            else {
                continue;
            };
            let planned = reader.planned(run, offset)?;
            let mut keys = likeness(&run.start, &planned, false);
            keys.extend(
                self.study
                    .owned_files(row)
                    .chain(planned.arguments.filter(|_| !run.start.is_single)),
            );
            for key in BTreeSet::from_iter(keys) {
                similar.entry(key).or_default().push(index);
            }
        }
        Ok(self.similar_rows.get_or_init(|| similar))
    }

    /// Returns the files that the in-place run `index` wrote without naming them, and that have since
    /// been deleted, or overwritten by a step outside its pipeline.
    pub(super) fn lost_files(&self, index: usize, start: &RunStart) -> Vec<String> {
        let history = self.history();
        let runs = &self.study.runs;
        let is_related = |run: usize| {
            let other = &runs[run].start;
            self.study.step_by_run[run] == self.study.step_by_run[index]
                || other.depends_on(start)
                || start.depends_on(other)
                || other.command == start.command && other.is_resume
        };
        let is_lost = |(path, stamp): &(&String, &u64)| {
            let is_named = history
                .writes
                .to(path)
                .iter()
                .any(|write| write.run == index && write.row.is_some());
            if is_named || is_hidden(path) || [MISSING, UNCOMPARED].contains(stamp) {
                return false;
            }
            let present = snapshots::stamp_at(&start.locate(path));
            let changes = &history.changes[*path];
            // Steps that run at the same time each seem to have written the other's files.
            let is_shared = changes.iter().any(|(run, other)| *run != index && other == *stamp);
            match changes.iter().rfind(|(run, other)| *run > index && *other == present) {
                _ if present == **stamp || is_shared => false,
                Some((run, _)) => !is_related(*run) && !self.is_appended(*run, path),
                None => present == MISSING,
            }
        };
        let changes = runs[index].files.changes.values();
        let written = changes.flat_map(|changes| changes.added.iter().chain(&changes.changed));
        written.filter(is_lost).map(|(path, _)| path.clone()).collect()
    }

    /// Returns whether the command of a run appends to a file, which then is a log.
    fn is_appended(&self, run: usize, path: &str) -> bool {
        let mut words = self.study.runs[run].start.words.iter();
        words.any(|word| word.split(">>").skip(1).any(|rest| rest.trim_start().starts_with(path)))
    }

    /// Returns the files that the tasks of the run `index` could see, that no command names, and that
    /// have changed since.
    pub(super) fn changed_unnamed_files(
        &self,
        index: usize,
        reader: &mut EntryReader,
    ) -> Result<BTreeSet<String>, muster_proto::diagnostic::CommandError> {
        let history = self.history();
        let run = &self.study.runs[index];
        let snapshot = snapshots::read_start(&dirs::state()?, RunPart::of(run.number))?;
        let is_unexplained = |path: &String, present: u64| {
            let mut changes = history.changes.get(path).into_iter().flatten();
            history.writes.to(path).is_empty()
                && !changes.any(|(_, stamp)| *stamp == present || present == MISSING)
                && !with_directories(path)
                    .any(|path| self.named_files.contains(path) || history.own_files.contains(path))
        };
        let mut changed = BTreeSet::new();
        for (path, stamp) in snapshot.unwrap_or_default() {
            let present = snapshots::stamp_at(&run.start.locate(&path));
            if present != stamp && is_unexplained(&path, present) {
                changed.insert(path);
            }
        }
        let mut runs = HashSet::new();
        for one in self.study.rows.iter().filter_map(Row::last_planned) {
            let Some(offset) = one.planned.filter(|_| !changed.is_empty()) else { break };
            let run = self.study.run_of(one);
            let own = reader.planned(run, offset)?.files;
            let shared = runs.insert(one.run).then(|| run.shared_files(None)).flatten();
            for input in own.iter().chain(shared).flat_map(|files| files.inputs.values()) {
                changed.remove(&input.path);
            }
            for path in run.files.arguments.keys() {
                changed.remove(&run.start.recorded_text(path));
            }
        }
        Ok(changed)
    }
}

/// Returns whether a path is hidden, as the temporary files of editors are.
fn is_hidden(path: &str) -> bool {
    path.starts_with('.') || path.contains("/.")
}

/// How many later rows with the same arguments or file are compared with one row.
const SIMILAR_ROWS_MAX: usize = 64;
/// How far file times may lag behind the clock. An edit just after a download must not seem earlier.
const FILE_CLOCK_LAG_MS: u64 = 50;
