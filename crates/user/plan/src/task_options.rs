//! Task options. The command line and the Rust, Python and C libraries all fill in a
//! [`TaskOptions`].
//!
//! A new option needs a field here, a line in `by_name.rs`, a `muster submit` flag, a method on
//! Rust's `Task`, a keyword argument of Python's `Task` and a row in `muster.h`. A parity test in
//! the `muster` crate fails until all of them exist.

mod by_name;
mod destinations;
mod environment;
pub mod failure_limit;
pub mod host_list;
mod names;
mod update;
pub mod values;

use muster_proto::allocation::AllocationMode;
use muster_proto::counted::Counted;
use muster_proto::limits::NAME_BYTES_MAX;
use muster_proto::os_text::local_path;
use muster_proto::task::{
    Algorithm, ExportedVariables, InPlace, OutputLocation, OutputNeed, Policy, ReturnWhen, Template,
};
use muster_proto::{Resources, Span, os_text};

use crate::arguments::Shell;

use values::{GpuAmount, check_counted};

pub use by_name::OptionValue;
pub use destinations::parse_destinations;
pub use destinations::split_output_to;
pub use environment::{InheritedVariables, exported_variables, select_declared, select_variables};
pub use names::check_names;
pub use update::parse_update;

/// Task options, named as in `muster submit`. Strings are encoded as described in [`os_text`].
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct TaskOptions {
    /// Input files and directories, as `PATH[=NAME]`.
    pub input: Vec<String>,
    /// Patterns to exclude from input directories and from `--output .`.
    pub exclude_input: Vec<String>,
    /// Archives that are unpacked in the sandbox, as `PATH[=DIR]`.
    pub unpack: Vec<String>,
    /// The packed environment or image in which the tasks run.
    pub software: Option<String>,
    /// Names of inputs, and the URLs from which they are fetched.
    pub url: Vec<(String, String)>,
    /// Byte ranges of files, as `PATH:FIRST-LAST[=NAME]`.
    pub piece: Vec<String>,
    /// Outputs to return.
    pub output: Vec<String>,
    /// Outputs to return if the task succeeds.
    pub output_on_success: Vec<String>,
    /// Outputs to return if the task fails.
    pub output_on_failure: Vec<String>,
    /// Outputs to keep at the task's site.
    pub output_at_site: Vec<String>,
    /// Outputs to write to sites' storage: each name with its `SITE:NAME/PATH`.
    pub output_to: Vec<(String, String)>,
    /// Files that an interrupted task saves for its next attempt.
    pub checkpoint: Vec<String>,
    /// The run time after which a task with a checkpoint is stopped, saved and continued.
    pub checkpoint_every: Option<Span>,
    /// Whether to accept an output that already existed and that the task did not write.
    pub allow_unchanged: bool,
    /// Whether the tasks run in the current directory instead of sandboxes.
    pub in_place: bool,
    /// Whether the tasks get only the files that are named or declared.
    #[serde(skip_serializing_if = "muster_proto::tagged::is_default")]
    pub sandbox: bool,
    /// The directory into which outputs are downloaded.
    pub output_dir: Option<String>,
    /// CPU cores in thousandths; one core by default.
    pub cores_milli: Option<u32>,
    /// The memory limit; 0 for none.
    pub memory_bytes: u64,
    /// The disk space limit; 0 for none.
    pub disk_bytes: u64,
    pub gpus: GpuAmount,
    /// The number of nodes, each with the cores, memory and GPUs above; 0 for an ordinary task.
    #[serde(skip_serializing_if = "muster_proto::tagged::is_default")]
    pub nodes: u32,
    /// Amounts of named resources, such as licences, that a worker or the project provides.
    pub resource: Counted,
    /// How the resources for a task's first attempt are chosen.
    pub allocation: AllocationMode,
    /// The wall-clock time limit.
    pub time_limit: Option<Span>,
    /// The time between SIGTERM and SIGKILL.
    pub grace: Option<Span>,
    /// Maximum number of tasks that run at once.
    pub jobs: Option<u32>,
    /// Minimum time between two task starts.
    pub delay: Option<Span>,
    /// The features that a worker must have.
    pub feature: Vec<String>,
    /// How long workers keep the sandboxes of failed tasks.
    pub keep_failed: Option<Span>,
    /// The priority; greater numbers run first.
    pub priority: i32,
    /// How many times a failed task is retried.
    pub retries: u16,
    /// The name of a group of similar tasks, whose run times are compared; the program's name by
    /// default.
    pub category: Option<String>,
    /// The name of the step, which is also the default category.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The run time after which an attempt is aborted, in percent of the category's mean.
    pub fast_abort_percent: Option<u32>,
    /// The run time after which a second attempt starts, in percent of the category's mean.
    pub speculate_percent: Option<u32>,
    /// Whether the tasks change something other than their outputs.
    pub side_effects: bool,
    /// The algorithm that chooses workers.
    pub algorithm: Option<Algorithm>,
    /// Preferred hosts or sites, best first.
    pub prefer: Vec<String>,
    /// Hosts, workers and sites at which the tasks do not run.
    pub exclude: Vec<String>,
    /// Environment variables: `NAME=VALUE`, or a name or pattern that selects variables of this
    /// process.
    pub env: Vec<String>,
    /// Whether the tasks get all variables of this process.
    pub env_all: bool,
    /// The shell that runs shell commands.
    pub shell: Shell,
}

/// The reason why an option is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidOption {
    /// No option has this name.
    #[error("a task has no option {0:?}")]
    Unknown(String),
    /// The value has the wrong type.
    #[error("{name} is {wanted}")]
    Type {
        name: String,
        /// The expected type of value.
        wanted: &'static str,
    },
    /// The value is malformed or out of range.
    #[error("{name} cannot be {value}: {reason}")]
    Value {
        name: String,
        value: String,
        /// What a valid value looks like.
        reason: String,
    },
    /// Two options are mutually exclusive.
    #[error("{0} cannot be used with {1}")]
    Conflict(&'static str, &'static str),
    /// The first option requires the second.
    #[error("{0} needs {1}")]
    Needs(&'static str, &'static str),
}

/// Which workers run the tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskHosts {
    /// Workers started by this command, which inherit its environment.
    Own,
    /// Workers that were started independently of this command.
    Others,
}

/// An output that an option declares.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclaredOutput<'a> {
    /// The name or pattern in the sandbox.
    pub name: &'a str,
    pub when: ReturnWhen,
    pub location: OutputLocation,
}

/// An option's name, and a predicate that checks whether the option is set.
type OptionPredicate = (&'static str, fn(&TaskOptions) -> bool);

const IN_PLACE: OptionPredicate = ("in_place", |options| options.in_place);
const SPECULATE: OptionPredicate = ("speculate", |options| options.speculate_percent.is_some());

/// Pairs of mutually exclusive options.
const CONFLICTS: [(OptionPredicate, OptionPredicate); 12] = [
    (IN_PLACE, ("sandbox", |options| options.sandbox)),
    (IN_PLACE, ("output_to", |options| !options.output_to.is_empty())),
    (IN_PLACE, ("unpack", |options| !options.unpack.is_empty())),
    (IN_PLACE, ("software", |options| options.software.is_some())),
    (IN_PLACE, ("url", |options| !options.url.is_empty())),
    (IN_PLACE, ("piece", |options| !options.piece.is_empty())),
    (IN_PLACE, ("output_at_site", |options| !options.output_at_site.is_empty())),
    (IN_PLACE, ("allocation", |options| options.allocation != AllocationMode::Fixed)),
    (IN_PLACE, ("keep_failed", |options| options.keep_failed.is_some())),
    (SPECULATE, IN_PLACE),
    (SPECULATE, ("resource", |options| !options.resource.is_empty())),
    (SPECULATE, ("fast_abort", |options| options.fast_abort_percent.is_some())),
];

impl TaskOptions {
    /// Returns the options that conflict with `name`, for the command-line parser.
    pub fn conflicts_of(name: &str) -> impl Iterator<Item = &'static str> {
        let pairs = CONFLICTS.into_iter();
        pairs.filter_map(move |((first, _), (second, _))| (first == name).then_some(second))
    }

    /// Checks that the options are consistent.
    ///
    /// # Errors
    /// Fails with the first pair of conflicting options.
    pub fn check(&self) -> Result<(), InvalidOption> {
        for ((first, has_first), (second, has_second)) in CONFLICTS {
            if has_first(self) && has_second(self) {
                return Err(InvalidOption::Conflict(first, second));
            }
        }
        if self.checkpoint_every.is_some() && self.checkpoint.is_empty() {
            return Err(InvalidOption::Needs("checkpoint_every", "checkpoint"));
        }
        if self.nodes > 1 {
            self.check_for_several_nodes()?;
        }
        check_counted(&self.resource).map_err(|reason| InvalidOption::Value {
            name: "resource".to_owned(),
            value: self.resource.to_string(),
            reason,
        })
    }

    /// Checks that the other options suit tasks that span nodes.
    ///
    /// # Errors
    /// Fails for an option that would act on the first node only.
    pub fn check_for_several_nodes(&self) -> Result<(), InvalidOption> {
        if self.allocation != AllocationMode::Fixed {
            Err(InvalidOption::Conflict("nodes", "allocation"))
        } else if self.has_image() {
            Err(InvalidOption::Conflict(
                "nodes",
                "an image as software; start it with `srun apptainer exec`",
            ))
        } else {
            Ok(())
        }
    }

    /// Builds the template from these options. The caller adds the command, the files and a default
    /// category. If `in_place` is set, tasks run in that directory.
    pub fn template(&self, hosts: TaskHosts, in_place: Option<InPlace>) -> Template {
        // Ignore `--jobs`, `--feature` and `--resource` if this command starts its own workers,
        // because those workers are already sized for `--jobs` and accept every task.
        let (running_max, features, counted) = match hosts {
            TaskHosts::Own => (None, Vec::new(), Counted::NONE),
            TaskHosts::Others => (self.jobs, self.feature.clone(), self.resource.clone()),
        };
        Template {
            environment: select_variables(&self.env, self.inherited_variables(hosts)),
            // A command's own workers inherit its environment.
            exported: match hosts {
                TaskHosts::Own => ExportedVariables::default(),
                TaskHosts::Others => exported_variables(),
            },
            resources: self.resources(),
            nodes: self.nodes,
            policy: self.policy(),
            category: self.category.clone().or(self.step.clone()).unwrap_or_default(),
            grace: self.grace,
            in_place,
            has_image: self.has_image(),
            running_max,
            start_interval: self.delay,
            checkpoint: !self.checkpoint.is_empty(),
            checkpoint_interval: self.checkpoint_every,
            features,
            counted,
            gpu_share_milli: self.gpus.share_milli,
            allocation: self.allocation,
            speculation: self.speculate_percent.is_some(),
            keep_failed: self.keep_failed,
            // Writing to site storage counts as a side effect. Dependent tasks may read that
            // storage, so they must not be leased before this task has its outcome.
            side_effects: self.side_effects || !self.output_to.is_empty(),
            excluded: self.exclude.clone(),
            excluded_paths: self
                .exclude_input
                .iter()
                .map(|pattern| relative_pattern(pattern))
                .collect(),
            ..Template::default()
        }
    }

    /// Returns the resources of each task.
    pub fn resources(&self) -> Resources {
        Resources {
            cores_milli: self.cores_milli.unwrap_or(1_000),
            gpus: self.gpus.devices,
            memory_bytes: self.memory_bytes,
            disk_bytes: self.disk_bytes,
        }
    }

    /// Returns whether any option names a file to read.
    pub fn has_inputs(&self) -> bool {
        let count = self.input.len() + self.unpack.len() + self.piece.len() + self.url.len();
        count > 0 || self.software.is_some()
    }

    /// Returns whether an option needs a sandbox. Otherwise the tasks of a local run work in place.
    pub fn needs_sandbox(&self) -> bool {
        let in_place = TaskOptions { in_place: true, ..self.clone() };
        CONFLICTS.iter().any(|(first, second)| first.1(&in_place) && second.1(&in_place))
            || self.has_inputs()
            || self.outputs().next().is_some()
            || !self.exclude_input.is_empty()
            || self.output_dir.is_some()
            || self.disk_bytes > 0
    }

    /// Returns whether a sandbox has only the named and declared files, instead of the directory.
    pub fn narrows_inputs(&self) -> bool {
        self.sandbox || !self.input.is_empty()
    }

    /// Returns whether an option names what a successful task returns.
    pub fn names_results(&self) -> bool {
        self.outputs().any(|output| matches!(output.when, ReturnWhen::Always | ReturnWhen::Success))
    }

    /// Returns the outputs declared by all options.
    pub fn outputs(&self) -> impl Iterator<Item = DeclaredOutput<'_>> {
        use OutputLocation::{Master, Site};
        use ReturnWhen::{Always, Checkpoint, Failure, Success};
        let options = [
            (&self.output, Always, Master),
            (&self.output_on_success, Success, Master),
            (&self.output_on_failure, Failure, Master),
            (&self.checkpoint, Checkpoint, Master),
            (&self.output_at_site, Success, Site),
        ];
        let declared = options.into_iter().flat_map(|(names, when, location)| {
            names.iter().map(move |name| DeclaredOutput { name, when, location })
        });
        declared.chain(self.output_to.iter().map(|(name, _)| DeclaredOutput {
            name,
            when: Success,
            location: Site,
        }))
    }

    /// Returns whether the task must write a named output (`Required`), or whether it is enough
    /// that the file exists (`Present`). This does not apply to patterns.
    pub fn output_need(&self) -> OutputNeed {
        if self.allow_unchanged { OutputNeed::Present } else { OutputNeed::Required }
    }

    fn has_image(&self) -> bool {
        let file = self.software.as_deref().map(|path| std::fs::File::open(local_path(path)));
        file.is_some_and(|file| file.and_then(muster_store::is_image).unwrap_or(false))
    }

    fn inherited_variables(&self, hosts: TaskHosts) -> InheritedVariables {
        match hosts {
            TaskHosts::Others if self.env_all && self.in_place => InheritedVariables::All,
            TaskHosts::Others if self.env_all && self.has_image() => InheritedVariables::ForImage,
            TaskHosts::Others if self.env_all => InheritedVariables::AllButOwn,
            TaskHosts::Own | TaskHosts::Others => InheritedVariables::None,
        }
    }

    fn policy(&self) -> Policy {
        let default_algorithm =
            if self.prefer.is_empty() { Algorithm::FirstCome } else { Algorithm::PreferredHosts };
        Policy {
            priority: self.priority,
            retries: self.retries,
            wall_max: self.time_limit,
            // Both options set the threshold for a slow attempt. `Template::speculation` decides
            // whether that attempt is aborted or gets a second copy.
            fast_abort_percent: self.fast_abort_percent.or(self.speculate_percent),
            algorithm: self.algorithm.unwrap_or(default_algorithm),
            preferred: self.prefer.clone(),
        }
    }
}

/// Makes an absolute pattern inside the current directory relative, to match input paths.
fn relative_pattern(pattern: &str) -> String {
    let current_dir = muster_proto::os_text::text_of(std::env::current_dir().unwrap_or_default());
    pattern
        .strip_prefix(&format!("{current_dir}/"))
        .map_or_else(|| pattern.to_owned(), |rest| format!("./{rest}"))
}

/// Resets the settings that are ignored when deciding whether two tasks are the same. Task digests
/// and deduplication keys are computed from the result.
///
/// `prefers_bash` and `umask` are ignored because stored keys do not include them.
pub fn identity_of(template: &Template) -> Template {
    Template {
        exported: ExportedVariables::default(),
        prefers_bash: false,
        umask: None,
        excluded: Vec::new(),
        failure_limit: None,
        time_need: None,
        ..template.clone()
    }
}

/// Returns the default category: the base name of `program`, without control characters and
/// truncated to the name limit.
pub fn default_category(program: &str) -> String {
    let name = os_text::display(program.rsplit('/').next().unwrap_or(program));
    let mut name: String = name.chars().filter(|c| !c.is_control()).collect();
    while name.len() > NAME_BYTES_MAX {
        name.pop();
    }
    name
}
