//! Detects the input files of one `muster.map` call, which runs a command once for each row of
//! values. For example, in `./fit {data}` all tasks share the file `fit`, and each task has its own
//! `data` file. The command line uses the same detection code.
//!
//! Also collects notes: warnings and hints for the user, for example about files that were not
//! uploaded.

use std::path::PathBuf;

use muster_describe::arguments::Row;
use muster_describe::command_files::{
    CommandFiles, Declarations, DeclaredOutputs, LocalEntries, NamedFile,
};
use muster_describe::notes::{RelatedFiles, SandboxNotice, TaskFacts, relative_words};
use muster_describe::syntax::Syntax;
use muster_frontend::receive::notes::RunNotes;
use muster_history::paths::local_path;
use muster_history::sent_files::SentFiles;
use muster_proto::os_text;
use pyo3::prelude::*;

use crate::outcome::Outcome;
use crate::pattern::Pattern;

/// Finds the files that the tasks' commands name, and collects the notes about their results.
#[pyclass(module = "muster._core")]
#[derive(Debug)]
pub struct MapFiles {
    pattern: Py<Pattern>,
    files: CommandFiles,
    outputs: DeclaredOutputs,
    /// The directory from which files are uploaded, or `None` if tasks run directly in it.
    directory: Option<String>,
    /// The detected files that all tasks share. Set when the first task is added.
    shared: Vec<NamedFile>,
    /// Each task's own inputs, listed under both their local paths and their names in the sandbox.
    sent: Vec<SentFiles>,
    /// The paths and arguments of the first few tasks. They are used to warn about related files
    /// that are not uploaded, such as the index `ref.fa.fai` next to the input `ref.fa`.
    sample: Vec<Vec<String>>,
    notes: RunNotes,
}

/// A file's local path, and its name in the sandbox.
type Input = (PathBuf, String);

#[pymethods]
impl MapFiles {
    /// Starts collecting files for a command. `outputs` lists the outputs of all its tasks, with
    /// placeholders expanded.
    #[new]
    fn new(pattern: Py<Pattern>, outputs: Vec<PathBuf>, in_place: bool) -> PyResult<MapFiles> {
        let mut declared = DeclaredOutputs::default();
        outputs.iter().for_each(|name| declared.add(&encode_path(name)));
        let entries = if in_place { LocalEntries::none() } else { LocalEntries::of_current_dir() };
        Ok(MapFiles {
            pattern,
            files: CommandFiles::new(entries, Syntax::Python),
            outputs: declared,
            directory: Some(encode_path(&std::env::current_dir()?)).filter(|_| !in_place),
            shared: Vec::new(),
            sent: Vec::new(),
            sample: Vec::new(),
            notes: RunNotes::default(),
        })
    }

    /// Adds the next task. `given` are its original values, and `values` are the same values with
    /// files renamed to their sandbox names. Returns the files that the command names and that are
    /// not among the explicit `inputs`.
    fn add_task(
        &mut self,
        given: Vec<String>,
        values: Vec<String>,
        inputs: Vec<Input>,
    ) -> Vec<Input> {
        let command = &self.pattern.get().command;
        let number = self.sent.len() as u64 + 1;
        let row = Row::new(number, given);
        let sandbox_row = row.renamed(values);
        let mut paths = Vec::from_iter(
            inputs.iter().flat_map(|input| self.files.expand(&encode_path(&input.0))),
        );
        let explicit_names: SentFiles = inputs.iter().map(|(_, name)| name).collect();
        let mut sent = explicit_names.clone();
        sent.extend(&paths);
        let declared = Declarations { outputs: &|| &self.outputs, inputs: &|| sent.clone() };
        if number == 1 {
            self.shared = self.files.shared_files(command, &declared);
        }
        let task_files = self.files.files_of_row(command, &row, &sandbox_row, &declared);
        sent.extend(task_files.iter().flat_map(|file| [file.path.as_str(), file.name.as_str()]));
        self.sent.push(sent);
        if self.sample.len() < SAMPLED_TASKS {
            paths.extend(task_files.iter().map(|file| file.path.clone()));
            paths.extend(relative_words(command.row_words(&row)));
            self.sample.push(paths);
        }
        // An explicit input takes precedence over a detected file with the same name.
        let detected = self
            .shared
            .iter()
            .chain(&task_files)
            .filter(|file| !explicit_names.covers(file.name.as_str()));
        detected.map(|file| (local_path(&file.path), file.name.as_str().to_owned())).collect()
    }

    /// Finishes the task list, and returns warnings about files that are not uploaded.
    /// `shared_inputs` are the files that the `inputs` option gives to every task.
    fn finish_tasks(&mut self, shared_inputs: Vec<PathBuf>) -> Vec<String> {
        let arguments = relative_words(self.pattern.get().command.shared_words());
        let explicit =
            shared_inputs.iter().flat_map(|input| self.files.expand(&encode_path(input)));
        let shared = Vec::from_iter(arguments.chain(explicit));
        let is_declared = |path: &str| {
            self.directory.is_none()
                || self.outputs.covers(path)
                || self.shared_files().covers(path)
                || self.sent.iter().any(|sent| sent.covers(path))
        };
        let related = RelatedFiles::find(&shared, &self.sample, &is_declared);
        self.notes = RunNotes::new(Syntax::Python, related);
        self.files.take_warnings()
    }

    /// Describes which files from the current directory the sandboxes get. `results` are the output
    /// directories.
    fn sandbox_notice(
        &self,
        shared_inputs: Vec<PathBuf>,
        results: Vec<PathBuf>,
        excluded: Vec<String>,
    ) -> Option<String> {
        self.directory.as_ref()?;
        let mut sent = self.shared_files();
        sent.extend(self.sent.iter().flat_map(SentFiles::paths));
        sent.extend(results.iter().map(|path| encode_path(path)));
        let detected = self.shared.iter().map(|file| file.path.clone());
        let shared = detected.chain(shared_inputs.iter().map(|path| encode_path(path))).collect();
        SandboxNotice {
            syntax: Syntax::Python,
            shared,
            sent: &|| &sent,
            outputs: &|| &self.outputs,
            excluded: &excluded,
        }
        .describe()
    }

    /// Adds the outcome of the task at `at`, counted from 0, whose command begins with `program`.
    fn add_result(&mut self, at: usize, program: String, outcome: &Outcome) {
        let mut notes = std::mem::take(&mut self.notes);
        let ended = outcome.ended();
        if let Some(ran) = &ended.ran {
            let task = MapTask { files: self, at, program };
            notes.add(ran, &ended.downloaded.stderr, &task);
        }
        self.notes = notes;
    }

    /// Returns the notes about the results.
    fn notes(&self) -> Vec<String> {
        [self.notes.warnings(), self.notes.summary()].concat()
    }
}

impl MapFiles {
    fn shared_files(&self) -> SentFiles {
        self.shared.iter().map(|file| &file.path).collect()
    }
}

/// Describes the task with the 0-based index `at` to `RunNotes`.
struct MapTask<'a> {
    files: &'a MapFiles,
    at: usize,
    program: String,
}

impl TaskFacts for MapTask<'_> {
    fn prefers_bash(&self) -> bool {
        // Suppress the note about a missing bash, because each Python result already warns about
        // it.
        false
    }

    fn program(&self) -> String {
        self.program.clone()
    }

    fn directory(&self) -> Option<&str> {
        self.files.directory.as_deref()
    }

    fn outside_inputs(&self) -> Vec<String> {
        let task_files = self.files.sent.get(self.at).into_iter();
        task_files.flat_map(SentFiles::outside).collect()
    }

    fn retain_unsent(&self, paths: &mut Vec<String>) {
        let (shared, task_files) = (self.files.shared_files(), self.files.sent.get(self.at));
        let is_sent = |path: &str| {
            shared.overlaps(path) || task_files.is_some_and(|sent| sent.overlaps(path))
        };
        paths.retain(|path| !is_sent(path) && !self.files.outputs.has_name(path));
    }
}

fn encode_path(path: &std::path::Path) -> String {
    os_text::encode(path.as_os_str().as_encoded_bytes()).into_owned()
}

/// The number of tasks that are sampled in the search for related files.
const SAMPLED_TASKS: usize = 8;
