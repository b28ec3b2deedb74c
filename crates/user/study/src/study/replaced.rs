//! Finds the rows that later rows have replaced.
//!
//! A user who corrects a command creates new rows, because the command is part of a row's identity.
//! Retrying the old rows would overwrite the new results. So a row is replaced once later rows have
//! been submitted for all its output files.
//!
//! A row's output files are the first of these lists that is not empty: the files that it declares,
//! the files to which it redirects its output in place, and the files that the record shows it
//! wrote. The first two are known from the submit on, so they do not depend on what has been
//! downloaded. Directories, files that several rows of one run write, and the rows of other steps
//! in the same pipeline do not count. A written file that the command does not name may be a log of
//! the program, so it counts only between rows with the same arguments.

use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};

use muster_proto::diagnostic::CommandError;
use muster_proto::text::script::{Redirection, nested_words};
use muster_proto::wire::KnownState;
use muster_store::FileError;

use super::{Replacement, Row, Study, Try};
use crate::digest::short_digest;
use crate::dirs;
use crate::fingerprint::{MISSING, Touch, UNCOMPARED};
use crate::records::planned_outputs::declared_files;
use crate::records::recorded_run::{EntryReader, RecordedRun};
use crate::records::run_index::RunIndex;
use crate::records::run_record::{PlannedTask, RunEntry, RunStart, TaskEntry, run_numbers};

impl Study {
    /// Finds the rows that later rows have replaced. Until then, no row counts as replaced.
    pub fn find_replaced(&mut self) -> Result<(), CommandError> {
        let state = dirs::state()?;
        let open_or_unsuccessful = self.rows.iter().filter(|row| !has_succeeded(row));
        let oldest_run = open_or_unsuccessful.map(|row| row.last().order.newest_run).min();
        let own_runs = BTreeSet::from_iter(self.runs.iter().map(|run| run.number));
        let is_later_elsewhere =
            |run: &u64| oldest_run.is_some_and(|oldest| *run > oldest) && !own_runs.contains(run);
        let has_runs_elsewhere =
            oldest_run.is_some() && run_numbers(&state).iter().any(is_later_elsewhere);
        if self.runs.len() < 2 && !has_runs_elsewhere {
            return Ok(());
        }
        let mut search = Search::read(self)?;
        if has_runs_elsewhere {
            search.read_other_directories(&RunIndex::open(&state), &is_later_elsewhere)?;
        }
        let replacements = Vec::from_iter((0..self.rows.len()).map(|row| search.replacement(row)));
        for (index, replacement) in replacements.into_iter().enumerate() {
            self.rows[index].replacement = replacement;
        }
        for index in 0..self.rows.len() {
            let mut row = index;
            while let Replacement::By(later) = self.rows[row].replacement
                && self.rows[row].is_in_project
                && !self.rows[later].is_in_project
            {
                self.rows[later].is_in_project = true;
                row = later;
            }
        }
        Ok(())
    }
}

/// Returns the files that a successful try has left in the user's directories.
pub(super) fn expected_files(
    run: &RecordedRun,
    one: &Try,
    reader: &mut EntryReader,
) -> Result<Vec<String>, FileError> {
    let planned = one.planned.map(|offset| reader.planned(run, offset)).transpose()?;
    let declared = Vec::from_iter(planned.iter().flat_map(declared_files));
    match one.end {
        Some(offset) if !run.start.is_in_place || declared.is_empty() => {
            let written = reader.end(run, offset)?.touched.into_iter();
            let is_result = |touch, found| touch == Touch::Written && found != MISSING;
            let results = written.filter(|file| is_result(file.touch, file.fingerprint));
            Ok(results.map(|file| file.path).collect())
        }
        Some(_) | None => Ok(declared),
    }
}

/// Where the list of a row's outputs comes from. An earlier source takes precedence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Declared,
    Redirected,
    Written,
    /// A file that existed before the task, and was modified while it ran.
    Changed,
}

/// One output file of a row.
#[derive(Clone, Copy)]
struct Output {
    /// The digest of the absolute path.
    file: u64,
    source: Source,
    /// Whether the task's command or its declaration has the file's name.
    is_named: bool,
    row: usize,
}

/// What is compared if a row's output files are unknown.
#[derive(Clone, Copy, Default)]
struct Signature {
    arguments: Option<u64>,
    /// The digest of the declared outputs, including patterns and directories.
    declaration: Option<u64>,
}

struct Search<'a> {
    study: &'a Study,
    /// The outputs in the order of their rows.
    outputs: Vec<Output>,
    /// The rows that write each file, sorted by file and then by their last tries.
    writers: Vec<(u64, usize)>,
    signatures: Vec<Signature>,
    /// The rows, sorted by their arguments and then by their last tries.
    by_arguments: Vec<(u64, usize)>,
    /// The runs in which a row has succeeded that no earlier run had.
    runs_with_new_success: BTreeSet<usize>,
    /// The directories to which unsuccessful rows write.
    directories: BTreeSet<PathBuf>,
    /// For each file that a run of another directory writes, the last such run, and the last one in
    /// which that task has succeeded.
    written_elsewhere: HashMap<u64, (u64, u64)>,
}

impl<'a> Search<'a> {
    fn read(study: &'a Study) -> Result<Search<'a>, FileError> {
        let succeeded = study.rows.iter().filter(|row| has_succeeded(row));
        let mut search = Search {
            study,
            outputs: Vec::new(),
            writers: Vec::new(),
            signatures: vec![Signature::default(); study.rows.len()],
            by_arguments: Vec::new(),
            runs_with_new_success: succeeded.map(|row| row.tries[0].run).collect(),
            directories: study.runs.iter().take(1).map(|run| run.start.locate("")).collect(),
            written_elsewhere: HashMap::new(),
        };
        let mut reader = EntryReader::default();
        let rows = study.rows.iter().enumerate();
        for (index, _) in rows.clone().filter(|(_, row)| !has_succeeded(row)) {
            search.add_row(index, &mut reader, true)?;
        }
        // The files inside a declared directory matter only if another row is known by its files.
        let mut by_row = search.outputs.chunk_by(|a, b| a.row == b.row);
        let needs_written = by_row.any(|outputs| {
            outputs.iter().all(|output| output.source != Source::Declared)
                && outputs.iter().any(|output| output.source >= Source::Written)
        });
        for (index, _) in rows.filter(|(_, row)| has_succeeded(row) && study.runs.len() > 1) {
            search.add_row(index, &mut reader, needs_written)?;
        }
        search.index_outputs();
        Ok(search)
    }

    fn add_row(
        &mut self,
        index: usize,
        reader: &mut EntryReader,
        needs_written: bool,
    ) -> Result<(), FileError> {
        let study = self.study;
        let row = &self.study.rows[index];
        let last_planned = row.tries.iter().rev().find_map(|one| Some((one, one.planned?)));
        let Some((one, offset)) = last_planned.filter(|(one, _)| !one.is_on_done) else {
            return Ok(());
        };
        let start = &study.run_of(one).start;
        let planned = reader.planned(study.run_of(one), offset)?;
        let declaration = (&planned.place, &planned.outputs);
        self.signatures[index] = Signature {
            arguments: planned.arguments,
            declaration: (!planned.outputs.is_empty()).then(|| short_digest(&declaration)),
        };
        let declared = Vec::from_iter(declared_files(&planned).map(|path| start.locate(&path)));
        let mut files =
            Vec::from_iter(declared.iter().map(|path| (path.clone(), Source::Declared)));
        if start.is_in_place {
            let targets = redirect_targets(&planned.command).filter(|(_, is_log)| !is_log);
            let targets = targets.map(|(path, _)| start.locate(&path));
            // Beside declared outputs, only an unsuccessful row needs its redirections.
            let is_needed = |path: &PathBuf| {
                declared.is_empty() || !has_succeeded(row) && !declared.contains(path)
            };
            files.extend(targets.filter(is_needed).map(|path| (path, Source::Redirected)));
        }
        let last_end = row.tries.iter().rev().find_map(|one| Some((one, one.end?)));
        if let Some((ended, offset)) = last_end.filter(|_| needs_written || files.is_empty()) {
            let end = reader.end(study.run_of(ended), offset)?;
            // An in-place task may name the results of other tasks, so trust its declaration.
            let is_own = |path: &Path| {
                !start.is_in_place
                    || declared.is_empty()
                    || declared.iter().any(|parent| path.starts_with(parent))
            };
            files.extend(written_files(start, &planned, &end).filter(|(path, _)| is_own(path)));
        }
        if !has_succeeded(row) {
            // A word after `>` that names no file is part of a script, as in `awk '$1 > 5'`.
            files.retain(|(path, source)| match source {
                Source::Declared => !path.is_dir(),
                Source::Redirected => path.is_file(),
                Source::Written | Source::Changed => true,
            });
            for parent in files.iter().filter_map(|(path, _)| path.parent()) {
                if !self.directories.contains(parent) {
                    self.directories.insert(parent.to_owned());
                }
            }
        }
        let to_output = |(path, source): (PathBuf, _)| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let is_named = source < Source::Written || planned.command.contains(&*name);
            Output { file: hash(&path), source, is_named, row: index }
        };
        self.outputs.extend(files.into_iter().map(to_output));
        Ok(())
    }

    /// Sorts the outputs for searching, and removes the files that rows of one run share.
    fn index_outputs(&mut self) {
        let rows = &self.study.rows;
        self.writers = self.outputs.iter().map(|output| (output.file, output.row)).collect();
        self.writers.sort_unstable_by_key(|(file, row)| (*file, rows[*row].last().order, *row));
        self.writers.dedup();
        let is_shared = |writers: &&[(u64, usize)]| {
            let count_runs = |run_of: fn(&Row) -> usize| {
                BTreeSet::from_iter(writers.iter().map(|(_, row)| run_of(&rows[*row]))).len()
            };
            writers.len() > 1
                && count_runs(|row| row.tries[0].run).min(count_runs(|row| row.last().run))
                    < writers.len()
        };
        let by_file = self.writers.chunk_by(|a, b| a.0 == b.0);
        let shared = BTreeSet::from_iter(by_file.filter(is_shared).map(|writers| writers[0].0));
        self.outputs.retain(|output| !shared.contains(&output.file));
        self.outputs.sort_unstable_by_key(|output| (output.row, output.source));
        let arguments = self.signatures.iter().enumerate();
        self.by_arguments =
            arguments.filter_map(|(row, signature)| Some((signature.arguments?, row))).collect();
        self.by_arguments.sort_unstable_by_key(|(digest, row)| (*digest, rows[*row].last().order));
    }

    /// Reads the later runs of other directories that can write the outputs of unsuccessful rows.
    fn read_other_directories(
        &mut self,
        index: &RunIndex,
        is_later: &dyn Fn(&u64) -> bool,
    ) -> Result<(), FileError> {
        let mut searched = BTreeSet::new();
        let runs =
            self.directories.iter().flat_map(|dir| index.runs_writing_to(dir, &mut searched));
        for number in BTreeSet::from_iter(runs.filter(is_later)) {
            let Some(mut record) = index.record(number)? else {
                continue;
            };
            let start = record.start.clone();
            let mut add = |path: PathBuf, succeeded_in: u64| {
                let file = hash(&path);
                if !with_key(&self.writers, file).is_empty() {
                    let (last, last_success) = self.written_elsewhere.entry(file).or_default();
                    (*last, *last_success) = (number, succeeded_in.max(*last_success));
                }
            };
            record.read_entries(&mut |_, entry| {
                if let RunEntry::Planned(planned) = &entry {
                    declared_files(planned).for_each(|path| add(start.locate(&path), 0));
                } else if let RunEntry::Task(end @ TaskEntry { failure: None, .. }) = &entry {
                    let planned = PlannedTask::default();
                    written_files(&start, &planned, end).for_each(|(path, _)| add(path, number));
                }
            })?;
        }
        Ok(())
    }

    fn replacement(&self, index: usize) -> Replacement {
        let rows = &self.study.rows;
        let row = &self.study.rows[index];
        let files = self.files_of(index);
        let order = row.last().order;
        let is_in_place = self.start_of(row).is_in_place;
        let mut last_writer = None::<usize>;
        let mut covered = 0;
        let mut has_overlap = false;
        for output in &files {
            let writer = self.later_rows(&self.writers, output.file, index).next();
            let (elsewhere, succeeded_elsewhere) =
                self.written_elsewhere.get(&output.file).copied().unwrap_or_default();
            has_overlap |= writer.is_some() || elsewhere > order.newest_run;
            // Files that changed while an in-place task ran may be the work of an earlier step. So
            // only a new command replaces them, and not a repeat of an earlier one.
            let is_uncertain = is_in_place && output.source >= Source::Written;
            let writer =
                writer.filter(|later| !is_uncertain || rows[*later].tries[0].order > order);
            let has_same_arguments = |later: &usize| {
                !self.start_of(row).is_single
                    && self.signatures[*later].arguments == self.signatures[index].arguments
            };
            let writer = writer.filter(|later| output.is_named || has_same_arguments(later));
            covered += usize::from(writer.is_some() || succeeded_elsewhere > order.newest_run);
            last_writer =
                last_writer.into_iter().chain(writer).max_by_key(|at| rows[*at].last().order);
        }
        has_overlap |= self.redirects_to_later_output(index);
        if covered > 0 && covered == files.len() {
            last_writer.map_or(Replacement::FromElsewhere, Replacement::By)
        } else if row.current().is_unsuccessful() && (has_overlap || self.may_be_corrected(index)) {
            Replacement::Doubtful
        } else {
            Replacement::None
        }
    }

    /// Returns whether a later row declares a file to which this row redirects its output. The user
    /// may then have corrected a mistyped `--output`.
    fn redirects_to_later_output(&self, index: usize) -> bool {
        let outputs = self.outputs[self.outputs.partition_point(|one| one.row < index)..].iter();
        let mut outputs = outputs.take_while(|output| output.row == index);
        outputs.any(|output| {
            let is_declared =
                |other: &Output| other.file == output.file && other.source == Source::Declared;
            output.source == Source::Redirected
                && self
                    .later_rows(&self.writers, output.file, index)
                    .any(|later| self.files_of(later).iter().any(is_declared))
        })
    }

    /// Returns the output files of a row, all from the same source.
    fn files_of(&self, index: usize) -> Vec<Output> {
        let rows = &self.study.rows;
        let first = self.outputs.partition_point(|one| one.row < index);
        let start = self.start_of(&rows[index]);
        let is_from_predecessor = |output: &&Output| {
            let mut writers = with_key(&self.writers, output.file).iter();
            output.source >= Source::Written
                && writers
                    .any(|(_, row)| *row != index && start.depends_on(self.start_of(&rows[*row])))
        };
        let outputs = self.outputs[first..].iter().take_while(|output| output.row == index);
        let mut files = Vec::from_iter(outputs.filter(|one| !is_from_predecessor(one)).copied());
        let best = files.first().map(|output| output.source);
        files.retain(|output| Some(output.source) == best);
        files
    }

    /// Returns whether a later row may be the correction of a row that declares no output files.
    fn may_be_corrected(&self, index: usize) -> bool {
        let study = self.study;
        let row = &self.study.rows[index];
        let signature = self.signatures[index];
        let start = self.start_of(row);
        let source_of = |row: usize| self.files_of(row).first().map(|output| output.source);
        let source = source_of(index);
        let is_undeclared = start.is_in_place && signature.declaration.is_none();
        if source == Some(Source::Declared) || row.last().is_on_done {
            return false;
        }
        // Two rows that redirect their output to different files are different work.
        let is_similar = |later: usize| match signature.declaration {
            Some(declaration) => self.signatures[later].declaration == Some(declaration),
            None => is_undeclared && [source, source_of(later)] != [Some(Source::Redirected); 2],
        };
        let has_same_arguments = signature.arguments.is_some_and(|arguments| {
            let later_rows = self.later_rows(&self.by_arguments, arguments, index);
            later_rows.take(SIMILAR_ROWS_MAX).any(is_similar)
        });
        let runs = self.runs_with_new_success.iter().rev().map(|run| &study.runs[*run]);
        let mut later_runs = runs.take_while(|run| run.number > row.last().order.newest_run);
        let is_unrelated = |later: &RecordedRun| {
            later.start.command != start.command && !are_steps(row, start, &later.start)
        };
        has_same_arguments || is_undeclared && later_runs.any(is_unrelated)
    }

    /// Returns the rows under `key` that were submitted after the row `index` by an unrelated
    /// command, the latest first. A dismissed row does not replace a success.
    fn later_rows<'b>(
        &'b self,
        sorted: &'b [(u64, usize)],
        key: u64,
        index: usize,
    ) -> impl Iterator<Item = usize> + 'b {
        let rows = &self.study.rows;
        let row = &self.study.rows[index];
        let candidates = with_key(sorted, key).iter().rev().map(|(_, later)| *later);
        candidates
            .take_while(move |later| rows[*later].last().order > row.last().order)
            .filter(move |later| !(has_succeeded(row) && rows[*later].is_dismissed()))
            .filter(move |later| !self.are_related(row, &rows[*later]))
    }

    /// Returns whether two rows are parts of one run, or steps of one pipeline.
    fn are_related(&self, row: &Row, later: &Row) -> bool {
        row.last().run == later.last().run
            || are_steps(row, self.start_of(row), self.start_of(later))
    }

    fn start_of(&self, row: &Row) -> &'a RunStart {
        &self.study.runs[row.last().run].start
    }
}

/// Returns whether `row`, which belongs to the run `start`, and the run `later` are steps of one
/// pipeline.
fn are_steps(row: &Row, start: &RunStart, later: &RunStart) -> bool {
    later.depends_on(start) || start.depends_on(later) || row.is_awaited_by(later, None)
}

fn has_succeeded(row: &Row) -> bool {
    row.current().state == KnownState::Done
}

/// Returns the entries with this key from a sorted list.
fn with_key(sorted: &[(u64, usize)], key: u64) -> &[(u64, usize)] {
    let rest = &sorted[sorted.partition_point(|(found, _)| *found < key)..];
    &rest[..rest.partition_point(|(found, _)| *found == key)]
}

fn hash(path: &Path) -> u64 {
    let mut hasher = DefaultHasher::new();
    path.hash(&mut hasher);
    hasher.finish()
}

/// Returns the targets of a command's redirections, and whether each is a log. A log is appended
/// to, or receives standard error. Returns nothing after a `cd`, which changes what the names mean.
fn redirect_targets(command: &str) -> impl Iterator<Item = (String, bool)> {
    let words = if command.contains('>') { nested_words(command) } else { Vec::new() };
    let has_cd = words.iter().any(|word| word.literal().as_deref() == Some("cd"));
    words.into_iter().filter_map(move |word| {
        let is_log = match word.redirection? {
            Redirection::Read => return None,
            Redirection::Overwrite => false,
            Redirection::OverwriteWithErrors | Redirection::Append => true,
        };
        let target = word.literal().filter(|target| !target.starts_with("/dev/"))?;
        (is_log || !has_cd).then_some((target, is_log))
    })
}

/// Returns the files that the record shows a task wrote, except directories and logs.
fn written_files(
    start: &RunStart,
    planned: &PlannedTask,
    end: &TaskEntry,
) -> impl Iterator<Item = (PathBuf, Source)> {
    let logs = redirect_targets(&planned.command).filter(|(_, is_log)| *is_log);
    let logs = Vec::from_iter(logs.map(|(path, _)| path));
    let files =
        end.touched.iter().filter(|file| ![UNCOMPARED, MISSING].contains(&file.fingerprint));
    files.filter_map(move |file| {
        let path = start.locate(&file.path);
        let source = if file.touch == Touch::Written { Source::Written } else { Source::Changed };
        logs.iter().all(|log| !path.ends_with(log)).then_some((path, source))
    })
}

/// Maximum number of later rows with the same arguments that are compared with one row. All
/// commands without arguments have the same arguments, so this bounds a quadratic search.
const SIMILAR_ROWS_MAX: usize = 64;
