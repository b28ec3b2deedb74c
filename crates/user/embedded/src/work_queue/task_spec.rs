//! A task as Work Queue applications specify it, and its translation into a command with inputs and
//! outputs.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{self, Path, PathBuf};

use muster_plan::library::{InputSource, NewInput, NewOutput, NewTask, plain_words, shell_words};
use muster_proto::task::{InputKind, OutputNeed, ReturnWhen};
use muster_session::queue::CallError;
use muster_store::FileError;

use super::Amounts;

/// The specification of a task.
#[derive(Clone, Debug, Default)]
pub struct TaskSpec {
    /// A command for `/bin/sh`.
    pub command: String,
    /// A label by which the application recognises the task.
    pub tag: Option<String>,
    pub category: String,
    /// Greater numbers run first.
    pub priority: f64,
    /// One of `WORK_QUEUE_SCHEDULE_*`.
    pub algorithm: i32,
    /// Preferred hosts or sites.
    pub preferred: Vec<String>,
    /// Features that the worker must have.
    pub features: Vec<String>,
    /// Environment variables to set. A value of `None` removes the variable.
    pub environment: BTreeMap<String, Option<String>>,
    pub resources: Amounts,
    pub time_limit_s: Option<f64>,
    /// The task's deadline, in milliseconds since 1970.
    pub end_ms: Option<u64>,
    /// The inputs and outputs. If several inputs have the same name, the last one is used.
    pub files: Vec<TaskFile>,
    /// A function call to run instead of `command`.
    pub call: Option<ServerCall>,
}

/// A function call to a server process that keeps running on the worker between tasks.
#[derive(Clone, Debug)]
pub struct ServerCall {
    /// The command that starts the server.
    pub server: Vec<String>,
    /// The call's arguments, and the files that it needs in addition to the task's files.
    pub task: NewTask,
}

/// An input or output.
#[derive(Clone, Debug)]
pub struct TaskFile {
    /// The name in the sandbox.
    pub remote: String,
    pub spec: FileSpec,
}

/// The source of an input, or the destination of an output.
#[derive(Clone, Debug)]
pub enum FileSpec {
    /// A local file or directory.
    Input(PathBuf),
    /// An inclusive byte range of a file. `None` means up to the end.
    Piece(PathBuf, u64, Option<u64>),
    /// Bytes from memory.
    Buffer(Vec<u8>),
    /// An empty directory.
    EmptyDirectory,
    /// A file that the worker downloads.
    Url(String),
    /// A file that a shell command creates on the worker. `%%` in the command stands for the file's
    /// name.
    Command(String),
    /// An output, with its local path and its `work_queue_file_flags_t` flags.
    Output(PathBuf, i32),
}

impl TaskSpec {
    /// Converts the specification to a queue task. Also returns the outputs to stream while the
    /// task runs, each as its sandbox name and local path.
    pub(super) fn translate(self) -> Result<(NewTask, Vec<(String, PathBuf)>), CallError> {
        let is_call = self.call.is_some();
        let mut task = self.call.map(|call| call.task).unwrap_or_default();
        let mut inputs = BTreeMap::new();
        let mut watched = Vec::new();
        let mut setup_steps = Vec::new();
        for TaskFile { remote, spec } in self.files {
            let mut add_input = |source, kind| {
                let name = remote.clone();
                inputs.insert(remote.clone(), NewInput { source, name, kind });
            };
            match spec {
                FileSpec::Input(path) => add_input(InputSource::Path(path), None),
                FileSpec::Piece(path, first, last) => {
                    let piece = read_piece(&path, first, last)
                        .map_err(|error| FileError::new(&path, error))?;
                    add_input(InputSource::Bytes(piece.into()), None);
                }
                FileSpec::Buffer(bytes) => add_input(InputSource::Bytes(bytes.into()), None),
                FileSpec::EmptyDirectory => add_input(
                    InputSource::Bytes(empty_directory()?.into()),
                    Some(InputKind::Archive),
                ),
                FileSpec::Url(url) => setup_steps.push(format!(
                    "curl -sSfLo {} --url {}",
                    quote(&remote)?,
                    quote(&url)?
                )),
                FileSpec::Command(command) => {
                    setup_steps.push(command.replace("%%", &quote(&remote)?))
                }
                FileSpec::Output(path, flags) => {
                    let path = path::absolute(Path::new(".").join(path))?;
                    watched.extend((flags & WATCH != 0).then(|| (remote.clone(), path.clone())));
                    task.outputs.push(NewOutput {
                        when: return_when(flags),
                        ..NewOutput::required(remote, path)
                    });
                }
            }
        }
        task.inputs.extend(inputs.into_values());
        if !setup_steps.is_empty() {
            // The marker file distinguishes a failed setup step from a failure of the command.
            let marker = NewOutput::required(INPUT_FAILED_MARKER.to_owned(), PathBuf::new());
            task.outputs.push(NewOutput {
                path: None,
                need: OutputNeed::Optional,
                when: ReturnWhen::Failure,
                ..marker
            });
        }
        if !is_call {
            task.command = build_command(&self.command, &self.environment, &setup_steps)?;
        }
        Ok((task, watched))
    }
}

/// Returns the name of a file in the sandbox: `remote`, or the last part of `local`.
///
/// # Errors
/// Fails if the name is not within the sandbox.
pub fn remote_name(local: &str, remote: Option<&str>) -> Result<String, CallError> {
    let name =
        remote.or_else(|| local.trim_end_matches('/').rsplit('/').next()).unwrap_or_default();
    if name.starts_with('/') {
        return Err(CallError::invalid(format!(
            "{name:?} is absolute; the name of a file in a task's directory is relative"
        )));
    }
    if name.is_empty() || name.split('/').any(|part| part == "..") {
        return Err(CallError::invalid(format!("{name:?} leads out of a task's directory")));
    }
    Ok(name.to_owned())
}

/// Builds the command line that unsets variables, runs the `setup_steps` that create inputs, and then
/// runs `command`.
fn build_command(
    command: &str,
    environment: &BTreeMap<String, Option<String>>,
    setup_steps: &[String],
) -> Result<Vec<String>, CallError> {
    let mut preamble = String::new();
    for (name, _) in environment.iter().filter(|(_, value)| value.is_none()) {
        preamble += &format!("unset {}\n", quote(name)?);
    }
    for step in setup_steps {
        preamble += &format!("{step} || {{ : > {INPUT_FAILED_MARKER}; exit 1; }}\n");
    }
    let direct_arguments = plain_words(command).filter(|_| preamble.is_empty());
    Ok(direct_arguments.unwrap_or_else(|| shell_words(format!("exec 2>&1\n{preamble}{command}"))))
}

fn quote(word: &str) -> Result<String, CallError> {
    if word.contains('\0') {
        return Err(CallError::invalid(format!("{word:?} contains a NUL byte")));
    }
    Ok(muster_proto::text::shell::quote(word))
}

fn return_when(flags: i32) -> ReturnWhen {
    match (flags & FAILURE_ONLY, flags & SUCCESS_ONLY) {
        (0, 0) => ReturnWhen::Always,
        (0, _) => ReturnWhen::Success,
        (_, _) => ReturnWhen::Failure,
    }
}

fn read_piece(path: &Path, first: u64, last: Option<u64>) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(first))?;
    let length = last.map_or(u64::MAX, |last| last.saturating_sub(first).saturating_add(1));
    let mut bytes = Vec::new();
    file.take(length).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns a tar archive that contains only an empty root directory.
fn empty_directory() -> io::Result<Vec<u8>> {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Directory);
    header.set_mode(0o755);
    header.set_size(0);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_data(&mut header, ".", io::empty())?;
    archive.into_inner()
}

/// Bytes per Work Queue "megabyte".
pub(super) const MIB: f64 = 1_048_576.0;
/// The marker file that a task writes if the command that creates one of its inputs fails.
pub(super) const INPUT_FAILED_MARKER: &str = ".muster-input-missing";
// The values of `work_queue_file_flags_t` that have an effect.
const WATCH: i32 = 16;
const FAILURE_ONLY: i32 = 32;
const SUCCESS_ONLY: i32 = 64;
