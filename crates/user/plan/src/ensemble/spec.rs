//! The description of an ensemble. It comes from command-line options or from a library client.

use muster_proto::task::Template;
use muster_store::glob::is_pattern;
use muster_study::records::submitted_tasks::OutputPatterns;

use super::RowOption;
use crate::arguments::TableOptions;
use crate::task_options::TaskOptions;

/// GNU parallel's options for reading and combining argument lists.
#[derive(Clone, Debug, Default)]
pub struct ArgumentOptions {
    /// Whether list entries end with NUL instead of a line break.
    pub is_null_separated: bool,
    /// How to split lists and tables into columns, find their header, and read their values.
    pub table: TableOptions,
    /// Whether the extra placeholders of `--plus` are enabled.
    pub has_plus: bool,
    /// Whether the lists are zipped (`--link`) instead of forming all combinations.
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
    /// A file whose lines each become a task; `-` is standard input.
    pub each_line: Option<String>,
    /// A table whose rows each become a task.
    pub from_csv: Option<String>,
    /// The output directory, followed by any other paths to which results are written.
    pub result_paths: Vec<String>,
    /// Other files that Muster writes, such as a job log. Tasks do not get them.
    pub own_files: Vec<std::path::PathBuf>,
    /// Resource and time options whose values differ per task, as in `--cores {threads}`. They
    /// override `settings`.
    pub row_options: Vec<(RowOption, String)>,
    /// The options as the user gave them. They supply the files, the shell and the category.
    pub options: TaskOptions,
    /// The settings that all tasks share, except for the command, files and category. Those are
    /// filled in when the ensemble is built.
    pub settings: Template,
    pub argument_options: ArgumentOptions,
    /// Whether this is a resume or a retry, which repeats earlier tasks. Otherwise the tasks are a
    /// new round of the command.
    pub is_resumed: bool,
    /// The argument files of the run that a retry repeats. They stand in for pipes and deleted files.
    pub recorded_files: muster_study::records::run_record::ArgumentFiles,
    /// The runs of this step and of later steps, if a retry knows them already.
    pub related_runs: Option<Vec<u64>>,
    /// Whether arguments may come from standard input.
    pub may_read_stdin: bool,
    /// Whether to run the command as is, without interpreting `:::` or placeholders.
    pub is_verbatim: bool,
    /// The Python `muster.map` call that supplies the arguments, if they do not come from the
    /// command line.
    pub map: Option<std::sync::Arc<super::MapSpec>>,
}

impl EnsembleSpec {
    /// Returns the outputs that are patterns.
    pub fn output_patterns(&self) -> OutputPatterns {
        let patterns = |lists: &[&Vec<String>]| {
            let names = lists.iter().copied().flatten();
            names.filter(|name| is_pattern(name)).cloned().collect()
        };
        OutputPatterns {
            on_success: patterns(&[
                &self.options.output,
                &self.options.output_on_success,
                &self.options.output_at_site,
            ]),
            on_failure: patterns(&[&self.options.output_on_failure]),
            in_place: self.settings.in_place.as_ref().map(|settings| settings.directory.clone()),
        }
    }
}
