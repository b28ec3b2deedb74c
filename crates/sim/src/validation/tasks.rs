//! Generates the tasks and input files of a validation workload, which is both simulated and run on
//! real processes to measure the simulator's error.
//!
//! Each task sleeps. In a workload with files, it also has two inputs: `shared` is the same for all
//! tasks, and `own` is unique to the task.

use muster_proto::task::{
    Argv, Command, FileRef, InputFile, InputKind, OutputFile, OutputLocation, OutputNeed, Policy,
    ReturnWhen, TaskBody, Template,
};
use muster_proto::{Digest, RelPath, Resources, Span};

use super::workload::Workload;
use muster_proto::rng::Rng;

/// The tasks of a workload.
#[derive(Clone, Debug)]
pub struct WorkloadTasks {
    /// The settings shared by all tasks.
    pub template: Template,
    pub bodies: Vec<TaskBody>,
    /// The time that each task sleeps.
    pub sleep_times: Vec<Span>,
}

impl WorkloadTasks {
    /// Generates the tasks of `workload`, calling `store` with the contents of each input file.
    ///
    /// # Errors
    /// Returns any error from `store`.
    pub fn new<E>(
        workload: &Workload,
        mut store: impl FnMut(Digest, &[u8]) -> Result<(), E>,
    ) -> Result<WorkloadTasks, E> {
        let mut input = |name: &str, bytes: u64, seed: u64| -> Result<InputFile, E> {
            let contents = contents(bytes, seed);
            let digest = Digest(*blake3::hash(&contents).as_bytes());
            store(digest, &contents)?;
            Ok(InputFile {
                name: path(name),
                file: FileRef { digest, bytes },
                kind: InputKind::Data,
            })
        };
        let mut template = template(workload.kind.name().to_owned());
        if let Some(files) = workload.files {
            let shared = input("shared", files.shared_bytes, 0)?;
            template.inputs.push(shared);
            template.outputs.push(OutputFile {
                name: path(OUTPUT),
                need: OutputNeed::Required,
                when: ReturnWhen::Always,
                location: OutputLocation::Master,
            });
        }
        let mut bodies = Vec::new();
        for (n, sleep_time) in workload.sleep_times.iter().enumerate() {
            let input_bytes = workload.files.map(|files| files.own_bytes);
            let inputs = input_bytes.map(|bytes| input("own", bytes, 1 + n as u64));
            bodies.push(TaskBody {
                argv: command(&seconds(*sleep_time), input_bytes.is_some()),
                inputs: inputs.transpose()?.into_iter().collect(),
                ..TaskBody::default()
            });
        }
        Ok(WorkloadTasks { template, bodies, sleep_times: workload.sleep_times.clone() })
    }
}

/// Returns a single-core template whose tasks have their own command lines.
pub fn template(category: String) -> Template {
    Template {
        command: Command::Noop,
        environment: Vec::new(),
        inputs: Vec::new(),
        outputs: Vec::new(),
        resources: Resources::cores(1),
        policy: Policy::default(),
        category,
        ..Template::default()
    }
}

/// Returns the size of a task's output. The output is a copy of the task's own input, followed by
/// the sleep time as text and a newline.
pub fn output_bytes(own_bytes: u64, sleep_time: Span) -> u64 {
    own_bytes + seconds(sleep_time).len() as u64 + 1
}

/// Returns a command that sleeps for `seconds`. If `has_files`, the command also writes a unique
/// output file.
fn command(seconds: &str, has_files: bool) -> Argv {
    let argv = if has_files {
        Argv::new(&["/bin/sh", "-c", SCRIPT, "task", seconds])
    } else {
        Argv::new(&["/bin/sleep", seconds])
    };
    argv.expect("the arguments are short and contain no NUL byte")
}

/// Formats a duration as the argument of `sleep`.
fn seconds(sleep_time: Span) -> String {
    format!("{:.3}", sleep_time.as_secs_f64())
}

/// Generates incompressible bytes that differ for each seed.
pub(super) fn contents(bytes: u64, seed: u64) -> Vec<u8> {
    let mut rng = Rng::new(seed);
    let mut contents: Vec<u8> =
        (0..bytes.div_ceil(8)).flat_map(|_| rng.next().to_le_bytes()).collect();
    contents.truncate(usize::try_from(bytes).unwrap_or(usize::MAX));
    contents
}

fn path(name: &str) -> RelPath {
    RelPath::new(name).expect("the names of the workloads are valid")
}

/// The name of each task's output file.
pub const OUTPUT: &str = "out";
const SCRIPT: &str = "/bin/sleep $1; cat own > out; echo $1 >> out";
