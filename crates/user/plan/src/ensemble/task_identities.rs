//! Computes task identities, by which a resumed run matches its tasks with those of earlier runs.
//!
//! A task's *definition* is a digest of its command, `--env` variables, input names, and outputs with
//! their destinations. That is also its identity, except in a named step, where the identity is a
//! digest of the name and the arguments. Both are stored in run records, so the computation must not
//! change.

use std::collections::HashMap;
use std::env;
use std::path::PathBuf;

use muster_proto::os_text;
use muster_proto::os_text::local_path;
use muster_proto::task::OutputLocation;
use muster_study::digest::short_digest;

use super::{Ensemble, EnsembleSpec, escape_pattern};
use crate::arguments::{PlaceholderText, Row};
use crate::task_options::select_declared;

/// Computes the identities of an ensemble's tasks.
#[derive(Debug)]
pub struct TaskIdentities {
    variables: Vec<(String, PlaceholderText)>,
    /// The destinations of output files, standard output and standard error.
    result_paths: Vec<PlaceholderText>,
    current_dir: PathBuf,
    /// The identities computed so far, in task order. Identical tasks with the digest `d` get the
    /// identities `d`, `d + 1`, and so on.
    identities: Vec<u64>,
    /// How many tasks so far have had each digest.
    duplicate_counts: HashMap<u64, u32>,
}

impl TaskIdentities {
    /// Tasks up to this number keep their identity if the user reorders the arguments. Later tasks
    /// do not, because their identity includes their number.
    pub const REORDERABLE_TASKS_MAX: u64 = 1_000_000;

    /// Prepares to compute identities. `spec.result_paths` holds the output directory, followed by
    /// any other result paths.
    pub fn new(spec: &EnsembleSpec, ensemble: &Ensemble) -> TaskIdentities {
        let mut variables = select_declared(&spec.options.env, &spec.settings.environment);
        variables.sort_by(|a, b| a.0.cmp(&b.0));
        let parse = |(name, value): (String, String)| (name, ensemble.parse_placeholders(&value));
        let has_output_dir = spec.result_paths.first().is_some_and(|dir| dir != ".");
        let has_outputs =
            (has_output_dir || !ensemble.outputs.is_empty()) && ensemble.in_place().is_none();
        let is_generated = spec.map.as_ref().is_some_and(|map| map.has_generated_dir);
        let renamed_output_paths =
            spec.map.iter().flat_map(|map| &map.renamed_outputs).map(|(_, path)| path);
        // Skip the first path, the output directory, if it is unused or Muster generated its name.
        let result_paths = spec
            .result_paths
            .iter()
            .skip(usize::from(!has_outputs || is_generated))
            .chain(renamed_output_paths);
        TaskIdentities {
            variables: variables.into_iter().map(parse).collect(),
            result_paths: result_paths
                .map(|destination| ensemble.parse_placeholders(destination))
                .collect(),
            current_dir: env::current_dir().unwrap_or_default(),
            identities: Vec::new(),
            duplicate_counts: HashMap::new(),
        }
    }

    /// Returns the identity of the task with this number, counted from 1.
    pub fn of(&mut self, ensemble: &Ensemble, number: u64) -> u64 {
        if number > TaskIdentities::REORDERABLE_TASKS_MAX {
            return short_digest(&(self.digest_of_row(ensemble, number), number));
        }
        for next in self.identities.len() as u64 + 1..=number {
            let digest = self.digest_of_row(ensemble, next);
            let duplicates = self.duplicate_counts.entry(digest).or_default();
            self.identities.push(digest.wrapping_add(u64::from(*duplicates)));
            *duplicates += 1;
        }
        self.identities[number as usize - 1]
    }

    /// Gives a task another identity than the one that [`TaskIdentities::of`] has returned.
    pub fn replace(&mut self, number: u64, identity: u64) {
        self.identities[number as usize - 1] = identity;
    }

    /// Returns the definition of a task of a named step.
    pub fn definition_of(&self, ensemble: &Ensemble, number: u64) -> Option<u64> {
        ensemble.step.as_ref().map(|_| self.digest_of_task(ensemble, number))
    }

    fn digest_of_row(&self, ensemble: &Ensemble, number: u64) -> u64 {
        let Some(name) = &ensemble.step else {
            return self.digest_of_task(ensemble, number);
        };
        short_digest(&(name, ensemble.sources.row_by_number(number).map(|row| row.values)))
    }

    fn digest_of_task(&self, ensemble: &Ensemble, number: u64) -> u64 {
        let row = ensemble.sources.row_by_number(number).unwrap_or_else(Row::empty);
        let has_files = !(ensemble.inputs.is_empty()
            && ensemble.outputs.is_empty()
            && self.result_paths.is_empty());
        // `row` holds the task's arguments as the user gave them. In `sandbox_row`, file paths are
        // replaced by their names in the sandbox: `../data/a.txt` becomes `a.txt`.
        let row_and_files = has_files.then(|| ensemble.name_arguments(&row).ok());
        let row_and_files = row_and_files.flatten();
        let sandbox_row = row_and_files.as_ref().map_or(&row, |(sandbox_row, _)| sandbox_row);
        let variables = self.variables.iter().map(|(name, value)| (name, value.fill(&row)));
        let inputs = ensemble.inputs.iter().flat_map(|input| input.names(&row, sandbox_row));
        let outputs = ensemble.outputs.iter().map(|output| {
            let name = output.name.fill_with(sandbox_row, escape_pattern);
            (name, output.location == OutputLocation::Master)
        });
        let result_paths = self.result_paths.iter().map(|destination| {
            let path = self.current_dir.join(local_path(destination.fill_local(&row, sandbox_row)));
            os_text::encode(PathBuf::from_iter(path.components()).as_os_str().as_encoded_bytes())
                .into_owned()
        });
        let destinations = ensemble.destination_texts(sandbox_row);
        let result_paths = result_paths
            .chain(destinations.map(|(name, destination)| format!("{name}={destination}")));
        let mut inputs = Vec::from_iter(inputs);
        let mut outputs = Vec::from_iter(outputs);
        inputs.sort();
        outputs.sort();
        short_digest(&(
            ensemble.command_pattern.fill(&row),
            ensemble.in_place().is_some(),
            Vec::from_iter(variables),
            inputs,
            outputs,
            Vec::from_iter(result_paths),
        ))
    }
}
