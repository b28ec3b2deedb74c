//! Lists the files that tasks would upload, without hashing them. Previews, warnings and change
//! detection use this *plan*.

use std::cell::OnceCell;
use std::sync::PoisonError;

use muster_history::sent_files::SentFiles;
use muster_proto::limits::BATCH_MAX;

use super::{Ensemble, escape_pattern, name_arguments};
use crate::arguments::{CommandPattern, PlaceholderText, Row};
use crate::command_files::{Declarations, DeclaredOutputs, NamedFile};
use crate::notes::{RelatedFiles, SandboxNotice, TaskFacts, relative_words};
use crate::parallel_files;
use crate::sandbox_path::is_current_dir;

/// An input's name and origin.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlannedInput {
    /// The name in the task's directory.
    pub name: String,
    /// The local path, the URL, or the task that produces the input.
    pub source: String,
}

/// One task of an ensemble.
#[derive(Debug)]
pub struct EnsembleTask<'a> {
    pub ensemble: &'a Ensemble,
    /// The task's position in the ensemble, counted from 0.
    pub position: u64,
}

impl Ensemble {
    /// Returns the warnings about the command and its files that were added since the last call.
    pub fn take_warnings(&self) -> Vec<String> {
        let mut pending = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        let mut warnings = std::mem::take(&mut *pending);
        warnings.extend(self.file_finder.take_warnings());
        warnings
    }

    /// Returns the inputs of the task at `position`, counted from 0, sorted by their names.
    pub fn planned_inputs(&self, position: u64) -> Vec<PlannedInput> {
        let mut inputs = self.shared_plan();
        inputs.extend(self.sources.row(position).iter().flat_map(|row| self.row_plan(row)));
        inputs.sort();
        inputs.dedup_by(|next, input| next.name == input.name);
        inputs
    }

    /// Returns the inputs and output names of all tasks, or `None` if there are more than
    /// `count_max` tasks or files. Also returns `None` with `--in-place`, which transfers no files.
    pub fn declared_files(&self, count_max: usize) -> Option<SentFiles> {
        if self.in_place().is_some() || self.task_count() > count_max as u64 {
            return None;
        }
        let mut files = self.inputs_of_all_tasks();
        files.extend(self.first_rows().flat_map(|row| self.output_names(&row)));
        (files.count() <= count_max).then_some(files)
    }

    /// Returns whether the ensemble has `--output .`.
    pub fn returns_whole_directory(&self) -> bool {
        self.outputs.iter().any(|output| {
            !output.name.has_placeholders()
                && output.name.fill(&Row::empty()) == muster_proto::task::WHOLE_DIRECTORY
        })
    }

    /// Describes which files in the current directory are uploaded. `own_files` returns the files that
    /// the command writes itself, such as a job log.
    pub fn sandbox_notice(
        &self,
        output_dir: &PlaceholderText,
        own_files: &dyn Fn() -> Vec<String>,
    ) -> Option<String> {
        if self.in_place().is_some() {
            return None;
        }
        let input_cache = OnceCell::new();
        let collect_files = || {
            let mut files = self.inputs_of_all_tasks();
            files.extend(own_files().iter().filter(|path| !path.is_empty()));
            files.extend(self.passed_names());
            let positions = 0..self.task_count().min(NOTICE_OUTPUT_DIRS_MAX);
            let output_dirs = positions.map(|position| self.fill(output_dir, position));
            files.extend(output_dirs.filter(|dir| !is_current_dir(dir)));
            files
        };
        let notice = SandboxNotice {
            syntax: self.syntax,
            shared: self.shared_plan().into_iter().map(|input| input.name).collect(),
            sent: &|| input_cache.get_or_init(collect_files),
            outputs: &|| self.declared_outputs(),
            excluded: &self.settings.excluded_paths,
        };
        notice.describe()
    }

    /// Finds files next to the inputs that a program may open but that are not uploaded.
    pub fn related_files(&self) -> RelatedFiles {
        if self.in_place().is_some() {
            return RelatedFiles::default();
        }
        let paths_of = |row: Row| {
            let words = self.command_pattern.row_words(&row);
            let inputs = self.row_plan(&row).into_iter().map(|input| input.source);
            Vec::from_iter(inputs.chain(relative_words(words)))
        };
        let count = self.sources.len_before_selection();
        let numbers = (1..count.min(SAMPLED_ROWS)).chain([count]);
        let sample = Vec::from_iter(
            numbers.filter_map(|number| self.sources.row_by_number(number)).map(paths_of),
        );
        let words = self.command_pattern.shared_words();
        let inputs = self.shared_plan().into_iter().map(|input| input.source);
        let shared = Vec::from_iter(inputs.chain(relative_words(words)));
        let input_cache = OnceCell::new();
        let is_declared = |path: &str| {
            self.declared_outputs().covers(path)
                || input_cache.get_or_init(|| self.inputs_of_all_tasks()).covers(path)
        };
        RelatedFiles::find(&shared, &sample, &is_declared)
    }

    /// Warms the kernel's cache by looking up the first tasks' arguments in parallel. The
    /// sequential checks before a submit then do not wait for a network file system.
    pub(super) fn prefetch_arguments(&self) {
        let arguments = Vec::from_iter(
            self.first_rows().flat_map(|row| row.values).take(PREFETCHED_ARGUMENTS_MAX),
        );
        parallel_files::map(&arguments, |argument| self.file_finder.entries().find(argument));
    }

    /// Returns the files that the command names without placeholders, and that all tasks therefore
    /// share.
    pub(super) fn find_shared_files(&self, command: &CommandPattern) -> Vec<NamedFile> {
        let first = self.sources.row(0).unwrap_or_else(Row::empty);
        let declarations = Declarations {
            outputs: &|| self.declared_outputs(),
            inputs: &|| self.declared_inputs(&first),
        };
        self.file_finder.shared_files(command, &declarations)
    }

    /// Returns the files that the command names through placeholders, for one row. `sandbox_row` is
    /// `row` with each local path replaced by the file's path in the task's directory.
    pub(super) fn find_row_files(&self, row: &Row, sandbox_row: &Row) -> Vec<NamedFile> {
        let declarations = Declarations {
            outputs: &|| self.declared_outputs(),
            inputs: &|| self.declared_inputs(row),
        };
        self.file_finder.files_of_row(&self.command_pattern, row, sandbox_row, &declarations)
    }

    /// Returns the inputs that all tasks share.
    pub(super) fn shared_plan(&self) -> Vec<PlannedInput> {
        let options = self.inputs.iter().filter(|input| !input.has_placeholders());
        let option_inputs = options.flat_map(|input| input.plan(&Row::empty(), &Row::empty()));
        // Task numbers start at 1, so 0 selects only the dependencies that all tasks share.
        let predecessor_inputs = self.dependencies_of(0).filter_map(|dependency| {
            let name = dependency.input_name()?.to_string();
            let source = dependency.last.to_string();
            Some(PlannedInput { name, source })
        });
        let named_files = self.command_files.iter().cloned().map(PlannedInput::from);
        predecessor_inputs.chain(option_inputs).chain(named_files).collect()
    }

    /// Returns the inputs that are specific to the task for `row`.
    pub(super) fn row_plan(&self, row: &Row) -> Vec<PlannedInput> {
        let Ok((sandbox_row, mut named_files)) = name_arguments(row, self.file_finder.entries())
        else {
            return Vec::new();
        };
        named_files.extend(self.find_row_files(row, &sandbox_row));
        let options = self.inputs.iter().filter(|input| input.has_placeholders());
        let option_inputs = options.flat_map(|input| input.plan(row, &sandbox_row));
        option_inputs.chain(named_files.into_iter().map(PlannedInput::from)).collect()
    }

    /// Returns the inputs that options declare for `row`.
    fn declared_inputs(&self, row: &Row) -> SentFiles {
        let inputs = self.inputs.iter().flat_map(|input| input.plan(row, row));
        inputs.flat_map(|input| [input.name, input.source]).collect()
    }

    /// Returns the names and sources of the inputs. Covers at most `CHECKED_ROWS_MAX` tasks.
    fn inputs_of_all_tasks(&self) -> SentFiles {
        let mut rows = self.first_rows();
        let batches = std::iter::repeat_with(|| Vec::from_iter(rows.by_ref().take(BATCH_MAX)))
            .take_while(|batch| !batch.is_empty());
        let row_inputs = batches
            .flat_map(|batch| parallel_files::map_rows(&batch, |row| self.row_plan(row)))
            .flatten();
        row_inputs.chain(self.shared_plan()).flat_map(|input| [input.name, input.source]).collect()
    }

    pub(super) fn declared_outputs(&self) -> &DeclaredOutputs {
        self.declared_outputs.get_or_init(|| {
            let mut declared = DeclaredOutputs::default();
            let differs_per_row = self.outputs.iter().any(|output| output.name.has_placeholders());
            for row in self.first_rows().take(if differs_per_row { usize::MAX } else { 1 }) {
                self.output_names(&row).iter().for_each(|name| declared.add(name));
            }
            declared
        })
    }

    pub(super) fn output_names(&self, row: &Row) -> Vec<String> {
        let renamed = name_arguments(row, self.file_finder.entries());
        let row = renamed.as_ref().map_or(row, |(row, _)| row);
        Vec::from_iter(self.outputs.iter().map(|output| output.name.fill_with(row, escape_pattern)))
    }

    /// Iterates over the first `CHECKED_ROWS_MAX` rows, including rows that a resumed run skips.
    pub(super) fn first_rows(&self) -> impl Iterator<Item = Row> {
        (1..=super::CHECKED_ROWS_MAX).map_while(|number| self.sources.row_by_number(number))
    }
}

impl From<NamedFile> for PlannedInput {
    fn from(file: NamedFile) -> PlannedInput {
        PlannedInput { name: file.name.as_str().to_owned(), source: file.path }
    }
}

impl TaskFacts for EnsembleTask<'_> {
    fn prefers_bash(&self) -> bool {
        self.ensemble.prefers_bash()
    }

    fn program(&self) -> String {
        self.ensemble.given_command_of(self.position).into_iter().next().unwrap_or_default()
    }

    fn directory(&self) -> Option<&str> {
        self.ensemble.in_place().is_none().then_some(".")
    }

    fn outside_inputs(&self) -> Vec<String> {
        let inputs = self.ensemble.planned_inputs(self.position).into_iter();
        SentFiles::from_iter(inputs.map(|input| input.source)).outside().collect()
    }

    fn retain_unsent(&self, paths: &mut Vec<String>) {
        let inputs = self.ensemble.planned_inputs(self.position).into_iter();
        let uploads: SentFiles = inputs.flat_map(|input| [input.name, input.source]).collect();
        paths.retain(|path| {
            !uploads.overlaps(path) && !self.ensemble.declared_outputs().has_name(path)
        });
    }
}

/// Maximum number of output directories that the notice about unsent files leaves out.
const NOTICE_OUTPUT_DIRS_MAX: u64 = 4_000;

/// How many rows are searched for related files: the first rows and the last row.
const SAMPLED_ROWS: u64 = 8;

/// Maximum number of prefetched arguments. With a higher limit, the first lookups would expire from
/// the cache before they are used.
const PREFETCHED_ARGUMENTS_MAX: usize = 20_000;
