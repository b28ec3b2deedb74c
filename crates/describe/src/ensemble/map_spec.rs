//! Lets a call of Python's `muster.map` be resumed and retried exactly like a `muster run` command.
//!
//! The call's arguments are saved on the user's computer as a `MapSpec`. That converts to an
//! `EnsembleSpec`, the type with which `muster run` describes its tasks.

use std::sync::Arc;

use muster_history::records::run_record::StoredMap;
use muster_proto::task::InPlace;
use serde::{Deserialize, Serialize};

use super::{Ensemble, EnsembleError, EnsembleSpec};
use crate::arguments::{ArgumentSources, Column, Group};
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

impl MapSpec {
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
        EnsembleSpec {
            command: self.command.clone(),
            result_paths: vec![options.output_dir.take().unwrap_or_else(|| ".".to_owned())],
            settings: options.template(hosts, in_place),
            options,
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
    /// Returns the name and destination path of each renamed output of the task at `position`.
    pub fn renamed_outputs(&self, position: u64) -> Vec<(String, String)> {
        let fill = |text: &str| self.fill(&self.parse_placeholders(text), position);
        let outputs = self.map.iter().flat_map(|map| &map.renamed_outputs);
        outputs.map(|(name, path)| (fill(name), fill(path))).collect()
    }
}
