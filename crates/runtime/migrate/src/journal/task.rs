//! The format of tasks in journal records up to schema 7.
//!
//! In this format, six settings are encoded as environment variables (see `set_variable`).
//! Dependencies and software are encoded as input files. The remaining settings are part of the
//! command. `model` is the module with the current types.

use std::sync::Arc;

use serde::Deserialize;

use muster_proto::allocation::AllocationMode;
use muster_proto::task::{
    self as model, Argv, BATCH_JOB_BYTES_MAX, FileAttributes, FileRef, GRACE_DEFAULT, InPlace,
    OutputFile, Policy, variables,
};
use muster_proto::{RelPath, Resources, Span, TaskId};

/// The earlier form of [`model::Template`].
#[derive(Debug, Deserialize)]
pub struct Template {
    command: Command,
    environment: Vec<(String, String)>,
    inputs: Vec<InputFile>,
    outputs: Vec<OutputFile>,
    resources: Resources,
    policy: Policy,
    category: String,
}

/// The earlier form of [`model::TaskBody`], the arguments and files of a single task.
#[derive(Debug, Deserialize)]
pub struct TaskBody {
    words: Argv,
    inputs: Vec<InputFile>,
    outputs: Vec<OutputFile>,
}

#[derive(Debug, Deserialize)]
enum Command {
    Exec(Argv),
    Noop,
    Call(Argv),
    Program(ProgramSettings),
    Extended { settings: ProgramSettings, options: Vec<ProgramOption> },
}

#[derive(Debug, Deserialize)]
struct ProgramSettings {
    argv: Argv,
    grace: Span,
    streams: Vec<String>,
    in_place: Option<InPlace>,
    running_max: Option<u32>,
}

#[derive(Debug, Deserialize)]
enum ProgramOption {
    StartInterval(Span),
    Checkpoint,
}

#[derive(Debug, Deserialize)]
struct InputFile {
    name: RelPath,
    file: FileRef,
    form: InputKind,
}

#[derive(Clone, Copy, Debug, Deserialize)]
enum InputKind {
    Data,
    Program,
    Archive,
    File(FileAttributes),
    Software,
    After { first: TaskId, last: TaskId, kind: DependencyKind },
}

#[derive(Clone, Copy, Debug, Deserialize)]
enum DependencyKind {
    Succeeded,
    Failed,
    Ended,
    Output,
}

impl From<Template> for Arc<model::Template> {
    fn from(old: Template) -> Arc<model::Template> {
        let files = split_inputs(old.inputs);
        let mut template = model::Template {
            inputs: files.inputs.into(),
            software: files.software,
            outputs: old.outputs,
            resources: old.resources,
            policy: old.policy,
            category: old.category,
            ..model::Template::default()
        };
        set_command(&mut template, old.command);
        for (name, value) in old.environment {
            set_variable(&mut template, name, value);
        }
        Arc::new(template)
    }
}

fn set_command(template: &mut model::Template, command: Command) {
    let (settings, options) = match command {
        Command::Exec(argv) => return template.command = model::Command::Exec(argv),
        Command::Noop => return template.command = model::Command::Noop,
        Command::Call(argv) => return template.command = model::Command::Call(argv),
        Command::Program(settings) => (settings, Vec::new()),
        Command::Extended { settings, options } => (settings, options),
    };
    template.command = model::Command::Exec(settings.argv);
    template.grace = Some(settings.grace).filter(|grace| *grace != GRACE_DEFAULT);
    template.streams = settings.streams;
    template.in_place = settings.in_place;
    template.running_max = settings.running_max;
    for option in options {
        match option {
            ProgramOption::StartInterval(interval) => template.start_interval = Some(interval),
            ProgramOption::Checkpoint => template.checkpoint = true,
        }
    }
}

/// Applies a stored environment variable: sets the template field that it encodes, or adds it to
/// the environment if it is an ordinary variable.
fn set_variable(template: &mut model::Template, name: String, value: String) {
    match name.as_str() {
        variables::SUBMITTER => template.submitter = Some(value),
        variables::SPECULATION => template.speculation = true,
        variables::ALLOCATION => {
            template.allocation = AllocationMode::named(&value).unwrap_or_default()
        }
        variables::FEATURES => {
            template.features = value.split_ascii_whitespace().map(str::to_owned).collect();
        }
        variables::KEEP_FAILED => {
            let seconds = value.parse::<u64>().ok();
            template.keep_failed = seconds.map(|seconds| Span(seconds.saturating_mul(1_000_000)));
        }
        // Treat the variable as a setting only for tasks with checkpoints. Other tasks have merely
        // inherited it from a batch job.
        variables::BATCH_JOB if template.checkpoint && value.len() <= BATCH_JOB_BYTES_MAX => {
            template.batch_job = Some(value);
        }
        _ => template.environment.push((name, value)),
    }
}

impl From<TaskBody> for model::TaskBody {
    fn from(old: TaskBody) -> model::TaskBody {
        model::TaskBody { argv: old.words, outputs: old.outputs.into(), ..split_inputs(old.inputs) }
    }
}

/// Splits inputs into files, software and dependencies.
fn split_inputs(inputs: Vec<InputFile>) -> model::TaskBody {
    let mut body = model::TaskBody::default();
    let mut files = Vec::with_capacity(inputs.len());
    for InputFile { name, file, form } in inputs {
        let kind = match form {
            InputKind::Data => model::InputKind::Data,
            InputKind::Program => model::InputKind::Program,
            InputKind::Archive => model::InputKind::Archive,
            InputKind::File(attributes) => model::InputKind::File(attributes),
            InputKind::Software if body.software.is_none() => {
                let kind = model::InputKind::Data;
                body.software = Some(Box::new(model::InputFile { name, file, kind }));
                continue;
            }
            InputKind::Software => model::InputKind::Data,
            InputKind::After { first, last, kind } => {
                let kind = match kind {
                    DependencyKind::Succeeded => model::DependencyKind::Succeeded,
                    DependencyKind::Failed => model::DependencyKind::Failed,
                    DependencyKind::Ended => model::DependencyKind::Ended,
                    DependencyKind::Output => model::DependencyKind::Output(name),
                };
                body.dependencies.push(model::Dependency { first, last, kind });
                continue;
            }
        };
        files.push(model::InputFile { name, file, kind });
    }
    body.inputs = files.into();
    body
}
