//! A task as an application describes it, and its validation.

use std::path::PathBuf;

use muster_proto::limits::{
    BODY_BYTES_MAX, FILES_PER_TASK_MAX, HOST_BYTES_MAX, NAME_BYTES_MAX, TEXT_BYTES_MAX,
};
use muster_proto::task::{
    Argv, Command, Dependency, InputKind, OutputFile, OutputLocation, OutputNeed, ReturnWhen,
    Template,
};
use muster_proto::{RelPath, Resources};
use muster_store::glob::{declared_need, is_pattern};

use super::InvalidTask;
use crate::destinations::OutputDestination;
use crate::sandbox_path::parse_sandbox_path;
use crate::task_limits::check_limits;
use crate::task_options::check_names;
use muster_proto::task::TaskBody;

/// The per-task part of a submission. Shared settings are in a `Template`.
#[derive(Clone, Debug, Default)]
pub struct NewTask {
    /// The program and its arguments.
    pub command: Vec<String>,
    pub inputs: Vec<NewInput>,
    pub outputs: Vec<NewOutput>,
    /// The tasks to wait for, as ranges `first..=last` of the numbers that the application's queue
    /// gave them. To name one task by its id at the master instead, set `first` to 0 and `last` to
    /// that id.
    pub dependencies: Vec<Dependency>,
    /// Application data that is returned with the outcome, even to a restarted process.
    pub note: Option<String>,
    /// An idempotency key. If an earlier task has this key and the same definition, the master
    /// reuses that task. The key is kept until the application has taken the result and closed the
    /// queue.
    pub key: Option<String>,
}

/// An input of a task.
#[derive(Clone, Debug)]
pub struct NewInput {
    pub source: InputSource,
    /// The name in the sandbox.
    pub name: String,
    /// Defaults to the kind of the source.
    pub kind: Option<InputKind>,
}

/// The source of an input.
#[derive(Clone, Debug)]
pub enum InputSource {
    Bytes(bytes::Bytes),
    /// A file, a directory, a URL, or a reference to an output that is kept at a site.
    Path(PathBuf),
    /// A file or directory that the command names. Its name in the sandbox may begin with `..`.
    Named(PathBuf),
    /// The packaged software environment in which the task runs.
    Software(PathBuf),
    /// An inclusive byte range of a file.
    Piece(PathBuf, (u64, u64)),
}

/// An output of a task.
#[derive(Clone, Debug)]
pub struct NewOutput {
    /// The name or pattern in the sandbox.
    pub name: String,
    /// The local destination; `None` if the output is not downloaded.
    pub path: Option<PathBuf>,
    /// Whether the output must exist. Patterns, checkpoints and on-failure outputs are always
    /// optional.
    pub need: OutputNeed,
    pub when: ReturnWhen,
    pub location: OutputLocation,
}

impl NewOutput {
    /// An output that must exist, and is always downloaded.
    pub fn required(name: String, path: PathBuf) -> NewOutput {
        NewOutput {
            name,
            path: Some(path),
            need: OutputNeed::Required,
            when: ReturnWhen::Always,
            location: OutputLocation::Master,
        }
    }
}

/// Splits outputs into their declarations for the master and their local destinations.
pub fn parse_outputs(
    outputs: Vec<NewOutput>,
    template: &Template,
) -> Result<(Vec<OutputFile>, Vec<OutputDestination>), InvalidTask> {
    if outputs.len() > FILES_PER_TASK_MAX {
        return Err(InvalidTask::invalid(format!(
            "a task may have at most {FILES_PER_TASK_MAX} outputs; name a directory"
        )));
    }
    let parse = |NewOutput { name, path, mut need, when, location }| {
        if matches!(when, ReturnWhen::Failure | ReturnWhen::Checkpoint) || is_pattern(&name) {
            need = OutputNeed::Optional;
        }
        let name = parse_name(&name)?;
        let destination = OutputDestination {
            name: name.as_str().to_owned(),
            path,
            required: need != OutputNeed::Optional && when == ReturnWhen::Always,
        };
        if is_pattern(name.as_str()) && template.in_place.is_none() {
            need = declared_need(name.as_str());
        }
        Ok((OutputFile { name, need, when, location }, destination))
    };
    outputs.into_iter().map(parse).collect()
}

/// Returns a one-core template with a dummy command, which each task overrides.
pub fn default_template() -> Template {
    Template {
        command: Command::Exec(Argv::new(&["/bin/true"]).expect("the path is a valid argument")),
        resources: Resources::cores(1),
        ..Template::default()
    }
}

/// Splits `line` into arguments if it needs no shell, that is, if it starts with an absolute path
/// and has no shell metacharacters.
pub fn plain_words(line: &str) -> Option<Vec<String>> {
    let is_plain =
        |character: char| character.is_alphanumeric() || " _./:=,+@%-".contains(character);
    (line.starts_with('/') && line.chars().all(is_plain))
        .then(|| line.split_whitespace().map(str::to_owned).collect())
}

/// Returns the arguments that run `script` with `/bin/sh`.
pub fn shell_words(script: String) -> Vec<String> {
    vec!["/bin/sh".to_owned(), "-c".to_owned(), script]
}

/// Converts cores to thousandths.
///
/// # Errors
/// Fails if the number is negative or too large.
pub fn cores_milli(cores: f64) -> Result<u32, InvalidTask> {
    if (0.0..=1e6).contains(&cores) {
        Ok((cores * 1e3).round() as u32)
    } else {
        Err(InvalidTask::invalid("cores must be from 0 to a million"))
    }
}

/// Parses a name in the sandbox.
///
/// # Errors
/// Fails if the name is invalid.
pub fn parse_name(text: &str) -> Result<RelPath, InvalidTask> {
    parse_sandbox_path(text).map_err(|error| {
        InvalidTask::invalid(format!("{text:?} cannot be a name in a sandbox: {error}"))
    })
}

/// Parses a command line.
///
/// # Errors
/// Fails if the command is empty or too long.
pub fn parse_command(arguments: &[String]) -> Result<Argv, InvalidTask> {
    if arguments.first().is_none_or(String::is_empty) {
        return Err(InvalidTask::invalid("a task needs a command"));
    }
    Argv::new(arguments)
        .map_err(|error| InvalidTask::invalid(format!("{error}; pass long arguments in a file")))
}

/// Checks a template against the protocol's limits. The master would close the connection if they
/// were exceeded.
///
/// # Errors
/// Fails if the template exceeds a limit.
pub fn check_template(template: &Template) -> Result<(), InvalidTask> {
    check_names(template)?;
    let variables = template.environment.iter();
    let is_too_long = |text: &String| text.len() > TEXT_BYTES_MAX;
    check_limits(template, &TaskBody::default())
        .map_err(|error| InvalidTask::invalid(error.to_string()))?;
    for (name, value) in variables {
        if is_too_long(name) {
            return Err(InvalidTask::invalid(format!(
                "a variable's name may have at most {TEXT_BYTES_MAX} bytes"
            )));
        }
        if name.is_empty()
            || name.contains('=')
            || name.contains(char::is_control)
            || value.contains('\0')
        {
            return Err(InvalidTask::invalid(format!(
                "{name:?} cannot be set: a variable's name must have no '=' or control character, \
                 and its value no NUL"
            )));
        }
    }
    let hosts = template.policy.preferred.iter().map(|host| ("host", host, HOST_BYTES_MAX));
    for (kind, name, bytes_max) in hosts.chain([("category", &template.category, NAME_BYTES_MAX)]) {
        if name.len() > bytes_max || name.contains(char::is_control) {
            return Err(InvalidTask::invalid(format!(
                "the name of a {kind} may have at most {bytes_max} bytes and no control character"
            )));
        }
    }
    if template.features.iter().any(is_too_long) {
        return Err(InvalidTask::invalid(format!(
            "a feature may have at most {TEXT_BYTES_MAX} bytes"
        )));
    }
    // The settings, without the command line, may use at most half of a message body.
    if template.weight() - template.command.argv().map_or(0, |argv| argv.as_str().len())
        > BODY_BYTES_MAX / 2
    {
        return Err(InvalidTask::invalid("the environment is too large; pass the data in a file"));
    }
    Ok(())
}
