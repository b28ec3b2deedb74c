//! Validates the task options of a library client, and converts them to a template and to each
//! task's inputs and outputs.

use std::io;
use std::path::{self, PathBuf};
use std::sync::{Arc, Mutex};

use muster_proto::os_text::local_path;
use muster_proto::task::{
    Command, ExportedVariables, FailureLimit, FileRef, InputFile, InputKind, OutputLocation,
    OutputNeed, ReturnWhen, Template, WHOLE_DIRECTORY,
};
use muster_proto::{RelPath, os_text};
use muster_store::glob::{ExcludedPaths, PathPattern, is_pattern};

use super::{
    InputSource, InvalidTask, NewInput, NewOutput, NewTask, check_template, default_template,
    parse_command,
};
use crate::ensemble::directory_files::list_current_dir;
use crate::ensemble::generated_files::parse_piece;
use crate::ensemble::made_inputs::find_name_conflict;
use crate::ensemble::{
    Ensemble, EnsembleError, InputFiles, Prepared, split_input, strip_archive_extension,
};
use crate::in_place::DirectoryMarker;
use crate::input_pattern::{is_input_pattern, matching_paths};
use crate::sandbox_name::sandbox_name_of;
use crate::sandbox_path::is_current_dir;
use crate::task_options::{
    InheritedVariables, TaskHosts, TaskOptions, default_category, select_variables,
};
use crate::url_inputs::parse_url;

/// Validated task options, and the template built from them.
#[derive(Clone, Debug)]
pub struct CheckedOptions {
    options: TaskOptions,
    template: Arc<Template>,
    /// Set for the tasks of a map, whose planner has found the files that their commands name.
    map_directory: Option<Arc<MapDirectory>>,
}

/// The entries of the user's directory that all tasks of a map see, as they were at its start.
#[derive(Debug)]
pub struct MapDirectory {
    pub inputs: Prepared<Vec<InputFile>>,
    /// Owns the archives among the inputs.
    _archives: Mutex<InputFiles>,
}

impl MapDirectory {
    /// Reads the directory.
    ///
    /// # Errors
    /// Fails if a file cannot be read.
    pub fn read(map: &Ensemble) -> Result<MapDirectory, EnsembleError> {
        let mut files = InputFiles::with_hash_cache();
        let inputs = map.directory_inputs(&mut files)?;
        Ok(MapDirectory { inputs, _archives: Mutex::new(files) })
    }
}

impl CheckedOptions {
    /// Validates the options for tasks that each run a command line. The default category is
    /// derived from `program`.
    ///
    /// # Errors
    /// Fails if options conflict or exceed a limit, or the current directory cannot be used for
    /// `in_place`.
    pub fn for_program(options: TaskOptions, program: &str) -> Result<CheckedOptions, InvalidTask> {
        CheckedOptions::new(options, default_template().command, program)
    }

    /// Like [`for_program`](Self::for_program), for tasks that are function calls to the
    /// long-running process that `server` starts.
    pub fn for_server(
        options: TaskOptions,
        server: &[String],
    ) -> Result<CheckedOptions, InvalidTask> {
        let command = Command::Call(parse_command(server)?);
        CheckedOptions::new(options, command, &server[0])
    }

    fn new(
        options: TaskOptions,
        command: Command,
        program: &str,
    ) -> Result<CheckedOptions, InvalidTask> {
        options.check()?;
        // An `in_place` task runs in the user's directory. A worker verifies that it sees this
        // directory by looking for a marker on the same file system. The marker must outlive this
        // process, because tasks may still be queued when the process exits.
        let in_place = options.in_place.then(DirectoryMarker::create_for_queue).transpose()?;
        let mut template = options.template(TaskHosts::Others, in_place);
        if matches!(command, Command::Call(_)) {
            // A server gets only declared variables, and in place all variables.
            template.exported = ExportedVariables::default();
            if options.in_place {
                template.environment = select_variables(&options.env, InheritedVariables::All);
            }
        }
        template.command = command;
        if options.category.is_none() {
            template.category = default_category(program);
        }
        check_template(&template)?;
        let template = Arc::new(template);
        Ok(CheckedOptions { options, template, map_directory: None })
    }

    /// Runs the tasks' shell commands in bash instead of `sh` on workers that have bash.
    #[must_use]
    pub fn preferring_bash(mut self) -> CheckedOptions {
        Arc::make_mut(&mut self.template).prefers_bash = true;
        self
    }

    /// Returns a copy whose tasks count towards a limit on failures.
    #[must_use]
    pub fn limiting_failures(&self, limit: FailureLimit) -> CheckedOptions {
        let template = Template { failure_limit: Some(limit), ..Template::clone(&self.template) };
        CheckedOptions { template: Arc::new(template), ..self.clone() }
    }

    /// Returns a copy for the tasks of a map.
    #[must_use]
    pub fn in_map(&self, directory: &Arc<MapDirectory>) -> CheckedOptions {
        let inputs = directory.inputs.value.clone();
        CheckedOptions {
            options: self.options.clone(),
            template: Arc::new(Template { inputs, ..Template::clone(&self.template) }),
            map_directory: Some(Arc::clone(directory)),
        }
    }

    pub fn map_directory(&self) -> Option<&Arc<MapDirectory>> {
        self.map_directory.as_ref()
    }

    /// Returns whether the files that a task's command names have yet to be added to it.
    pub fn adds_named_files(&self) -> bool {
        let is_call = matches!(self.template.command, Command::Call(_));
        !self.options.in_place && !is_call && self.map_directory.is_none()
    }

    /// Returns whether `task` returns every new or changed file, because nothing names its results.
    pub fn returns_unnamed_files(&self, task: &NewTask) -> bool {
        // A function call declares a file of Muster's own for its return value.
        let is_result = |output: &NewOutput| {
            matches!(output.when, ReturnWhen::Always | ReturnWhen::Success)
                && !output.name.starts_with(".muster-")
        };
        !self.options.in_place
            && !self.options.names_results()
            && !task.outputs.iter().any(is_result)
    }

    pub fn options(&self) -> &TaskOptions {
        &self.options
    }

    pub fn template(&self) -> &Arc<Template> {
        &self.template
    }

    /// Gives `task` the inputs and outputs from the options, and makes its output paths absolute.
    pub fn add_files(&self, task: &mut NewTask) -> Result<(), InvalidTask> {
        self.add_outputs(task)?;
        if self.options.in_place {
            return use_files_in_place(task);
        }
        self.add_inputs(task)?;
        let excluded = ExcludedPaths::new(&self.template.excluded_paths);
        expand_patterns(task, &excluded)?;
        if self.adds_named_files() {
            task.add_named_files(&excluded)?;
        }
        check_dependency_inputs(task)
    }

    fn add_inputs(&self, task: &mut NewTask) -> Result<(), InvalidTask> {
        let mut add = |source, name, kind| task.inputs.push(NewInput { source, name, kind });
        let name_or = |name: Option<&str>, path| {
            name.map_or_else(|| input_name(path), |name| Ok(name.to_owned()))
        };
        for text in &self.options.input {
            let (path, name) = split_path_and_name(text, input_exists);
            add(InputSource::Path(local_path(path)), name_or(name, path)?, None);
        }
        for text in &self.options.unpack {
            let (path, dir) = split_path_and_name(text, input_exists);
            let dir = match dir {
                Some(dir) => dir.to_owned(),
                None => strip_archive_extension(&input_name(path)?),
            };
            add(InputSource::Path(local_path(path)), dir, Some(InputKind::Archive));
        }
        for (name, url) in &self.options.url {
            if parse_url(url).is_none() {
                return Err(InvalidTask::invalid(format!("{url:?} is not a URL")));
            }
            add(InputSource::Path(local_path(url)), name.clone(), Some(InputKind::Data));
        }
        for text in &self.options.piece {
            let (piece, name) = split_path_and_name(text, |piece| parse_piece(piece).is_some());
            let (path, range) = parse_piece(piece).ok_or_else(|| {
                InvalidTask::invalid(format!("a piece is PATH:FIRST-LAST[=NAME], not {text:?}"))
            })?;
            add(InputSource::Piece(local_path(path), range), name_or(name, path)?, None);
        }
        if let Some(path) = &self.options.software {
            add(
                InputSource::Software(local_path(path)),
                ".software".to_owned(),
                Some(InputKind::Data),
            );
        }
        Ok(())
    }

    fn add_outputs(&self, task: &mut NewTask) -> io::Result<()> {
        let returns_unnamed_files = self.returns_unnamed_files(task);
        task.outputs.extend(self.options.outputs().map(|output| NewOutput {
            name: output.name.to_owned(),
            path: (output.location == OutputLocation::Master).then(|| local_path(output.name)),
            need: OutputNeed::Required,
            when: output.when,
            location: output.location,
        }));
        if returns_unnamed_files {
            let when = crate::ensemble::unnamed_files_when(&self.template);
            task.outputs.push(NewOutput { when, ..NewOutput::required(".".into(), ".".into()) });
        }
        let dir = self.options.output_dir.as_deref();
        let dir = dir.map_or_else(PathBuf::new, local_path);
        task.outputs.retain(|output| !(self.options.in_place && is_current_dir(&output.name)));
        for output in &mut task.outputs {
            if is_current_dir(&output.name) && output.location == OutputLocation::Master {
                WHOLE_DIRECTORY.clone_into(&mut output.name);
            }
            if output.need == OutputNeed::Required {
                output.need = self.options.output_need();
            }
            if let Some(path) = &mut output.path {
                *path = path::absolute(dir.join(&path))?;
            }
        }
        Ok(())
    }
}

/// Returns the default name of an input in the task's directory.
///
/// # Errors
/// Fails if no valid name can be derived from the path.
pub fn input_name(path: &str) -> Result<String, InvalidTask> {
    if is_current_dir(path) {
        return Ok(".".to_owned());
    }
    let path = parse_url(path).map_or(path, |url| url.rsplit('/').next().unwrap_or(url));
    let name = sandbox_name_of(path).map_err(|error| InvalidTask::invalid(error.to_string()))?;
    Ok(name.as_str().to_owned())
}

/// Replaces each input pattern with its matches. If the input has an explicit name, the matches go
/// into a directory of that name: `*.fq=data` yields `data/a.fq`.
fn expand_patterns(task: &mut NewTask, excluded: &ExcludedPaths) -> Result<(), InvalidTask> {
    for input in std::mem::take(&mut task.inputs) {
        // Only a plain path can be a pattern. Other inputs get an empty `text`, and are kept.
        let text = match &input.source {
            InputSource::Path(path) if input.kind.is_none() => {
                os_text::encode(path.as_os_str().as_encoded_bytes()).into_owned()
            }
            InputSource::Path(_)
            | InputSource::Named(_)
            | InputSource::Bytes(_)
            | InputSource::Piece(..)
            | InputSource::Software(_) => String::new(),
        };
        // The input `.` stands for every entry of the current directory.
        if is_current_dir(&text) && is_current_dir(&input.name) {
            let entries = list_current_dir(excluded)?.into_iter();
            task.inputs.extend(entries.map(|name| NewInput {
                source: InputSource::Named(local_path(&name)),
                name,
                kind: None,
            }));
            continue;
        }
        if !is_input_pattern(&text) || parse_url(&text).is_some() {
            task.inputs.push(input);
            continue;
        }
        let matches = matching_paths(&text).map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", os_text::display(&text)))
        })?;
        // Without an explicit name, `input.name` is the pattern itself. The matches of `reads/*.fq`
        // then go into `reads`, the directory before the first wildcard.
        let name_base = PathPattern::new(&input.name).base();
        for (path, relative_path) in matches.into_iter().filter(|(path, _)| !excluded.covers(path))
        {
            let dir = if is_pattern(&input.name) { &name_base } else { &input.name };
            let name =
                if dir.is_empty() { relative_path } else { format!("{dir}/{relative_path}") };
            task.inputs.push(NewInput {
                source: InputSource::Path(local_path(&path)),
                name,
                kind: None,
            });
        }
    }
    Ok(())
}

/// Drops the inputs of an `in_place` task, which runs in the user's directory. Fails for inputs
/// that would need to be copied there.
fn use_files_in_place(task: &mut NewTask) -> Result<(), InvalidTask> {
    for input in task.inputs.drain(..) {
        if matches!(input.source, InputSource::Bytes(_)) {
            let name = input.name;
            let message = format!("in_place copies no files: write {name:?} to the directory");
            return Err(InvalidTask::invalid(message));
        }
    }
    if task.dependencies.iter().any(|dependency| dependency.output().is_some()) {
        return Err(InvalidTask::invalid(
            "in_place copies no files, so it cannot be used with input_from; use after",
        ));
    }
    Ok(())
}

/// Rejects an input taken from another task's output if its name conflicts with a different input.
fn check_dependency_inputs(task: &NewTask) -> Result<(), InvalidTask> {
    let input_names = task.inputs.iter().filter(|_| !task.dependencies.is_empty());
    let input_names: Vec<RelPath> =
        input_names.filter_map(|input| super::parse_name(&input.name).ok()).collect();
    match find_name_conflict(&task.dependencies, &input_names) {
        Some(name) => Err(InvalidTask::invalid(format!("two inputs are called {name}"))),
        None => Ok(()),
    }
}

/// Splits `PATH[=NAME]` after the longest valid path. If no path is valid, the whole text is the
/// path.
fn split_path_and_name(text: &str, is_valid: impl Fn(&str) -> bool) -> (&str, Option<&str>) {
    let found = split_input(text).find(|(path, _)| is_valid(path));
    found.unwrap_or((text, None))
}

fn input_exists(path: &str) -> bool {
    FileRef::of_reference(path).is_some()
        || !path.contains('=') && crate::site_storage::parse_site_path(path).is_some()
        || local_path(path).exists()
        || is_input_pattern(path) && matching_paths(path).is_ok()
}
