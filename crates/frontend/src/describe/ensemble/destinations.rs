//! The outputs of an ensemble that go to sites' storage.

use std::collections::BTreeMap;

use muster_proto::task::SiteDestination;

use super::{CHECKED_ROWS_MAX, Ensemble, EnsembleError, Placeholders, escape_pattern};
use crate::describe::arguments::Row;
use crate::describe::task_options::{InvalidOption, parse_destinations};

impl Ensemble {
    /// Returns the destinations of the task at `at`. Invalid ones are refused when it is submitted.
    pub(crate) fn destinations_at(&self, at: u64) -> Vec<SiteDestination> {
        let row = self
            .has_destinations()
            .then(|| self.sandbox_row(at))
            .flatten();
        row.and_then(|row| self.destinations_of(&row).ok())
            .unwrap_or_default()
    }

    /// Returns the destinations of one task.
    pub(super) fn destinations_of(&self, row: &Row) -> Result<Vec<SiteDestination>, EnsembleError> {
        if self.destinations.is_empty() {
            return Ok(Vec::new());
        }
        let has_several_tasks = self.sources.row_of(2).is_some();
        for [name, place] in self.destinations.iter().filter(|_| has_several_tasks) {
            let value = place.fill(row);
            if !(place.has_placeholders() || value.ends_with('/') && name.has_placeholders()) {
                let reason =
                    "all tasks would write to this path; put a placeholder into it, such as {#}";
                return Err(InvalidOption::Value {
                    name: "output_to".to_owned(),
                    value,
                    reason: reason.to_owned(),
                }
                .into());
            }
        }
        let mut outputs = self.output_files(row, Placeholders::With)?;
        outputs.extend(self.output_files(row, Placeholders::Without)?);
        Ok(parse_destinations(self.destination_texts(row), &outputs)?)
    }

    /// Rejects a destination to which two tasks would write. The second task would fail, and its
    /// retry would overwrite the first task's result.
    pub(super) fn check_destinations(&self) -> Result<(), EnsembleError> {
        let mut writers = BTreeMap::new();
        let places = (0..CHECKED_ROWS_MAX).take_while(|_| !self.destinations.is_empty());
        for row in places.map_while(|at| self.sandbox_row(at)) {
            for SiteDestination { name, place } in self.destinations_of(&row)? {
                if let Some(first) = writers.insert(place.clone(), row.number)
                    && !self.is_directory(name.as_str(), &row, ".")
                {
                    return Err(InvalidOption::Value {
                        name: "output_to".to_owned(),
                        value: place.to_string(),
                        reason: format!(
                            "tasks {first} and {} would both write to this path; put {{#}} into it",
                            row.number
                        ),
                    }
                    .into());
                }
            }
        }
        Ok(())
    }

    /// Returns the name and the place of each destination of one task.
    pub(super) fn destination_texts(&self, row: &Row) -> impl Iterator<Item = (String, String)> {
        self.destinations
            .iter()
            .map(|[name, place]| (name.fill_with(row, escape_pattern), place.fill(row)))
    }
}
