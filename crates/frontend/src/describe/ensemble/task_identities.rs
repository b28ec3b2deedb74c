//! The identity of a task: its command, its `--env` variables, its input names, and its outputs
//! with their destinations. Records store a digest of the identity, so its computation must not
//! change.

use std::collections::HashMap;
use std::env;
use std::path::PathBuf;

use muster_proto::os_text;
use muster_proto::task::OutputLocation;
use serde::Serialize;

use super::{Ensemble, EnsembleSpec, escape_pattern, name_arguments};
use crate::describe::arguments::{PlaceholderText, Row};
use crate::describe::sandbox_path::local_path;
use crate::describe::task_options::{PassedVariables, select_variables};

/// Computes the identities of an ensemble's tasks.
#[derive(Debug)]
pub struct TaskIdentities {
    variables: Vec<(String, PlaceholderText)>,
    /// The directories to which outputs and streams go.
    places: Vec<PlaceholderText>,
    current_dir: PathBuf,
    /// The identities of the first tasks. Identical tasks are distinguished by their order.
    first: Vec<u64>,
    repeats: HashMap<u64, u32>,
}

impl TaskIdentities {
    /// Tasks up to this number keep their identity when they are reordered.
    pub const MOVABLE_MAX: u64 = 1_000_000;

    /// Prepares the identities of the ensemble that `spec` describes. Its filled texts are the
    /// directory of outputs, and further places of results.
    pub fn new(spec: &EnsembleSpec, ensemble: &Ensemble) -> TaskIdentities {
        let mut variables = select_variables(&spec.options.env, PassedVariables::None);
        variables.sort_by(|a, b| a.0.cmp(&b.0));
        let parse = |(name, value): (String, String)| (name, ensemble.parse_placeholders(&value));
        let has_outputs = !ensemble.outputs.is_empty() && ensemble.in_place().is_none();
        let is_generated = spec.map.as_ref().is_some_and(|map| map.has_generated_dir);
        let renamed = spec
            .map
            .iter()
            .flat_map(|map| &map.renamed_outputs)
            .map(|(_, path)| path);
        let places = spec
            .filled_texts
            .iter()
            .skip(usize::from(!has_outputs || is_generated))
            .chain(renamed);
        TaskIdentities {
            variables: variables.into_iter().map(parse).collect(),
            places: places
                .map(|place| ensemble.parse_placeholders(place))
                .collect(),
            current_dir: env::current_dir().unwrap_or_default(),
            first: Vec::new(),
            repeats: HashMap::new(),
        }
    }

    /// Returns the digest of the identity of the task with this number, counted from 1.
    pub fn of(&mut self, ensemble: &Ensemble, number: u64) -> u64 {
        if number > TaskIdentities::MOVABLE_MAX {
            return short_digest(&(self.describe(ensemble, number), number));
        }
        for next in self.first.len() as u64 + 1..=number {
            let described = self.describe(ensemble, next);
            let repeats = self.repeats.entry(described).or_default();
            self.first.push(described.wrapping_add(u64::from(*repeats)));
            *repeats += 1;
        }
        self.first[number as usize - 1]
    }

    fn describe(&self, ensemble: &Ensemble, number: u64) -> u64 {
        let row = ensemble.sources.row_of(number).unwrap_or_else(Row::empty);
        let has_files =
            !(ensemble.inputs.is_empty() && ensemble.outputs.is_empty() && self.places.is_empty());
        let named = has_files.then(|| name_arguments(&row, ensemble.files.entries()).ok());
        let named = named.flatten();
        let sandbox_row = named.as_ref().map_or(&row, |(row, _)| row);
        let variables = self
            .variables
            .iter()
            .map(|(name, value)| (name, value.fill(&row)));
        let inputs = ensemble
            .inputs
            .iter()
            .flat_map(|input| input.names(&row, sandbox_row));
        let outputs = ensemble.outputs.iter().map(|output| {
            let name = output.name.fill_with(sandbox_row, escape_pattern);
            (name, output.location == OutputLocation::Master)
        });
        let places = self.places.iter().map(|place| {
            let path = self
                .current_dir
                .join(local_path(&place.fill_local(&row, sandbox_row)));
            os_text::encode(
                PathBuf::from_iter(path.components())
                    .as_os_str()
                    .as_encoded_bytes(),
            )
            .into_owned()
        });
        let destinations = ensemble.destination_texts(sandbox_row);
        let places = places.chain(destinations.map(|(name, place)| format!("{name}={place}")));
        let (mut inputs, mut outputs) = (Vec::from_iter(inputs), Vec::from_iter(outputs));
        inputs.sort();
        outputs.sort();
        short_digest(&(
            ensemble.command_pattern.fill(&row),
            ensemble.in_place().is_some(),
            Vec::from_iter(variables),
            inputs,
            outputs,
            Vec::from_iter(places),
        ))
    }
}

/// Returns 64 bits of the digest of a value.
pub(crate) fn short_digest(value: &impl Serialize) -> u64 {
    let mut digest = [0; 8];
    // Texts, numbers and lists always have a JSON form.
    let bytes = serde_json::to_vec(value).unwrap_or_default();
    digest.copy_from_slice(&blake3::hash(&bytes).as_bytes()[..8]);
    u64::from_le_bytes(digest)
}
