//! Lists the files that tasks would upload, without hashing them. Previews, warnings and change
//! detection use this *plan*.

use muster_proto::sync::Locked as _;
use muster_study::sent_files::SentFiles;

use super::{Ensemble, escape_pattern};
use crate::arguments::{CommandPattern, Row};
use crate::command_files::{Declarations, DeclaredOutputs, NamedFile};
use crate::parallel_files;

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
        let mut pending = self.warnings.locked();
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
        let options = self.inputs.iter().filter(|input| input.has_placeholders());
        let option_inputs = options.flat_map(|input| input.plan(row, &self.renamed_row(row)));
        option_inputs.chain(self.named_files(row).into_iter().map(PlannedInput::from)).collect()
    }

    /// Returns the files that the arguments of `row` name, directly or through placeholders.
    pub(super) fn named_files(&self, row: &Row) -> Vec<NamedFile> {
        let Ok((sandbox_row, mut files)) = self.name_arguments(row) else {
            return Vec::new();
        };
        files.extend(self.find_row_files(row, &sandbox_row));
        files
    }

    /// Returns the inputs that options declare for `row`.
    fn declared_inputs(&self, row: &Row) -> SentFiles {
        let inputs = self.inputs.iter().flat_map(|input| input.plan(row, row));
        inputs.flat_map(|input| [input.name, input.source]).collect()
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
        let row = &self.renamed_row(row);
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

/// Maximum number of prefetched arguments. With a higher limit, the first lookups would expire from
/// the cache before they are used.
const PREFETCHED_ARGUMENTS_MAX: usize = 20_000;
