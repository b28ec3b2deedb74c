//! Validated options of a queue's tasks, with the template and the files that the options specify.

use std::io;
use std::path::{self, PathBuf};
use std::sync::Arc;

use muster_executor::glob::{ExcludedPaths, PathPattern};
use muster_proto::os_text;
use muster_proto::task::{
    Command, FileRef, InputKind, OutputLocation, OutputNeed, Template, WHOLE_DIRECTORY,
};

use super::{
    CallError, InputSource, NewInput, NewOutput, NewTask, check_template, default_template,
    parse_command,
};
use crate::describe::ensemble::directory_files::list_current_dir;
use crate::describe::ensemble::generated_files::parse_piece;
use crate::describe::ensemble::made_inputs::find_rival;
use crate::describe::ensemble::{split_input, strip_archive_extension};
use crate::describe::in_place::{DirectoryMarker, MarkerLifetime};
use crate::describe::input_pattern::{is_input_pattern, matching_paths};
use crate::describe::sandbox_name::sandbox_name_of;
use crate::describe::sandbox_path::{is_current_dir, is_pattern, local_path};
use crate::describe::task_options::{TaskHosts, TaskOptions, default_category};
use crate::describe::url_inputs::parse_url;
use muster_proto::RelPath;

/// Options that can be combined, and the template that they make.
#[derive(Debug)]
pub struct CheckedOptions {
    options: TaskOptions,
    template: Arc<Template>,
}

impl CheckedOptions {
    /// Checks the options of tasks that have their own command lines. `program` names their default
    /// category.
    ///
    /// # Errors
    /// Fails if options exclude each other or are beyond a limit, or the directory of `in_place` is
    /// unusable.
    pub fn for_program(options: TaskOptions, program: &str) -> Result<CheckedOptions, CallError> {
        CheckedOptions::new(options, default_template().command, program)
    }

    /// Checks the options of tasks that are calls of a server, with the errors of
    /// [`for_program`](Self::for_program).
    pub fn for_server(
        options: TaskOptions,
        server: &[String],
    ) -> Result<CheckedOptions, CallError> {
        let command = Command::Call(parse_command(server)?);
        CheckedOptions::new(options, command, &server[0])
    }

    fn new(
        options: TaskOptions,
        command: Command,
        program: &str,
    ) -> Result<CheckedOptions, CallError> {
        options.check()?;
        // The marker stays, for tasks that are still queued when this process ends.
        let mark = || DirectoryMarker::create(MarkerLifetime::Queue).map(|(_, place)| place);
        let in_place = options.in_place.then(mark).transpose()?;
        let mut template = options.template(TaskHosts::Others, in_place);
        template.command = command;
        if options.category.is_none() {
            template.category = default_category(program);
        }
        check_template(&template)?;
        let template = Arc::new(template);
        Ok(CheckedOptions { options, template })
    }

    /// Runs the tasks' shell commands in bash instead of `sh` on workers that have bash.
    #[must_use]
    pub fn preferring_bash(mut self) -> CheckedOptions {
        Arc::make_mut(&mut self.template).prefers_bash = true;
        self
    }

    pub fn options(&self) -> &TaskOptions {
        &self.options
    }

    pub fn template(&self) -> &Arc<Template> {
        &self.template
    }

    /// Adds the files that the options name to a task, and makes the paths of its outputs absolute.
    pub(super) fn add_files(&self, task: &mut NewTask) -> Result<(), CallError> {
        self.add_outputs(task)?;
        if self.options.in_place {
            return use_files_in_place(task);
        }
        self.add_inputs(task)?;
        expand_patterns(task, &ExcludedPaths::new(&self.template.excluded_paths))?;
        check_made_inputs(task)
    }

    fn add_inputs(&self, task: &mut NewTask) -> Result<(), CallError> {
        let mut add = |source, name, kind| task.inputs.push(NewInput { source, name, kind });
        let name_or = |name: Option<&str>, path| {
            name.map_or_else(|| input_name(path), |name| Ok(name.to_owned()))
        };
        for text in &self.options.input {
            let (path, name) = split(text, exists);
            add(
                InputSource::Path(local_path(path)),
                name_or(name, path)?,
                None,
            );
        }
        for text in &self.options.unpack {
            let (path, dir) = split(text, exists);
            let dir = match dir {
                Some(dir) => dir.to_owned(),
                None => strip_archive_extension(&input_name(path)?),
            };
            add(
                InputSource::Path(local_path(path)),
                dir,
                Some(InputKind::Archive),
            );
        }
        for (name, url) in &self.options.url {
            if parse_url(url).is_none() {
                return Err(CallError::invalid(format!("{url:?} is not a URL")));
            }
            add(
                InputSource::Path(local_path(url)),
                name.clone(),
                Some(InputKind::Data),
            );
        }
        for text in &self.options.piece {
            let (piece, name) = split(text, |piece| parse_piece(piece).is_some());
            let (path, range) = parse_piece(piece).ok_or_else(|| {
                CallError::invalid(format!("a piece is PATH:FIRST-LAST[=NAME], not {text:?}"))
            })?;
            add(
                InputSource::Piece(local_path(path), range),
                name_or(name, path)?,
                None,
            );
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
        task.outputs
            .extend(self.options.outputs().map(|output| NewOutput {
                name: output.name.to_owned(),
                path: (output.location == OutputLocation::Master).then(|| local_path(output.name)),
                need: OutputNeed::Required,
                when: output.when,
                location: output.location,
            }));
        let dir = self.options.output_dir.as_deref();
        let dir = dir.map_or_else(PathBuf::new, local_path);
        task.outputs
            .retain(|output| !(self.options.in_place && is_current_dir(&output.name)));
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

/// Returns the name that an input has in the sandbox unless it is given another.
///
/// # Errors
/// Fails if no valid name can be derived from the path.
pub fn input_name(path: &str) -> Result<String, CallError> {
    if is_current_dir(path) {
        return Ok(".".to_owned());
    }
    let path = parse_url(path).map_or(path, |url| url.rsplit('/').next().unwrap_or(url));
    let name = sandbox_name_of(path).map_err(|error| CallError::invalid(error.to_string()))?;
    Ok(name.as_str().to_owned())
}

/// Replaces each input pattern with its matches. An explicit name becomes the directory of the
/// matches.
fn expand_patterns(task: &mut NewTask, excluded: &ExcludedPaths) -> Result<(), CallError> {
    for input in std::mem::take(&mut task.inputs) {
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
            io::Error::new(
                error.kind(),
                format!("{}: {error}", os_text::display(&text)),
            )
        })?;
        // A name that was not given is the pattern, or its last part.
        let name_base = PathPattern::new(&input.name).base();
        for (path, rest) in matches
            .into_iter()
            .filter(|(path, _)| !excluded.covers(path))
        {
            let dir = if is_pattern(&input.name) {
                &name_base
            } else {
                &input.name
            };
            let name = if dir.is_empty() {
                rest
            } else {
                format!("{dir}/{rest}")
            };
            task.inputs.push(NewInput {
                source: InputSource::Path(local_path(&path)),
                name,
                kind: None,
            });
        }
    }
    Ok(())
}

/// Drops the inputs of a task that runs where its files are.
fn use_files_in_place(task: &mut NewTask) -> Result<(), CallError> {
    for input in task.inputs.drain(..) {
        if matches!(input.source, InputSource::Bytes(_)) {
            let name = input.name;
            let message = format!("in_place copies no files: write {name:?} to the directory");
            return Err(CallError::invalid(message));
        }
    }
    if task
        .dependencies
        .iter()
        .any(|dependency| dependency.output().is_some())
    {
        return Err(CallError::invalid(
            "in_place copies no files, so it cannot be used with input_from; use after",
        ));
    }
    Ok(())
}

/// Refuses two different inputs of one name, if another task makes one of them.
fn check_made_inputs(task: &NewTask) -> Result<(), CallError> {
    let given = task.inputs.iter().filter(|_| !task.dependencies.is_empty());
    let given: Vec<RelPath> = given
        .filter_map(|input| super::parse_name(&input.name).ok())
        .collect();
    match find_rival(&task.dependencies, &given) {
        Some(name) => Err(CallError::invalid(format!("two inputs are called {name}"))),
        None => Ok(()),
    }
}

/// Splits `PATH[=NAME]` after the longest path that is valid. Without one, all of it is the path.
fn split(text: &str, is_valid: impl Fn(&str) -> bool) -> (&str, Option<&str>) {
    let found = split_input(text).find(|(path, _)| is_valid(path));
    found.unwrap_or((text, None))
}

fn exists(path: &str) -> bool {
    FileRef::of_reference(path).is_some()
        || !path.contains('=') && super::site_data::place_of(path).is_some()
        || local_path(path).exists()
        || is_input_pattern(path) && matching_paths(path).is_ok()
}
