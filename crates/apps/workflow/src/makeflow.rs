//! Makeflow workflows, in which each rule runs one command to produce output files from input
//! files.
//!
//! [`parse`] reads Make syntax, [`from_json`] reads JSON, and [`jx`] evaluates JX (JSON with
//! expressions) to JSON. [`Graph`] maps files to the rules that produce them, [`Schedule`] chooses
//! the next rule, and [`log`] records progress so that a killed run can resume.

pub mod directories;
mod error;
mod expand;
mod forecast;
mod graph;
mod json;
pub mod jx;
pub mod limits;
pub mod log;
mod parse;
mod schedule;
pub mod up_to_date;
pub mod view;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use error::{Problem, SyntaxError};
pub use forecast::Forecast;
pub use graph::{Graph, GraphError};
pub use json::{InvalidWorkflow, from_json};
pub use parse::parse;
pub use schedule::{Collection, Schedule, StorageError};

/// A parsed workflow.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Makeflow {
    /// The rules, in source order.
    pub rules: Vec<Rule>,
    /// All file names that rules mention. Rules refer to files by index into this table.
    pub files: FileNames,
    /// The default resources of each category.
    pub categories: BTreeMap<Arc<str>, RuleResources>,
    /// The final outputs, if the workflow declares them with `MAKEFLOW_OUTPUTS`.
    pub outputs: Option<Vec<u32>>,
    /// Estimated sizes in bytes, by file index.
    pub sizes: BTreeMap<u32, u64>,
    /// Messages about parts of the workflow that are accepted but ignored.
    pub warnings: Vec<String>,
    /// Settings from the command line and enclosing workflows that apply to all rules.
    pub context: RuleContext,
}

/// Settings outside the workflow file that may change the result of any rule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleContext {
    /// The wrapper commands that surround each rule's command. In a nested workflow, there is also
    /// an entry with a hash of the enclosing workflows' variables and wrappers.
    pub texts: Vec<String>,
    /// The wrappers' input files. `%%` in a name stands for the rule's number.
    pub files: Vec<String>,
}

/// A command or nested workflow, with its input and output files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The rule's first line in the source, or 0 for a JSON workflow.
    pub line: u32,
    pub action: Action,
    pub inputs: Vec<RuleFile>,
    pub outputs: Vec<RuleFile>,
    /// Whether the rule must run on the user's host.
    pub is_local: bool,
    pub category: Arc<str>,
    /// Overrides of the category's resources.
    pub resources: RuleResources,
    /// The environment variables of the rule's process.
    pub environment: Arc<[(String, String)]>,
}

/// What a rule does.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// A shell command.
    Command(String),
    /// A nested workflow.
    Workflow {
        file: String,
        /// The working directory, if it differs from the enclosing workflow's.
        directory: Option<String>,
        /// JX variables for the nested workflow, as JSON.
        arguments: Option<String>,
    },
}

/// An input or output of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleFile {
    /// An index into [`Makeflow::files`].
    pub file: u32,
    /// The name in the sandbox, if the file is renamed.
    pub sandbox_name: Option<Box<str>>,
}

/// The resources that a rule requests. Each is optional.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RuleResources {
    pub cores: Option<u64>,
    /// Memory in megabytes.
    pub memory: Option<u64>,
    /// Disk in megabytes.
    pub disk: Option<u64>,
    pub gpus: Option<u64>,
    /// Run time in seconds.
    pub wall_time: Option<u64>,
    pub mpi_processes: Option<u64>,
}

/// A table of interned file names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileNames {
    names: Vec<Arc<str>>,
    indices: BTreeMap<Arc<str>, u32>,
}

impl FileNames {
    /// Returns the index of a name, adding the name if it is new.
    pub fn add(&mut self, name: &str) -> u32 {
        if let Some(index) = self.indices.get(name) {
            return *index;
        }
        let index = u32::try_from(self.names.len()).unwrap_or(u32::MAX);
        let name: Arc<str> = name.into();
        self.names.push(Arc::clone(&name));
        self.indices.insert(name, index);
        index
    }

    /// Returns the index of a known name.
    pub fn find(&self, name: &str) -> Option<u32> {
        self.indices.get(name).copied()
    }

    /// Returns the name at an index.
    pub fn name(&self, index: u32) -> &str {
        &self.names[index as usize]
    }

    pub fn len(&self) -> usize {
        self.names.len()
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Iterates over the names in index order.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(|name| &**name)
    }
}

impl RuleResources {
    /// The variable names with which a workflow sets each resource.
    pub const NAMES: [&str; 6] = ["CORES", "MEMORY", "DISK", "GPUS", "WALL_TIME", "MPI_PROCESSES"];

    /// Returns the field for one of the `NAMES`.
    pub fn get_mut(&mut self, name: &str) -> Option<&mut Option<u64>> {
        Some(match name {
            "CORES" => &mut self.cores,
            "MEMORY" => &mut self.memory,
            "DISK" => &mut self.disk,
            "GPUS" => &mut self.gpus,
            "WALL_TIME" => &mut self.wall_time,
            "MPI_PROCESSES" => &mut self.mpi_processes,
            _ => return None,
        })
    }

    /// Returns these resources, with unset values taken from `other`.
    pub fn or(self, other: RuleResources) -> RuleResources {
        RuleResources {
            cores: self.cores.or(other.cores),
            memory: self.memory.or(other.memory),
            disk: self.disk.or(other.disk),
            gpus: self.gpus.or(other.gpus),
            wall_time: self.wall_time.or(other.wall_time),
            mpi_processes: self.mpi_processes.or(other.mpi_processes),
        }
    }
}

impl Rule {
    /// Returns the rule's shell command or nested workflow, formatted for display.
    pub fn command(&self) -> String {
        match &self.action {
            Action::Command(command) => command.clone(),
            Action::Workflow { file, directory, .. } => match directory {
                Some(directory) => format!("MAKEFLOW {file} {directory}"),
                None => format!("MAKEFLOW {file}"),
            },
        }
    }

    /// Returns the value of a variable in the rule's environment.
    pub fn variable(&self, name: &str) -> Option<&str> {
        let entry = self.environment.iter().rfind(|(key, _)| key == name);
        entry.map(|(_, value)| value.as_str())
    }

    /// Returns whether any of the rule's files has a different name in the sandbox.
    pub fn has_renamed_files(&self) -> bool {
        let mut files = self.inputs.iter().chain(&self.outputs);
        files.any(|file| file.sandbox_name.is_some())
    }
}

impl Makeflow {
    /// Returns a rule's resources, with its category's resources as defaults.
    pub fn resources(&self, rule: &Rule) -> RuleResources {
        let category = self.categories.get(&rule.category).copied();
        rule.resources.or(category.unwrap_or_default())
    }

    fn warn(&mut self, warning: String) {
        if self.warnings.len() < WARNINGS_MAX && !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    /// Returns the local name of a rule's file.
    pub fn name(&self, file: &RuleFile) -> &str {
        self.files.name(file.file)
    }
}

/// The category of rules that do not specify one.
pub const DEFAULT_CATEGORY: &str = "default";
/// The name of the variable that holds a rule's batch system options.
pub const BATCH_OPTIONS: &str = "BATCH_OPTIONS";
const WARNINGS_MAX: usize = 20;

#[cfg(test)]
mod limit_tests;
#[cfg(test)]
mod tests;
