//! A call of Python's `muster.map`.
//!
//! The call's arguments are a [`MapSpec`], which its record stores. That converts to an
//! [`EnsembleSpec`], so a map is planned, resumed and retried like a `muster run` command.

use std::sync::Arc;

use muster_proto::task::{Dependency, InPlace};
use muster_study::records::run_record::StoredMap;
use muster_study::sent_files::SentFiles;
use serde::{Deserialize, Serialize};

use super::{Ensemble, EnsembleError, EnsembleSpec, RowOption};
use crate::arguments::{ArgumentSources, Column, Group, PlaceholderText, Row};
use crate::command_files::NamedFile;
use crate::task_options::{TaskHosts, TaskOptions};

/// The arguments of `muster.map`. All strings except those in `rows` may contain placeholders.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MapSpec {
    /// A shell command, or a program and its arguments.
    pub command: Vec<String>,
    /// Whether `command` is a shell command line.
    pub is_line: bool,
    /// The names of the parameters.
    pub names: Vec<String>,
    /// Formatted placeholders, such as `t:.2f`.
    pub formats: Vec<String>,
    /// One row per task: a value for each of `names`, then a value for each of `formats`. With the
    /// name `t` and the format `t:.2f`, a row could be `["0.5", "0.50"]`.
    pub rows: Vec<Vec<String>>,
    /// The options, including the files and the output directory.
    pub options: TaskOptions,
    /// The resources and time limits that have placeholders. `options` has the first task's values.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub row_options: Vec<(RowOption, String)>,
    /// Whether Muster generated the output directory. If so, the directory is ignored when matching
    /// tasks with an earlier run.
    pub has_generated_dir: bool,
    /// The name and destination path of each renamed output.
    pub renamed_outputs: Vec<(String, String)>,
    /// A digest of the inputs that are not local files, such as bytes in memory.
    pub other_inputs: String,
    /// Whether this description is enough to submit the tasks again without the Python script.
    pub is_repeatable: bool,
}

/// One task of a map, as its library submits it.
#[derive(Debug)]
pub struct MapTask {
    pub command: Vec<String>,
    /// The files that the command or its values name, and that no input option provides.
    pub named_files: Vec<NamedFile>,
    /// The predecessors' outputs that the command or its values name.
    pub passed_files: Vec<Dependency>,
}

impl MapSpec {
    /// Notes an option whose value may differ between the tasks. Returns the first task's value, or
    /// `None` if `text` can be stored as it is.
    ///
    /// # Errors
    /// Fails if the parameters are invalid.
    pub fn add_varying(&mut self, name: &str, text: &str) -> Result<Option<String>, EnsembleError> {
        if FILLED_OPTIONS.contains(&name) || !text.contains('{') {
            return Ok(None);
        }
        let sources = self.sources()?;
        let value = PlaceholderText::new(text, &sources);
        let Some(first_row) = sources.row(0).filter(|_| value.has_placeholders()) else {
            return Ok(None);
        };
        match ROW_OPTIONS.iter().find(|(known, _)| *known == name) {
            Some((_, option)) => self.row_options.push((*option, text.to_owned())),
            // A command cannot express this, so only the script can submit these tasks.
            None => self.is_repeatable = false,
        }
        Ok(Some(value.fill(&first_row)))
    }

    /// Reads the call from a record. A call that cannot be read is not repeatable.
    pub fn read(stored: &StoredMap) -> Arc<MapSpec> {
        Arc::new(MapSpec::deserialize(stored).unwrap_or_default())
    }

    /// Converts the call for its record.
    pub fn to_stored(&self) -> StoredMap {
        // Serializing strings, numbers and lists cannot fail.
        serde_json::to_value(self).unwrap_or_default()
    }

    /// Converts the call to an `EnsembleSpec`.
    pub fn to_ensemble(
        self: &Arc<Self>,
        hosts: TaskHosts,
        in_place: Option<InPlace>,
    ) -> EnsembleSpec {
        let mut options = self.options.clone();
        let own_dirs = if self.has_generated_dir { &GENERATED_DIRS[..] } else { &[] };
        EnsembleSpec {
            command: self.command.clone(),
            result_paths: vec![options.output_dir.take().unwrap_or_else(|| ".".to_owned())],
            settings: options.template(hosts, in_place),
            options,
            own_files: own_dirs.iter().map(std::path::PathBuf::from).collect(),
            row_options: self.row_options.clone(),
            map: Some(Arc::clone(self)),
            ..EnsembleSpec::default()
        }
    }

    pub(super) fn sources(&self) -> Result<ArgumentSources, EnsembleError> {
        let column = |(index, name): (usize, &String)| Column::Listed {
            name: Some(name.clone()),
            values: self.rows.iter().filter_map(|row| row.get(index).cloned()).collect(),
        };
        let columns = Vec::from_iter(self.names.iter().enumerate().map(column));
        let mut sources = ArgumentSources::new(Vec::from_iter(
            (!columns.is_empty()).then(|| Group::of(columns)),
        ))?;
        let formatted =
            self.rows.iter().map(|row| row.iter().skip(self.names.len()).cloned().collect());
        sources.derive(self.formats.clone(), formatted.collect());
        Ok(sources)
    }
}

impl Ensemble {
    /// Returns the call, if the ensemble is a map.
    pub fn map_spec(&self) -> Option<&MapSpec> {
        self.map.as_deref()
    }

    /// Records that the tasks cannot be submitted again without their script.
    pub fn forbid_repeat(&mut self) {
        self.map.iter_mut().for_each(|map| Arc::make_mut(map).is_repeatable = false);
    }

    /// Returns the command and the named files of the task at `position`.
    ///
    /// # Errors
    /// Fails if a value cannot be quoted, or a file has an invalid name.
    pub fn map_task(&self, position: u64) -> Result<MapTask, EnsembleError> {
        let row = self.sources.row(position).unwrap_or_else(Row::empty);
        let (sandbox_row, mut named_files) = self.name_arguments(&row)?;
        self.command_pattern.check_values(std::iter::once(&sandbox_row).cloned())?;
        let inputs = self.inputs.iter().flat_map(|input| input.plan(&row, &sandbox_row));
        let explicit = SentFiles::from_iter(inputs.map(|input| input.name));
        let detected =
            self.command_files.iter().cloned().chain(self.find_row_files(&row, &sandbox_row));
        named_files.extend(detected.filter(|file| !explicit.covers(file.name.as_str())));
        self.file_finder.check_sizes()?;
        let passed_files = self.row_passed_files(&row, &sandbox_row)?;
        let passed = passed_files.iter().filter_map(Dependency::input_name);
        let passed = SentFiles::from_iter(passed.map(ToString::to_string));
        named_files.retain(|file| !passed.covers(file.name.as_str()));
        Ok(MapTask { command: self.command_pattern.fill(&sandbox_row), named_files, passed_files })
    }

    /// Returns the name and destination path of each renamed output of the task at `position`.
    pub fn renamed_outputs(&self, position: u64) -> Vec<(String, String)> {
        let fill = |text: &str| self.fill(&self.parse_placeholders(text), position);
        let outputs = self.map.iter().flat_map(|map| &map.renamed_outputs);
        outputs.map(|(name, path)| (fill(name), fill(path))).collect()
    }
}

/// The directories below which maps put outputs that would otherwise have the same paths.
const GENERATED_DIRS: [&str; 2] = ["muster-results", "muster-run"];

/// The options whose placeholders an ensemble fills for each task.
const FILLED_OPTIONS: [&str; 12] = [
    "input",
    "unpack",
    "url",
    "piece",
    "output",
    "output_on_success",
    "output_on_failure",
    "output_at_site",
    "output_to",
    "checkpoint",
    "output_dir",
    "env",
];

const ROW_OPTIONS: [(&str, RowOption); 5] = [
    ("cores", RowOption::Cores),
    ("memory", RowOption::Memory),
    ("gpus", RowOption::Gpus),
    ("nodes", RowOption::Nodes),
    ("time_limit", RowOption::TimeLimit),
];
