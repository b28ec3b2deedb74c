//! The description of a task: its command, files, dependencies and scheduling policy.
//!
//! Tasks that are submitted together usually differ very little. For example, a thousand tasks run
//! the same program with the same resources, each on a different file. The common settings are
//! therefore stored once, in a `Template`. Each task adds only a `TaskBody` with its own arguments
//! and files.

mod argv;
mod changes;
mod destination;
mod direct_files;
mod exported;
mod lease_ahead;
mod merge;
mod private_variables;
mod progress;
pub mod variables;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
pub use thin_vec::ThinVec;

pub use argv::{Argv, InvalidArgv};
pub use changes::{FailureLimit, TaskChanges};
pub use destination::{DataPlace, SiteDestination};
pub use direct_files::{DirectInput, direct_output_path};
pub use exported::ExportedVariables;
pub use lease_ahead::{Basis, LeaseAhead};
pub use merge::Merge;
pub use progress::{Checkpoint, MadeInput, TaskProgress};

use crate::allocation::AllocationMode;
use crate::counted::Counted;
use crate::digest::Digest;
use crate::ids::TaskId;
use crate::path::RelPath;
use crate::resources::Resources;
use crate::submit::{OutputDir, SubmitKey};
use crate::tagged_fields;
use crate::time::Span;

/// The settings that many tasks share. A template is sent once over each link, and tasks refer to
/// it by id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Template {
    /// The command for tasks whose body has no `argv`.
    pub command: Command,
    /// The environment variables that the user has declared. They override all others.
    pub environment: Vec<(String, String)>,
    /// The variables that the submitter had exported.
    pub exported: ExportedVariables,
    /// For in-place tasks, the digest of the file in their marker that holds both kinds of variables.
    pub private_variables: Option<Box<crate::Digest>>,
    /// Files that every task of the template gets.
    pub inputs: Vec<InputFile>,
    /// Files that every task of the template returns.
    pub outputs: Vec<OutputFile>,
    /// The resources of each task while it runs, on each of its nodes.
    pub resources: Resources,
    /// The number of nodes that each task spans, or 0 for an ordinary task. See [`crate::nodes`].
    pub nodes: u32,
    pub policy: Policy,
    /// Groups similar tasks, which share run-time statistics.
    pub category: String,
    /// The time that a program may take to exit after SIGTERM; none for [`GRACE_DEFAULT`].
    pub grace: Option<Span>,
    /// The paths that are opened as standard input, output and error, in that order. Without a
    /// path, standard input is empty and the other streams are returned with the result.
    pub streams: Vec<String>,
    /// The user's directory in which the tasks run; none for sandboxes.
    pub in_place: Option<InPlace>,
    /// Maximum number of the submit's tasks that may run concurrently.
    pub running_max: Option<u32>,
    /// The minimum time between the starts of two tasks of the submit.
    pub start_interval: Option<Span>,
    /// Whether an interrupted task continues with the files that it has saved.
    pub checkpoint: bool,
    /// The run time after which a task with a checkpoint is stopped and continued.
    pub checkpoint_interval: Option<Span>,
    /// The packed environment or image in which the programs run. It is not placed in the sandbox.
    pub software: Option<Box<InputFile>>,
    /// Whether the software of the template or of its tasks is a container image.
    pub has_image: bool,
    /// The features that a worker must have.
    pub features: Vec<String>,
    /// How the resources for a first attempt are chosen.
    pub allocation: AllocationMode,
    /// Whether a straggler runs a second time elsewhere, instead of being aborted.
    /// [`Policy::fast_abort_percent`] defines a straggler.
    pub speculation: bool,
    /// The time for which a worker keeps the sandbox of a failed task.
    pub keep_failed: Option<Span>,
    /// The invited person who submitted the tasks; `None` for the owner. Set by the master.
    pub submitter: Option<String>,
    /// The invited person whose host runs the tasks' master; `None` for the owner. The master's
    /// child sets it from the master's certificate.
    pub master_operator: Option<Box<str>>,
    /// The job description, if the tasks were submitted through the `sbatch` emulation. The master
    /// copies the description into each task's record. Outcomes of these tasks are not kept for
    /// delivery, because batch users query their jobs instead.
    pub batch_job: Option<String>,
    /// The default output directory, which a task body can override.
    pub output_dir: Option<Arc<OutputDir>>,
    /// The submit that the tasks belong to.
    pub submit: Option<SubmitKey>,
    /// The counted resources, such as licences, that each task occupies. Some of them belong to the
    /// whole project and not to a worker; the master removes those from this set.
    pub counted: Counted,
    /// The share of a single GPU that each task uses, in thousandths; 0 for exclusive GPUs.
    pub gpu_share_milli: u32,
    /// Whether the tasks change something other than their outputs. If so, neither they nor their
    /// dependents are leased ahead.
    pub side_effects: bool,
    /// Whether a trailing `sh -c COMMAND` runs in Bash on workers that have Bash. Ignored when
    /// deciding whether two tasks are the same.
    pub prefers_bash: bool,
    /// The hosts, workers and sites at which the tasks must not run.
    pub excluded: Vec<String>,
    /// The lifetime that a worker must have left. A master sets it for tasks that were interrupted
    /// because their worker's allocation on the cluster ended.
    pub time_need: Option<crate::fit::TimeNeed>,
    /// The directory through which a `muster` command exchanges files directly with workers on the
    /// same host, encoded with [`crate::os_text`]. Workers that serve a site ignore it.
    pub direct_dir: Option<String>,
    /// The `--exclude-input` patterns. Matching files are left out of a [`WHOLE_DIRECTORY`] output.
    pub excluded_paths: Vec<String>,
    /// The `--max-fails` limit, shared by all tasks that one command submitted.
    pub failure_limit: Option<FailureLimit>,
    /// The options as last submitted, before any `muster update`. Set by the master when the tasks
    /// are updated.
    pub submitted_options: Option<Box<TaskChanges>>,
    /// The original template, if `muster update` has derived this template from it. Limits such as
    /// `running_max` normally apply per `submit`. If `submit` is `None`, they apply per original
    /// template, so that updated and unchanged tasks still share them.
    pub first_template: Option<crate::TemplateId>,
    /// The submitter's umask, for tasks in sandboxes. The client sets it when it sends the tasks.
    /// Without it, the tasks get the worker's umask. Ignored when deciding whether two tasks are
    /// the same.
    pub umask: Option<u16>,
}

/// The pattern that represents `--output .`. It matches every name, including hidden files.
pub const WHOLE_DIRECTORY: &str = "***";

impl OutputFile {
    /// Returns whether this declaration matches every new or changed file of the sandbox.
    pub fn is_whole_directory(&self) -> bool {
        self.name.as_str() == WHOLE_DIRECTORY
    }
}

tagged_fields!(Template {
    fixed: [command, environment, inputs, outputs, resources, policy, category],
    required: [
        grace,
        streams,
        in_place,
        running_max,
        start_interval,
        checkpoint,
        checkpoint_interval,
        software,
        features,
        submitter,
        batch_job,
        counted,
        excluded,
        direct_dir,
        excluded_paths,
        nodes,
        exported,
        master_operator,
        private_variables,
    ],
    ignorable: [
        allocation,
        speculation,
        keep_failed,
        output_dir,
        submit,
        gpu_share_milli,
        side_effects,
        prefers_bash,
        time_need,
        failure_limit,
        submitted_options,
        first_template,
        umask,
        has_image
    ],
    retired: [body_needs],
});

/// The settings that are specific to one task.
///
/// A master holds millions of bodies, so each rarely used field takes only one machine word.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskBody {
    /// The program and its arguments. If empty, the template's command is used.
    pub argv: Argv,
    /// Inputs beyond the template's.
    pub inputs: ThinVec<InputFile>,
    /// Outputs beyond the template's.
    pub outputs: ThinVec<OutputFile>,
    /// The task's predecessors. In a task that is leased ahead to a foreman, each entry is a
    /// single task that must succeed at the foreman's site.
    pub dependencies: ThinVec<Dependency>,
    /// Overrides the template's software.
    pub software: Option<Box<InputFile>>,
    /// Overrides the template's output directory.
    pub output_dir: Option<Arc<OutputDir>>,
    /// The data added since submission, such as a checkpoint. Set by the master.
    pub progress: Option<Box<TaskProgress>>,
    /// The inputs that are passed through the template's `direct_dir`.
    pub direct_inputs: ThinVec<DirectInput>,
    /// The outputs that are written to site storage. Only the master reads this field.
    pub destinations: ThinVec<SiteDestination>,
}

tagged_fields!(TaskBody {
    fixed: [argv as "words", inputs, outputs],
    required: [dependencies, software, progress, direct_inputs],
    ignorable: [output_dir, destinations],
});

/// Maximum bytes in a batch job's description.
pub const BATCH_JOB_BYTES_MAX: usize = 8 << 10;

/// The exit code with which a program asks to be restarted from its checkpoint, as in HTCondor.
pub const EXIT_CODE_RESTART: i32 = 85;

/// What a worker executes for a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// A program and its arguments, executed directly.
    Exec(Argv),
    /// Nothing is executed: the attempt succeeds when it starts. For benchmarks and for joins of dependency graphs.
    #[default]
    Noop,
    /// The command line starts a *server*: a program that stays in its slot and receives the
    /// arguments of one task after another. This is cheaper than a process per task when startup
    /// takes longer than the work. `docs/internals/servers.md` describes the protocol.
    Call(Argv),
}

/// Settings for in-place tasks, which run in the user's own directory instead of a sandbox and
/// inherit the user's umask and limits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InPlace {
    /// The absolute path, as [`crate::os_text`].
    pub directory: String,
    /// The directory's inode number, by which a worker verifies that it sees the same directory.
    pub inode: u64,
    /// The directory in which workers record their running tasks. It is on the same file system as
    /// `directory`. Only the user can read it, and tasks do not see it.
    pub marker: String,
    pub umask: u16,
    /// Resource limits, each as the kernel's resource number, the soft limit and the hard limit.
    pub limits: Vec<(u8, u64, u64)>,
}

/// A private-use character in command lines and environments, which is replaced by the number of
/// the task's slot, counted from 1.
pub const SLOT_MARK: char = '\u{ee00}';

/// The time that a program may take by default to exit after SIGTERM.
pub const GRACE_DEFAULT: Span = Span::secs(10);

/// Task listings omit this argument of a `Command::Call` task and everything after it.
const FIRST_HIDDEN_ARG: &str = "--data";

impl Command {
    /// Returns the command line that listings show for a task whose body has the arguments `task_argv`.
    pub fn listed(&self, task_argv: &Argv) -> Argv {
        if task_argv.is_empty() {
            return self.argv().map(Argv::shortened).unwrap_or_default();
        }
        if !matches!(self, Command::Call(_)) {
            return task_argv.shortened();
        }
        let args = Vec::from_iter(task_argv.iter().take_while(|arg| *arg != FIRST_HIDDEN_ARG));
        Argv::new(&args).unwrap_or_default().shortened()
    }

    /// The program and its arguments, if there is one.
    pub fn argv(&self) -> Option<&Argv> {
        match self {
            Command::Exec(argv) | Command::Call(argv) => Some(argv),
            Command::Noop => None,
        }
    }
}

/// A file that is in the sandbox when the task starts.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct InputFile {
    /// The path in the sandbox.
    pub name: RelPath,
    pub file: FileRef,
    #[serde(rename = "form")]
    pub kind: InputKind,
}

/// The kind of file that an input is in the sandbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum InputKind {
    /// A file.
    Data,
    /// A file that may be executed.
    Program,
    /// A directory, unpacked from a plain or gzipped tar archive.
    Archive,
    /// A file that keeps the permissions and modification time of the user's original.
    File(FileAttributes),
}

/// An inclusive range of predecessors, and the condition that they must meet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Dependency {
    pub first: TaskId,
    pub last: TaskId,
    pub kind: DependencyKind,
}

/// The condition that predecessors must meet before a task can run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DependencyKind {
    /// All succeed.
    Succeeded,
    /// All fail.
    Failed,
    /// All end.
    Ended,
    /// All succeed, and the last predecessor's output of this name becomes an input.
    Output(RelPath),
    /// Like `Output`, but the input has a different name.
    RenamedOutput {
        /// The output's name in the predecessor's sandbox.
        output: RelPath,
        /// The input's name in the dependent task's sandbox.
        name: RelPath,
    },
    /// All succeed, and the files that the last predecessor has written are merged into the inputs.
    Merge(Box<Merge>),
}

impl DependencyKind {
    /// Returns the dependency on an output that becomes the input `name`.
    pub fn of_output(output: RelPath, name: RelPath) -> DependencyKind {
        if output == name {
            DependencyKind::Output(name)
        } else {
            DependencyKind::RenamedOutput { output, name }
        }
    }
}

impl Dependency {
    /// Returns the name of the output that this dependency waits for, if any.
    pub fn output(&self) -> Option<&RelPath> {
        match &self.kind {
            DependencyKind::Output(output) | DependencyKind::RenamedOutput { output, .. } => {
                Some(output)
            }
            DependencyKind::Merge(merge) => Some(&merge.output),
            DependencyKind::Succeeded | DependencyKind::Failed | DependencyKind::Ended => None,
        }
    }

    /// Returns the name that the predecessor's output gets as an input.
    pub fn input_name(&self) -> Option<&RelPath> {
        match &self.kind {
            DependencyKind::Output(name) | DependencyKind::RenamedOutput { name, .. } => Some(name),
            DependencyKind::Merge(merge) => Some(&merge.staging),
            DependencyKind::Succeeded | DependencyKind::Failed | DependencyKind::Ended => None,
        }
    }

    /// Returns an upper bound on the encoded size in bytes.
    pub fn weight(&self) -> usize {
        let names = self.output().into_iter().chain(self.input_name());
        names.map(|name| name.as_str().len()).sum::<usize>()
            + self.merge().map_or(0, Merge::weight)
            + 64
    }

    /// Returns the merge, if this dependency is one.
    pub fn merge(&self) -> Option<&Merge> {
        let DependencyKind::Merge(merge) = &self.kind else {
            return None;
        };
        Some(merge)
    }
}

/// The permissions and modification time of a file.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct FileAttributes {
    /// The permission bits.
    pub mode: u16,
    /// The time of the last change in nanoseconds since 1970.
    pub modified_ns: i64,
}

impl FileAttributes {
    /// Whether the file's owner may execute it.
    pub fn is_executable(&self) -> bool {
        self.mode & 0o100 != 0
    }
}

/// A stored file, identified by its digest, with its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FileRef {
    pub digest: Digest,
    pub bytes: u64,
}

impl FileRef {
    /// Returns the string `site:DIGEST:BYTES`, by which later tasks refer to an output that stays
    /// at its site.
    pub fn reference(&self) -> String {
        format!("{SITE_REFERENCE_PREFIX}{}:{}", self.digest, self.bytes)
    }

    /// Parses a string from [`FileRef::reference`]. Returns `None` for any other string.
    pub fn of_reference(text: &str) -> Option<FileRef> {
        let (digest, bytes) = text.strip_prefix(SITE_REFERENCE_PREFIX)?.split_once(':')?;
        Some(FileRef { digest: digest.parse().ok()?, bytes: bytes.parse().ok()? })
    }
}

/// The prefix of a reference to a site output.
const SITE_REFERENCE_PREFIX: &str = "site:";

/// A file, directory or pattern that is returned when the task ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputFile {
    /// The path in the sandbox; it may contain the wildcards `*`, `?` and `[...]`.
    pub name: RelPath,
    pub need: OutputNeed,
    pub when: ReturnWhen,
    #[serde(rename = "home")]
    pub location: OutputLocation,
}

impl OutputFile {
    /// Returns whether this declaration can match `name`, a path inside `name`, or one of its
    /// parent directories.
    pub fn overlaps(&self, name: &RelPath) -> bool {
        let pairs = self.name.parts().zip(name.parts());
        let mut pairs = pairs.take_while(|(pattern, _)| *pattern != "**");
        pairs.all(|(pattern, part)| {
            pattern == part
                || pattern.contains(['*', '?', '['])
                    && crate::text::glob::NamePattern::new(pattern).matches(part)
        })
    }
}

/// Where an output is stored when its task has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutputLocation {
    /// At the master, which downloads the output before it records the outcome.
    #[default]
    Master,
    /// At the site that ran the task, for later tasks. It is sent elsewhere only on request.
    Site,
}

impl OutputLocation {
    /// Whether the output stays at the site that produced it.
    pub fn is_at_site(self) -> bool {
        self == OutputLocation::Site
    }
}

/// Whether a declared output must exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutputNeed {
    /// The attempt fails unless it writes the output.
    Required,
    /// The output may be missing.
    Optional,
    /// The output must exist, but the attempt need not have written it.
    Present,
}

/// When an output is returned, depending on the result of the task's program.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReturnWhen {
    /// After every result.
    #[default]
    Always,
    /// After exit code 0.
    Success,
    /// After any result except exit code 0.
    Failure,
    /// Like [`ReturnWhen::Failure`], and the output is also the state from which the task resumes.
    Checkpoint,
}

/// The scheduling policy of tasks. Every scheduler on the way to the worker gets the whole policy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Policy {
    /// The priority; tasks with greater numbers run first.
    pub priority: i32,
    /// How often a failed attempt is retried. Lost attempts are not counted.
    pub retries: u16,
    /// The time limit, after which a running attempt is stopped and fails.
    pub wall_max: Option<Span>,
    /// The run time after which an attempt is aborted as a straggler, in percent of the category's mean.
    pub fast_abort_percent: Option<u32>,
    /// The algorithm that chooses the worker or foreman for a task.
    pub algorithm: Algorithm,
    /// Hosts or sites to choose under [`Algorithm::PreferredHosts`], best first.
    pub preferred: Vec<String>,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            priority: 0,
            retries: 0,
            wall_max: None,
            fast_abort_percent: None,
            algorithm: Algorithm::FirstCome,
            preferred: Vec::new(),
        }
    }
}

/// How a scheduler chooses among its children that can run a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Algorithm {
    /// The first child with enough free resources.
    FirstCome,
    /// The child that holds most bytes of the task's inputs.
    CachedFiles,
    /// The child with the least mean run time of the task's category.
    FastestTime,
    /// The child whose host or site comes first in the policy's list.
    PreferredHosts,
    /// A random child with enough free resources, chosen with the scheduler's seed.
    Random,
    /// The child with the most free resources.
    WorstFit,
}

impl Algorithm {
    /// Every algorithm with its name at the command line.
    pub const ALL: [(Algorithm, &'static str); 6] = [
        (Algorithm::FirstCome, "fcfs"),
        (Algorithm::CachedFiles, "files"),
        (Algorithm::FastestTime, "time"),
        (Algorithm::PreferredHosts, "hosts"),
        (Algorithm::Random, "random"),
        (Algorithm::WorstFit, "worst"),
    ];
}

impl TaskBody {
    /// Returns the files that a worker needs besides the template's: inputs, software, checkpoint.
    #[inline]
    pub fn files(&self) -> impl Iterator<Item = &InputFile> + Clone {
        self.submitted_files().chain(ProgressFiles {
            progress: self.progress.as_deref(),
            remaining_files: Vec::new(),
        })
    }

    /// Returns the inputs and the software that the task was submitted with.
    #[inline]
    pub fn submitted_files(&self) -> impl Iterator<Item = &InputFile> + Clone {
        self.inputs.iter().chain(self.software.as_deref())
    }

    /// Returns the inputs made by other tasks that this task has received so far.
    pub fn made_inputs(&self) -> &[MadeInput] {
        self.progress.as_ref().map_or(&[], |progress| &progress.made_inputs)
    }

    /// Returns the latest lease that was issued before the task's predecessors had finished.
    #[inline]
    pub fn lease_ahead(&self) -> Option<&LeaseAhead> {
        self.progress.as_ref()?.lease_ahead.as_ref()
    }

    /// For a task that is leased ahead, returns a checksum that identifies its predecessors'
    /// results. It covers only the results that arrived after the lease. Returns zero for other
    /// tasks.
    #[inline]
    pub fn basis(&self) -> Basis {
        self.lease_ahead().map_or(Basis(0), |lease| lease.basis)
    }

    /// Returns the checkpoint from which the task's next attempt continues.
    #[inline]
    pub fn checkpoint(&self) -> Option<&Checkpoint> {
        self.progress.as_ref()?.checkpoint.as_ref()
    }

    /// Returns how long the task had run when its checkpoint was saved.
    #[inline]
    pub fn saved_time(&self) -> Span {
        self.checkpoint().map_or(Span::ZERO, |checkpoint| checkpoint.run_time)
    }

    /// Returns a cheap upper bound on the encoded size in bytes, which is used to split batches.
    #[inline]
    pub fn weight(&self) -> usize {
        self.argv.as_str().len()
            + files_weight(self.submitted_files(), &self.outputs)
            + self.dependencies.iter().map(Dependency::weight).sum::<usize>()
            + self.progress.as_ref().map_or(0, |progress| progress.weight())
            + (self.direct_inputs.iter().map(DirectInput::weight)).sum::<usize>()
            + SiteDestination::weight_of(&self.destinations)
            + self.output_dir.as_ref().map_or(0, |dir| dir.weight())
            + 16
    }
}

/// Iterates over the files in a `TaskProgress`. Most tasks have no progress, and for them this is
/// cheaper than nested `chain` adapters.
#[derive(Clone)]
struct ProgressFiles<'a> {
    progress: Option<&'a TaskProgress>,
    remaining_files: Vec<&'a InputFile>,
}

impl<'a> Iterator for ProgressFiles<'a> {
    type Item = &'a InputFile;

    #[inline]
    fn next(&mut self) -> Option<&'a InputFile> {
        if let Some(progress) = self.progress.take() {
            self.remaining_files = progress.files().collect();
        }
        self.remaining_files.pop()
    }
}

impl Template {
    /// Returns the template's inputs and software: the files that a worker needs for each task.
    #[inline]
    pub fn files(&self) -> impl Iterator<Item = &InputFile> + Clone {
        self.inputs.iter().chain(self.software.as_deref())
    }

    /// Whether the template's tasks are known to change something other than their outputs.
    pub fn has_side_effects(&self) -> bool {
        self.side_effects
            || self.in_place.is_some()
            || self.batch_job.is_some()
            || !self.streams.is_empty()
    }

    /// Returns whether a site may keep these tasks in reserve, to start them while the master is
    /// unreachable. Such a task may run twice, so it must have no side effects. It must also have
    /// no limit on concurrency or start rate, because the master could not enforce the limit.
    pub fn suits_reserve(&self) -> bool {
        !self.has_side_effects() && self.running_max.is_none() && self.start_interval.is_none()
    }

    /// Returns how long a program may take to exit after SIGTERM.
    pub fn grace_time(&self) -> Span {
        self.grace.unwrap_or(GRACE_DEFAULT)
    }

    /// Returns an upper bound on the encoded size in bytes.
    pub fn weight(&self) -> usize {
        let in_place = self.in_place.as_ref().map_or(0, |settings| {
            settings.directory.len() + settings.marker.len() + 24 * settings.limits.len() + 64
        });
        let variables = self.environment.iter().flat_map(|(name, value)| [name, value]);
        let lists = [
            &self.streams,
            &self.features,
            &self.policy.preferred,
            &self.excluded,
            &self.excluded_paths,
        ];
        let texts = variables
            .chain(lists.into_iter().flatten())
            .chain(&self.submitter)
            .chain(&self.batch_job)
            .chain(&self.direct_dir)
            .chain([&self.category]);
        self.command.argv().map_or(0, |argv| argv.as_str().len())
            + in_place
            + self.exported.as_str().len()
            + self.counted.iter().map(|(name, _)| name.len() + 8).sum::<usize>()
            + texts.map(|text| text.len() + 5).sum::<usize>()
            + files_weight(self.files(), &self.outputs)
            + self.output_dir.as_ref().map_or(0, |dir| dir.weight())
            + self.submitted_options.as_deref().map_or(0, TaskChanges::weight)
            + 512
    }
}

/// Returns an upper bound on the encoded size of the files. Besides the name, an input takes 32
/// bytes for its digest, ten for each of at most three lengths, and flags.
fn files_weight<'a>(inputs: impl Iterator<Item = &'a InputFile>, outputs: &[OutputFile]) -> usize {
    let inputs = inputs.map(|input| input.name.as_str().len() + 64);
    let outputs = outputs.iter().map(|output| output.name.as_str().len() + 16);
    inputs.chain(outputs).sum()
}

/// Adds inputs, replacing existing inputs with the same name. Archives do not replace each other,
/// because they are unpacked side by side.
fn replace_inputs(inputs: &mut Vec<InputFile>, new: &[InputFile]) {
    let names: std::collections::BTreeSet<&RelPath> = new.iter().map(|input| &input.name).collect();
    inputs.retain(|input| input.kind == InputKind::Archive || !names.contains(&input.name));
    inputs.extend_from_slice(new);
}
