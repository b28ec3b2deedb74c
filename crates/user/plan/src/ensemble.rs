//! An ensemble: the tasks that one `muster run` or `muster submit` command line expands to.

mod argument_names;
mod argument_sources;
mod command;
mod command_roles;
mod destinations;
mod direct_inputs;
pub mod directory_files;
mod error;
pub(crate) mod generated_files;
mod in_submit;
mod input;
mod input_files;
pub(crate) mod made_inputs;
mod map_spec;
mod options;
mod output_checks;
mod output_option;
mod passed_files;
mod planned_files;
mod row_requests;
mod sandbox_files;
mod saved_files;
mod seen_directory;
mod site_inputs;
mod spec;
mod step_merges;
mod step_outputs;
mod task_identities;
mod task_versions;

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use muster_proto::os_text::local_path;
use muster_proto::sync::Locked as _;
use muster_proto::task::{
    Argv, Command, FileRef, InPlace, InputFile, OutputFile, OutputLocation, OutputNeed, ReturnWhen,
    TaskBody, Template, WHOLE_DIRECTORY,
};
use muster_proto::{Digest, RelPath, Resources, SourceUrl};
use muster_store::glob::ExcludedPaths;
use muster_study::dependency::TaskDependency;
use muster_study::records::deliveries::Deliveries;
use muster_study::records::run_record::ArgumentFiles;

use crate::arguments::{ArgumentSources, CommandPattern, PlaceholderText, Row};
use crate::command_files::{CommandFiles, DeclaredOutputs, LocalEntries, NamedFile};
use crate::syntax::Syntax;
use crate::task_options::check_names;
use crate::task_options::default_category;

pub use error::EnsembleError;
pub use in_submit::{TaskDigests, compared_variables, is_session_variable};
pub(crate) use input::{split_input, strip_archive_extension};
pub use input_files::InputFiles;
pub use map_spec::{MapSpec, MapTask};
pub(crate) use output_option::unnamed_files_when;
use output_option::{OutputOption, escape_pattern};
pub use passed_files::{ExpectedOutput, MapPredecessors};
pub use planned_files::{EnsembleTask, PlannedInput};
pub use row_requests::{RowOption, RowRequest};
pub use spec::{ArgumentOptions, EnsembleSpec};
pub use task_identities::TaskIdentities;
pub use task_versions::Fingerprinter;

use argument_sources::parse_arguments;
use command::ParsedCommand;
use direct_inputs::DirectInputs;
use input::InputOption;
use options::{check_placeholders, input_options, output_options, parse_variables};
use row_requests::PerRowOption;
use sandbox_files::SandboxFiles;
use seen_directory::SeenDirectory;

/// The tasks that one command line expands to.
#[derive(Debug)]
pub struct Ensemble {
    sources: ArgumentSources,
    /// The command's words, with file paths replaced by their sandbox names.
    command: Vec<String>,
    command_pattern: CommandPattern,
    /// The files that the command names and that all tasks share.
    command_files: Vec<NamedFile>,
    file_finder: CommandFiles,
    /// The syntax in which warnings suggest options.
    syntax: Syntax,
    /// The outputs of all tasks, computed lazily.
    declared_outputs: OnceLock<DeclaredOutputs>,
    /// Warnings that have not been shown yet.
    warnings: Mutex<Vec<String>>,
    /// The template's inputs, set when the template is built.
    shared_inputs: Mutex<Vec<InputFile>>,
    /// The digests of the inputs in site storage that have been looked up so far.
    site_inputs: Mutex<std::collections::BTreeMap<String, muster_proto::Digest>>,
    /// Inputs that workers on this host get straight from the local file system, without an upload.
    direct_inputs: Option<Mutex<DirectInputs>>,
    /// The input options: `--input`, `--unpack` and so on. Empty for in-place tasks.
    inputs: Vec<InputOption>,
    excluded_paths: Arc<ExcludedPaths>,
    /// The input options of in-place tasks. Their files are checked for changes, not uploaded.
    inputs_in_place: Vec<InputOption>,
    /// Set if the tasks see the user's directory in their sandboxes.
    directory: Option<SeenDirectory>,
    outputs: Vec<OutputOption>,
    /// Whether the tasks return every new or changed file, because no option names their results.
    returns_unnamed_files: bool,
    /// The output name and destination path of each `--output-to`.
    destinations: Vec<[PlaceholderText; 2]>,
    /// The template, without its command and its files.
    settings: Template,
    /// Variables whose values have placeholders. Each task's command is prefixed with `env
    /// NAME=VALUE` to set them.
    per_task_environment: Vec<(String, PlaceholderText)>,
    /// The options for resources and time that have placeholders.
    row_options: Vec<PerRowOption>,
    /// The updates of the tasks' earlier tries, which override `settings` and `row_options`.
    inherited_updates: Vec<muster_study::records::updates::RunUpdate>,
    /// The number of tasks that a master already has. These tasks are ordered last.
    submitted_count: u64,
    dependencies: Vec<TaskDependency>,
    /// The input files that come from predecessors.
    passed_files: passed_files::PassedFiles,
    /// The tasks of earlier runs on which these tasks depend, directly or indirectly.
    steps: step_merges::StepGraph,
    /// Set if the ensemble comes from Python's `map` instead of a command line.
    map: Option<Arc<MapSpec>>,
    /// The working directory and the files that earlier runs downloaded. Set only if the tasks use
    /// checkpoints.
    deliveries: Option<(PathBuf, Deliveries)>,
    /// The files from which tasks continue, by task number: their names and their local paths.
    continued_files: HashMap<u64, Vec<(RelPath, PathBuf)>>,
    /// The name of the step.
    step: Option<String>,
    /// The argument files, until they are recorded.
    pub argument_files: ArgumentFiles,
    /// Set only if the output directory differs per task.
    per_task_output_dirs: Option<in_submit::PerTaskOutputDirs>,
}

/// Tasks, split by whether their files could be read. Each is paired with its position.
#[derive(Debug, Default)]
pub struct ReadableTasks {
    pub tasks: Vec<(u64, TaskBody)>,
    /// The tasks that cannot run, each with its error.
    pub unreadable: Vec<(u64, EnsembleError)>,
}

/// Tasks or a template, and the files that must be sent before they are submitted.
#[derive(Debug)]
pub struct Prepared<T> {
    /// The tasks, or the template.
    pub value: T,
    /// The digest and local path of each file to upload.
    pub files: Vec<(Digest, PathBuf)>,
    /// URLs from which sites can fetch some of these files.
    pub source_urls: Vec<(FileRef, SourceUrl)>,
}

impl Ensemble {
    /// Creates the ensemble that `spec` describes, reading any argument files.
    ///
    /// # Errors
    /// Fails if `spec` is invalid, or an argument file cannot be read.
    pub fn new(spec: &EnsembleSpec) -> Result<Ensemble, EnsembleError> {
        check_names(&spec.settings)?;
        let arguments = parse_arguments(spec)?;
        let entries = match spec.settings.in_place {
            Some(_) => LocalEntries::none(),
            None => LocalEntries::of_current_dir(),
        };
        let command = ParsedCommand::new(spec, &arguments.words, &arguments.sources, &entries);
        let syntax = if spec.map.is_some() { Syntax::Python } else { Syntax::CommandLine };
        if !spec.is_verbatim {
            check_placeholders(spec, &command.given, &arguments)?;
        }
        let sources = arguments.sources;
        let category = spec.options.category.clone().or(spec.options.step.clone());
        let row_options = spec.row_options.iter();
        let row_options =
            row_options.map(|(option, text)| PerRowOption::new(*option, text, &sources));
        let excluded_paths = ExcludedPaths::new(&spec.settings.excluded_paths);
        let is_sandboxed = spec.settings.in_place.is_none();
        let sees_directory = is_sandboxed && !spec.options.narrows_inputs();
        let mut file_finder = CommandFiles::new(entries, excluded_paths.clone());
        file_finder.expands_bare_star = sees_directory;
        let mut ensemble = Ensemble {
            row_options: row_options.collect::<Result<_, _>>()?,
            command: command.words,
            command_files: command.renamed_files,
            file_finder,
            syntax,
            declared_outputs: OnceLock::new(),
            warnings: Mutex::default(),
            shared_inputs: Mutex::default(),
            site_inputs: Mutex::default(),
            direct_inputs: None,
            inputs: input_options(spec, &sources),
            excluded_paths: Arc::new(excluded_paths),
            directory: None,
            returns_unnamed_files: is_sandboxed && !spec.options.names_results(),
            inputs_in_place: Vec::new(),
            outputs: output_options(spec, &sources),
            destinations: options::destination_options(spec, &sources),
            per_task_environment: parse_variables(spec, &sources, true).collect(),
            settings: Template {
                environment: parse_variables(spec, &sources, false)
                    .map(|(name, value)| (name, value.fill(&Row::empty())))
                    .collect(),
                category: category.unwrap_or_else(|| default_category(&command.program)),
                prefers_bash: command.pattern.prefers_bash(),
                ..spec.settings.clone()
            },
            command_pattern: command.pattern,
            dependencies: Vec::new(),
            passed_files: passed_files::PassedFiles::default(),
            steps: step_merges::StepGraph::default(),
            deliveries: None,
            continued_files: HashMap::new(),
            step: spec.options.step.clone(),
            argument_files: arguments.files,
            map: spec.map.clone(),
            per_task_output_dirs: None,
            inherited_updates: Vec::new(),
            submitted_count: 0,
            sources,
        };
        if ensemble.in_place().is_some() {
            ensemble.inputs_in_place = std::mem::take(&mut ensemble.inputs);
        }
        ensemble.check_row_requests()?;
        if ensemble.spans_nodes() {
            spec.options.check_for_several_nodes()?;
        }
        ensemble.command_pattern.check_values(ensemble.first_rows())?;
        ensemble.prefetch_arguments();
        let mut named_files = ensemble.find_shared_files(&command.given);
        named_files.retain(|file| command.unsent_program.as_ref() != Some(&file.path));
        ensemble.command_files.extend(named_files);
        if sees_directory {
            ensemble.directory = Some(ensemble.choose_directory(spec)?);
        }
        ensemble.file_finder.check_sizes()?;
        Ok(ensemble)
    }

    /// Returns whether the tasks are shell commands for the default shell, preferably Bash.
    pub fn prefers_bash(&self) -> bool {
        self.settings.prefers_bash
    }

    /// Keeps only the tasks at these positions, in this order. The tasks keep their numbers.
    pub fn select(&mut self, positions: Vec<u64>) {
        self.sources.select(positions);
    }

    /// Leaves out the tasks at these positions, counted from 0. The other tasks keep their numbers.
    pub fn skip(&mut self, positions: BTreeSet<u64>) {
        self.sources.skip(positions, Vec::new());
    }

    /// Returns the category of the ensemble's tasks.
    pub fn category(&self) -> &str {
        &self.settings.category
    }

    /// Returns the position, counted from 0, of the task with this number.
    pub fn position_of(&self, number: u64) -> Option<u64> {
        self.sources.position_of(number)
    }

    /// Marks the tasks at these positions as already submitted, and moves them to the end. Returns
    /// the new position of the first of them.
    pub fn mark_submitted(&mut self, positions: &[u64]) -> u64 {
        self.sources.skip(positions.iter().copied().collect(), positions.to_vec());
        self.submitted_count = positions.len() as u64;
        self.unsubmitted_count()
    }

    /// Returns the number of tasks that have to be submitted. They come first.
    pub fn unsubmitted_count(&self) -> u64 {
        self.task_count() - self.submitted_count
    }

    /// Puts the tasks in random order. They keep their numbers.
    pub fn shuffle(&mut self) {
        self.sources.shuffle();
    }

    /// Returns whether the command or a variable uses `{%}`, the worker's slot number.
    pub fn uses_slot_number(&self) -> bool {
        let variables = self.per_task_environment.iter();
        self.command_pattern.has_slot() || variables.clone().any(|(_, value)| value.has_slot())
    }

    /// Returns the row number of the task at `position`. Selection and shuffling do not change row
    /// numbers.
    pub fn number_of(&self, position: u64) -> u64 {
        self.sources.row(position).map_or(position + 1, |row| row.number)
    }

    /// Returns the arguments of the task at `position`, counted from 0.
    pub fn arguments_of(&self, position: u64) -> Vec<String> {
        self.sources.row(position).map_or_else(Vec::new, |row| row.values)
    }

    /// Returns the arguments of the task at `position`, each labelled with its column's name or number.
    pub fn named_arguments_of(&self, position: u64) -> Vec<(String, String)> {
        let values = self.arguments_of(position).into_iter().enumerate();
        let column_label = |column: usize| match self.sources.name_of(column) {
            Some(name) => name.to_owned(),
            None => (column + 1).to_string(),
        };
        values.map(|(column, value)| (column_label(column), value)).collect()
    }

    pub fn task_count(&self) -> u64 {
        self.sources.len()
    }

    /// Returns the hosts, workers and sites at which the tasks must not run.
    pub fn excluded(&self) -> &[String] {
        &self.settings.excluded
    }

    /// Returns how many of the ensemble's tasks may run at once.
    pub fn running_max(&self) -> Option<u32> {
        self.settings.running_max
    }

    /// Returns whether the ensemble has no arguments, and therefore one task.
    pub fn is_single(&self) -> bool {
        self.sources.is_empty()
    }

    /// Whether the ensemble had any tasks before selection.
    pub fn has_rows(&self) -> bool {
        self.sources.len_before_selection() > 0
    }

    /// Limits how many of the ensemble's tasks run at once.
    pub fn limit_running(&mut self, count: u32) {
        self.settings.running_max = Some(count);
    }

    /// Returns whether the master limits the concurrency or the start rate of the tasks.
    pub fn has_shared_limits(&self) -> bool {
        self.settings.running_max.is_some() || self.settings.start_interval.is_some()
    }

    /// Returns the default resources of a task. Rows may override them; see
    /// [`Ensemble::request_of`].
    pub fn resources(&self) -> &Resources {
        &self.settings.resources
    }

    /// Returns whether the tasks keep their checkpoints in sandboxes.
    pub fn has_sandbox_checkpoints(&self) -> bool {
        self.settings.checkpoint && self.settings.in_place.is_none()
    }

    /// Parses the placeholders in `text` against this ensemble's argument sources.
    pub fn parse_placeholders(&self, text: &str) -> PlaceholderText {
        PlaceholderText::new(text, &self.sources)
    }

    /// Returns the user's directory in which the tasks run, if they do not run in sandboxes.
    pub fn in_place(&self) -> Option<&InPlace> {
        self.settings.in_place.as_ref()
    }

    /// Returns the template of all tasks, with its files hashed.
    ///
    /// # Errors
    /// Fails if a file cannot be read, or a name is invalid.
    pub fn template(
        &self,
        input_files: &mut InputFiles,
    ) -> Result<Prepared<Template>, EnsembleError> {
        let row = Row::empty();
        // Row number 0 stands for the template.
        let mut sandbox_files = SandboxFiles::new(0, &self.excluded_paths);
        for NamedFile { path, name } in &self.command_files {
            sandbox_files.add_path(input_files, name, &local_path(path))?;
        }
        let predecessor_files = self.shared_passed_files()?;
        for option in self.inputs.iter().filter(|option| {
            !option.has_placeholders()
                && !option.is_only_from_predecessors(&row, &predecessor_files)
        }) {
            sandbox_files.add_explicit(|files| option.add_to(files, input_files, &row, &row))?;
        }
        self.note_site_inputs(input_files);
        self.add_seen_directory(&mut sandbox_files, input_files)?;
        let outputs = self.output_files(&row, Placeholders::Without)?;
        self.add_output_directories(&mut sandbox_files, input_files, &outputs)?;
        // If there are arguments, each task carries its own command line. The template's command is
        // then only shown when the master's journal is displayed.
        let words = if self.sources.is_empty() {
            self.command_pattern.fill(&row)
        } else {
            self.command.clone()
        };
        let argv = Argv::new(&words);
        let argv = argv.map_err(|source| EnsembleError::Argv { number: 0, source })?;
        let software = sandbox_files.software.take();

        let inputs = self.local_inputs(sandbox_files, &predecessor_files, input_files)?;
        let shared = self.shared_inputs.lock();
        shared.unwrap_or_else(PoisonError::into_inner).clone_from(&inputs);
        let template = Template {
            command: Command::Exec(argv),
            inputs,
            outputs,
            software,
            ..self.settings.clone()
        };
        Ok(Prepared::new(template, input_files))
    }

    /// Returns the entries of the user's directory that the tasks see without naming them.
    ///
    /// # Errors
    /// Fails if a file cannot be read.
    pub fn directory_inputs(
        &self,
        input_files: &mut InputFiles,
    ) -> Result<Prepared<Vec<InputFile>>, EnsembleError> {
        let mut sandbox_files = SandboxFiles::new(0, &self.excluded_paths);
        self.add_seen_directory(&mut sandbox_files, input_files)?;
        Ok(Prepared::new(sandbox_files.into_inputs(input_files)?, input_files))
    }

    fn add_seen_directory(
        &self,
        sandbox_files: &mut SandboxFiles,
        input_files: &mut InputFiles,
    ) -> Result<(), EnsembleError> {
        let directory = self.directory.as_ref();
        let Some(filter) = directory.and_then(|seen| seen.filter(&self.excluded_paths)) else {
            return Ok(());
        };
        let excluded = std::mem::replace(&mut sandbox_files.excluded, filter);
        let added = input::add_current_dir(sandbox_files, input_files);
        sandbox_files.excluded = excluded;
        added
    }

    /// Returns the stamps of the files that the tasks see without naming them, or `None` if the
    /// tasks run in place or see only named files.
    pub fn seen_files(&self) -> Option<&muster_study::fingerprint::Listing> {
        Some(&self.directory.as_ref()?.stamps)
    }

    /// Returns the tasks of `range`, counted from 0, with their files hashed. Blocks while files are read.
    ///
    /// # Errors
    /// Fails if a file cannot be read, or a name is invalid.
    pub fn tasks(
        &self,
        input_files: &mut InputFiles,
        range: Range<u64>,
    ) -> Result<Prepared<Vec<TaskBody>>, EnsembleError> {
        let mut tasks = Vec::new();
        for row in range.filter_map(|position| self.sources.row(position)) {
            tasks.push(self.task(input_files, &row)?);
        }
        Ok(Prepared::new(tasks, input_files))
    }

    /// Returns the tasks of `range`, counted from 0. An unreadable file fails only the tasks that
    /// use it.
    ///
    /// # Errors
    /// Fails if a name is invalid, or a command line too long.
    pub fn readable_tasks(
        &self,
        input_files: &mut InputFiles,
        range: Range<u64>,
    ) -> Result<Prepared<ReadableTasks>, EnsembleError> {
        let mut batch = ReadableTasks::default();
        for position in range {
            let Some(row) = self.sources.row(position) else {
                break;
            };
            match self.task(input_files, &row) {
                Ok(task) => batch.tasks.push((position, task)),
                Err(error @ EnsembleError::File { .. }) => batch.unreadable.push((position, error)),
                Err(error) => return Err(error),
            }
        }
        Ok(Prepared::new(batch, input_files))
    }

    /// Builds the task for `row`. `sandbox_files` gathers the names and paths of this task's files,
    /// and `input_files` hashes them and queues them for upload with the whole batch.
    fn task(&self, input_files: &mut InputFiles, row: &Row) -> Result<TaskBody, EnsembleError> {
        let mut sandbox_files = SandboxFiles::new(row.number, &self.excluded_paths);
        let (sandbox_row, mut named_files) = self.name_arguments(row)?;
        named_files.extend(self.find_row_files(row, &sandbox_row));
        self.file_finder.check_sizes()?;
        for NamedFile { path, name } in &named_files {
            sandbox_files.add_path(input_files, name, &local_path(path))?;
        }
        for (name, path) in self.continued_files.get(&row.number).into_iter().flatten() {
            sandbox_files.remove(name);
            sandbox_files.add_path(input_files, name, path)?;
        }
        let mut predecessor_files = self.row_passed_files(row, &sandbox_row)?;
        predecessor_files.extend(self.directory_updates(row, &predecessor_files)?);
        for option in self.inputs.iter().filter(|option| {
            option.has_placeholders() && !option.is_only_from_predecessors(row, &predecessor_files)
        }) {
            sandbox_files
                .add_explicit(|files| option.add_to(files, input_files, row, &sandbox_row))?;
        }
        self.note_site_inputs(input_files);
        let outputs = self.output_files(&sandbox_row, Placeholders::With)?;
        self.add_output_directories(&mut sandbox_files, input_files, &outputs)?;
        let argv = if self.sources.is_empty() {
            Argv::default()
        } else {
            self.command_pattern.check_values(std::iter::once(&sandbox_row).cloned())?;
            Argv::new(&self.words_with_variables(row, &sandbox_row))
                .map_err(|source| EnsembleError::Argv { number: row.number, source })?
        };
        let software = sandbox_files.software.take();

        let direct_inputs = self.take_direct_inputs(&mut sandbox_files);
        let mut inputs = self.local_inputs(sandbox_files, &predecessor_files, input_files)?;
        // Drop inputs that the template already provides, because an argument may name a shared
        // file.
        let template_inputs = self.shared_inputs.locked();
        inputs.retain(|input| !template_inputs.contains(input));
        drop(template_inputs);
        Ok(TaskBody {
            argv,
            inputs: inputs.into(),
            outputs: outputs.into(),
            dependencies: self.dependencies_of(row.number).chain(predecessor_files).collect(),
            software,
            output_dir: self.output_dir_of(row, &sandbox_row),
            progress: None,
            direct_inputs: direct_inputs.into(),
            destinations: self.destinations_of(&sandbox_row)?.into(),
        })
    }

    fn words_with_variables(&self, row: &Row, sandbox_row: &Row) -> Vec<String> {
        let mut words = self.command_pattern.fill(sandbox_row);
        if !self.per_task_environment.is_empty() && !self.sources.is_empty() {
            // Start the program through `sh` if its name contains `=`, which `env` would take for
            // an assignment.
            if words[0].contains('=') {
                words.splice(0..0, ["sh", "-c", r#"exec "$0" "$@""#].map(str::to_owned));
            }
            let variables = self.per_task_environment.iter();
            let variables = variables.map(|(name, value)| format!("{name}={}", value.fill(row)));
            words.splice(0..0, ["env".to_owned()].into_iter().chain(variables));
        }
        words
    }

    /// If an output is an existing local directory, creates that directory in the sandbox too,
    /// because the program expects to write into it.
    fn add_output_directories(
        &self,
        sandbox_files: &mut SandboxFiles,
        input_files: &mut InputFiles,
        outputs: &[OutputFile],
    ) -> Result<(), EnsembleError> {
        for output in outputs.iter().filter(|_| self.settings.in_place.is_none()) {
            let path = local_path(output.name.as_str());
            if self.file_finder.entries().is_directory(&path) {
                sandbox_files.add_empty_directory(input_files, &output.name, &path)?;
            }
        }
        Ok(())
    }

    /// Returns the command line of the task at `position`, counted from 0; empty past the end.
    pub fn command_of(&self, position: u64) -> Vec<String> {
        let row = self.sandbox_row(position);
        row.map_or_else(Vec::new, |row| self.command_pattern.fill(&row))
    }

    /// Returns a task's command line for display. The default shell is shown as `bash`.
    pub fn shown_command_of(&self, position: u64) -> Vec<String> {
        let mut words = self.command_of(position);
        if let Some(shell) = words.first_mut().filter(|_| self.prefers_bash()) {
            "bash".clone_into(shell);
        }
        words
    }

    /// Returns a task's command line with the arguments as the user gave them, instead of their
    /// sandbox names.
    pub fn given_command_of(&self, position: u64) -> Vec<String> {
        let row = self.sources.row(position);
        row.map_or_else(Vec::new, |row| self.command_pattern.fill(&row))
    }

    /// Expands a local path, parsed with [`Ensemble::parse_placeholders`], for the task at `position`.
    pub fn fill(&self, text: &PlaceholderText, position: u64) -> String {
        if !text.has_placeholders() {
            return text.fill(&Row::empty());
        }
        let rows = self.sources.row(position).zip(self.sandbox_row(position));
        rows.map_or_else(String::new, |(row, sandbox_row)| self.fill_path(text, &row, &sandbox_row))
    }

    fn fill_path(&self, text: &PlaceholderText, row: &Row, sandbox_row: &Row) -> String {
        match self.map {
            // Python's `map` uses the original values in paths, not their sandbox names.
            Some(_) => text.fill(row),
            None => text.fill_local(row, sandbox_row),
        }
    }

    /// Returns the names and patterns of the outputs that the task at `position` stores at `location` if
    /// it succeeds.
    pub fn results_of(&self, position: u64, location: OutputLocation) -> Vec<String> {
        let outputs = self.outputs.iter().filter(|output| output.location == location);
        let outputs = outputs
            .filter(|output| matches!(output.when, ReturnWhen::Always | ReturnWhen::Success));
        let row = || self.sandbox_row(position).unwrap_or_else(Row::empty);
        let names = outputs.map(|output| output.name.fill_with(&row(), escape_pattern));
        let returns_all = self.returns_unnamed_files && location == OutputLocation::Master;
        names.chain(returns_all.then(|| WHOLE_DIRECTORY.to_owned())).collect()
    }

    /// Expands an output name or pattern for the task at `position`.
    pub fn fill_output(&self, name: &str, position: u64) -> String {
        let row = self.sandbox_row(position).unwrap_or_else(Row::empty);
        self.parse_placeholders(name).fill_with(&row, escape_pattern)
    }

    /// Returns the row at `position`, with file paths replaced by their names in the sandbox.
    fn sandbox_row(&self, position: u64) -> Option<Row> {
        Some(self.renamed_row(&self.sources.row(position)?))
    }

    /// Returns the outputs of the template (without placeholders) or of a task (with them).
    fn output_files(
        &self,
        row: &Row,
        placeholders: Placeholders,
    ) -> Result<Vec<OutputFile>, EnsembleError> {
        let has_placeholders = placeholders == Placeholders::With;
        let when = unnamed_files_when(&self.settings);
        let unnamed_files = self.returns_unnamed_files.then(|| OutputOption::whole_directory(when));
        let outputs = self.outputs.iter().chain(&unnamed_files);
        let is_in_place = self.settings.in_place.is_some();
        let mut files = outputs
            .filter(|output| output.name.has_placeholders() == has_placeholders)
            .map(|output| output.to_output_file(row, is_in_place))
            .collect::<Result<Vec<_>, _>>()?;
        // The try from which a task continues may have finished some outputs.
        let is_continued = match placeholders {
            Placeholders::With => self.continued_files.contains_key(&row.number),
            Placeholders::Without => !self.continued_files.is_empty(),
        };
        for file in &mut files {
            if is_in_place && is_continued && file.need == OutputNeed::Required {
                file.need = OutputNeed::Present;
            }
        }
        Ok(files)
    }
}

/// Maximum number of tasks checked for conflicting outputs before submission. Conflicting outputs
/// of later tasks are renamed when they are downloaded.
const CHECKED_ROWS_MAX: u64 = 100_000;

impl<T> Prepared<T> {
    fn new(value: T, input_files: &mut InputFiles) -> Prepared<T> {
        Prepared {
            value,
            files: input_files.take_files(),
            source_urls: input_files.take_source_urls(),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Placeholders {
    With,
    Without,
}

#[cfg(test)]
mod tests;
