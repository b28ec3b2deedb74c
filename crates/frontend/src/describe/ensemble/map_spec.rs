//! Describes a call of Python's `muster.map` as an ensemble, so that it has the same identities,
//! fingerprints and retries as a command. The record of the run stores this description.

use std::sync::Arc;

use muster_proto::task::InPlace;
use serde::{Deserialize, Serialize};

use super::{Ensemble, EnsembleError, EnsembleSpec};
use crate::describe::arguments::{ArgumentSources, Column, Group};
use crate::describe::task_options::{TaskHosts, TaskOptions};

/// The arguments of `muster.map`. All texts except the rows may have placeholders.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MapSpec {
    /// One line for a shell, or a program and its arguments.
    pub command: Vec<String>,
    /// Whether the command is a line for a shell.
    pub is_line: bool,
    /// The names of the parameters.
    pub names: Vec<String>,
    /// Formatted placeholders, such as `t:.2f`.
    pub formats: Vec<String>,
    /// For each task, the values of the parameters and then the values of the formats.
    pub rows: Vec<Vec<String>>,
    /// The options, including the files and the output directory.
    pub options: TaskOptions,
    /// Whether Muster has chosen the output directory, which then is not part of the identity.
    pub has_generated_dir: bool,
    /// The outputs that are saved under another path: name and path.
    pub renamed_outputs: Vec<(String, String)>,
    /// A digest of the inputs that are not local files, such as bytes in memory.
    pub other_inputs: String,
    /// Whether this description is enough to submit the tasks again without the script.
    pub is_repeatable: bool,
}

impl MapSpec {
    /// Returns the ensemble of the same tasks.
    pub fn to_ensemble(
        self: &Arc<Self>,
        hosts: TaskHosts,
        in_place: Option<InPlace>,
    ) -> EnsembleSpec {
        let mut options = self.options.clone();
        EnsembleSpec {
            command: self.command.clone(),
            filled_texts: vec![options.output_dir.take().unwrap_or_else(|| ".".to_owned())],
            settings: options.template(hosts, in_place),
            options,
            map: Some(Arc::clone(self)),
            ..EnsembleSpec::default()
        }
    }

    pub(super) fn sources(&self) -> Result<ArgumentSources, EnsembleError> {
        let column = |(index, name): (usize, &String)| Column::Listed {
            name: Some(name.clone()),
            values: self
                .rows
                .iter()
                .filter_map(|row| row.get(index).cloned())
                .collect(),
        };
        let columns = Vec::from_iter(self.names.iter().enumerate().map(column));
        let mut sources = ArgumentSources::new(Vec::from_iter(
            (!columns.is_empty()).then(|| Group::of(columns)),
        ))?;
        let formatted = self
            .rows
            .iter()
            .map(|row| row.iter().skip(self.names.len()).cloned().collect());
        sources.derive(self.formats.clone(), formatted.collect());
        Ok(sources)
    }
}

impl Ensemble {
    /// Returns the name and the path of each output that the task at `at` saves under another path.
    pub(crate) fn renamed_outputs(&self, at: u64) -> Vec<(String, String)> {
        let fill = |text: &str| self.fill(&self.parse_placeholders(text), at);
        let outputs = self.map.iter().flat_map(|map| &map.renamed_outputs);
        outputs
            .map(|(name, path)| (fill(name), fill(path)))
            .collect()
    }
}
