//! The format of tasks in journal records up to schema 7, and in `muster journal export`.
//!
//! In this format, six settings are encoded as environment variables (see `set_variable`).
//! Dependencies and software are encoded as input files. The remaining settings are part of the
//! command. `model` is the module with the current types.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::allocation::AllocationMode;
use crate::task::{
    self as model, Argv, BATCH_JOB_BYTES_MAX, FileAttributes, FileRef, GRACE_DEFAULT, InPlace,
    OutputFile, OutputNeed, Policy, variables,
};
use crate::{Digest, RelPath, Resources, Span, TaskId};

/// The earlier form of [`model::Template`].
#[derive(Debug, Serialize, Deserialize)]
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
#[derive(Debug, Serialize, Deserialize)]
pub struct TaskBody {
    words: Argv,
    inputs: Vec<InputFile>,
    outputs: Vec<OutputFile>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Exec(Argv),
    Noop,
    Call(Argv),
    Program(ProgramSettings),
    Extended { settings: ProgramSettings, options: Vec<ProgramOption> },
}

#[derive(Debug, Serialize, Deserialize)]
struct ProgramSettings {
    argv: Argv,
    grace: Span,
    streams: Vec<String>,
    in_place: Option<InPlace>,
    running_max: Option<u32>,
}

#[derive(Debug, Serialize, Deserialize)]
enum ProgramOption {
    StartInterval(Span),
    Checkpoint,
}

#[derive(Debug, Serialize, Deserialize)]
struct InputFile {
    name: RelPath,
    file: FileRef,
    form: InputKind,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum InputKind {
    Data,
    Program,
    Archive,
    File(FileAttributes),
    Software,
    After { first: TaskId, last: TaskId, kind: DependencyKind },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum DependencyKind {
    Succeeded,
    Failed,
    Ended,
    Output,
}

fn allow_existing_outputs(outputs: &mut [OutputFile]) {
    for output in outputs.iter_mut().filter(|output| output.need == OutputNeed::Required) {
        output.need = OutputNeed::Present;
    }
}

/// Converts outputs to this format, which represents a checkpoint as an output that is returned
/// on failure.
fn to_legacy_outputs(outputs: &[OutputFile]) -> Vec<OutputFile> {
    let mut outputs = outputs.to_vec();
    for output in outputs.iter_mut().filter(|output| output.when == model::ReturnWhen::Checkpoint) {
        output.when = model::ReturnWhen::Failure;
    }
    outputs
}

impl From<&model::Template> for Template {
    fn from(template: &model::Template) -> Template {
        let mut outputs = to_legacy_outputs(&template.outputs);
        if template.outputs.iter().any(|output| output.when == model::ReturnWhen::Checkpoint) {
            allow_existing_outputs(&mut outputs);
        }
        Template {
            command: match &template.command {
                model::Command::Exec(argv) => to_legacy_command(argv.clone(), template),
                model::Command::Noop => Command::Noop,
                model::Command::Call(argv) => Command::Call(argv.clone()),
            },
            environment: template.variables(),
            inputs: to_legacy_inputs(&template.inputs, template.software.as_deref()),
            outputs,
            resources: template.resources,
            policy: template.policy.clone(),
            category: template.category.clone(),
        }
    }
}

/// Returns the oldest `Command` variant that can represent the template's settings.
fn to_legacy_command(argv: Argv, template: &model::Template) -> Command {
    let is_plain = template.grace.is_none()
        && template.streams.is_empty()
        && template.in_place.is_none()
        && template.running_max.is_none();
    let interval = template.start_interval.map(ProgramOption::StartInterval);
    let checkpoint = template.checkpoint.then_some(ProgramOption::Checkpoint);
    let options: Vec<ProgramOption> = interval.into_iter().chain(checkpoint).collect();
    let settings = ProgramSettings {
        argv,
        grace: template.grace_time(),
        streams: template.streams.clone(),
        in_place: template.in_place.clone(),
        running_max: template.running_max,
    };
    match (options.is_empty(), is_plain) {
        (false, _) => Command::Extended { settings, options },
        (true, false) => Command::Program(settings),
        (true, true) => Command::Exec(settings.argv),
    }
}

impl From<Template> for Arc<model::Template> {
    fn from(old: Template) -> Arc<model::Template> {
        let files = body_from_legacy_inputs(old.inputs);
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

/// Applies a legacy environment variable: sets the template field that it encodes, or adds it to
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

impl From<&model::TaskBody> for TaskBody {
    fn from(body: &model::TaskBody) -> TaskBody {
        // The old format lists predecessors' outputs and checkpoint files as ordinary inputs.
        let mut files = body.inputs.to_vec();
        let predecessor_outputs = body.made_inputs().iter().map(|made_input| &made_input.files);
        for added_files in
            predecessor_outputs.chain(body.checkpoint().map(|checkpoint| &checkpoint.files))
        {
            model::replace_inputs(&mut files, added_files);
        }
        let mut inputs = to_legacy_inputs(&files, body.software.as_deref());
        inputs.extend(
            body.dependencies
                .iter()
                .enumerate()
                .map(|(index, dependency)| dependency_to_input(index, dependency)),
        );
        TaskBody { words: body.argv.clone(), inputs, outputs: to_legacy_outputs(&body.outputs) }
    }
}

impl From<TaskBody> for model::TaskBody {
    fn from(old: TaskBody) -> model::TaskBody {
        model::TaskBody {
            argv: old.words,
            outputs: old.outputs.into(),
            ..body_from_legacy_inputs(old.inputs)
        }
    }
}

fn to_legacy_inputs(
    inputs: &[model::InputFile],
    software: Option<&model::InputFile>,
) -> Vec<InputFile> {
    let input = |input: &model::InputFile, legacy_kind| InputFile {
        name: input.name.clone(),
        file: input.file,
        form: legacy_kind,
    };
    let to_legacy_kind = |kind| match kind {
        model::InputKind::Data => InputKind::Data,
        model::InputKind::Program => InputKind::Program,
        model::InputKind::Archive => InputKind::Archive,
        model::InputKind::File(attributes) => InputKind::File(attributes),
    };
    let inputs = inputs.iter().map(|file| input(file, to_legacy_kind(file.kind)));
    inputs.chain(software.map(|file| input(file, InputKind::Software))).collect()
}

/// Encodes a dependency as an empty input file.
fn dependency_to_input(index: usize, dependency: &model::Dependency) -> InputFile {
    let kind = match dependency.kind {
        model::DependencyKind::Succeeded => DependencyKind::Succeeded,
        model::DependencyKind::Failed => DependencyKind::Failed,
        model::DependencyKind::Ended => DependencyKind::Ended,
        model::DependencyKind::Output(_)
        | model::DependencyKind::RenamedOutput { .. }
        | model::DependencyKind::Merge(_) => DependencyKind::Output,
    };
    let placeholder_name =
        || RelPath::new(&format!(".after-{index}")).expect("the placeholder name is a valid path");
    let first = dependency.first;
    let last = dependency.last;
    InputFile {
        name: dependency.output().cloned().unwrap_or_else(placeholder_name),
        file: FileRef { digest: Digest([0; 32]), bytes: 0 },
        form: InputKind::After { first, last, kind },
    }
}

/// Splits legacy inputs into files, software and dependencies.
fn body_from_legacy_inputs(inputs: Vec<InputFile>) -> model::TaskBody {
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
