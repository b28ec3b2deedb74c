//! The description of an ensemble, from command-line options or from a library client.

use muster_proto::task::Template;

use super::RowOption;
use crate::describe::arguments::TableOptions;
use crate::describe::task_options::TaskOptions;

/// The way in which lists of arguments are read and combined, as GNU parallel's options say.
#[derive(Clone, Debug, Default)]
pub struct ArgumentOptions {
    /// Entries of lists end with NUL instead of a line break.
    pub is_null_separated: bool,
    /// The separator, the header and the values of lists and tables.
    pub table: TableOptions,
    /// Whether the placeholders of `--plus` are filled.
    pub has_plus: bool,
    /// All sources advance together.
    pub is_linked: bool,
    /// The number of arguments that each task takes, as set by `-N`.
    pub arguments_per_task: Option<u64>,
}

/// Describes the tasks of an ensemble. Strings may contain placeholders, and use the encoding of
/// [`muster_proto::os_text`].
#[derive(Clone, Debug, Default)]
pub struct EnsembleSpec {
    /// The command, then `:::` and its arguments, as in GNU parallel.
    pub command: Vec<String>,
    /// A range of numbers, `FIRST-LAST[:STEP]`, with a task for each.
    pub array: Option<String>,
    /// A file with a task on each line; `-` is standard input.
    pub each_line: Option<String>,
    /// A table with a task in each row.
    pub from_csv: Option<String>,
    /// Other texts that the tasks fill, such as the directory of outputs.
    pub filled_texts: Vec<String>,
    /// Resource and time options whose values are expanded for each row. They override `settings`.
    pub row_options: Vec<(RowOption, String)>,
    /// The options, of which the ensemble reads the files, the shell and the category.
    pub options: TaskOptions,
    /// The settings that all tasks share. The ensemble sets its command, files and category.
    pub settings: Template,
    /// The way in which lists of arguments are read and combined.
    pub argument_options: ArgumentOptions,
    /// Whether arguments may come from standard input.
    pub may_read_stdin: bool,
    /// Whether the command has neither arguments nor placeholders, whatever its words look like.
    pub is_verbatim: bool,
    /// The call of `muster.map` that gives the arguments, instead of the command line.
    pub map: Option<std::sync::Arc<super::MapSpec>>,
}

impl EnsembleSpec {
    /// Iterates over the files from which arguments are read.
    pub(crate) fn argument_files(&self) -> impl Iterator<Item = &String> {
        let sources = self.command.chunk_by(|_, word| !word.starts_with(":::"));
        let lists = sources
            .filter(|words| words[0].starts_with("::::"))
            .flat_map(|words| &words[1..]);
        lists.chain(&self.each_line).chain(&self.from_csv)
    }
}
