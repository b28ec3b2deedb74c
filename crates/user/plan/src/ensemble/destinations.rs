//! Expands and checks `--output-to` destinations: paths in a site's storage to which task outputs
//! are written.

use std::collections::BTreeMap;

use muster_proto::task::SiteDestination;

use super::{CHECKED_ROWS_MAX, Ensemble, EnsembleError, Placeholders, escape_pattern};
use crate::arguments::Row;
use crate::task_options::{InvalidOption, parse_destinations};

impl Ensemble {
    /// Returns the destinations of the task at `position`. If they are invalid, returns an empty
    /// list; the error is reported when the task is submitted.
    pub fn destinations_at(&self, position: u64) -> Vec<SiteDestination> {
        let row = self.has_destinations().then(|| self.sandbox_row(position)).flatten();
        row.and_then(|row| self.destinations_of(&row).ok()).unwrap_or_default()
    }

    /// Returns the destinations for `row`. Fails if all tasks would write to the same path.
    pub(super) fn destinations_of(&self, row: &Row) -> Result<Vec<SiteDestination>, EnsembleError> {
        if self.destinations.is_empty() {
            return Ok(Vec::new());
        }
        let has_several_tasks = self.sources.row_by_number(2).is_some();
        for [name, destination] in self.destinations.iter().filter(|_| has_several_tasks) {
            let value = destination.fill(row);
            // The path differs per task if the destination has a placeholder. It also differs if
            // the destination is a directory and the output name, which is appended, has one.
            if !(destination.has_placeholders() || value.ends_with('/') && name.has_placeholders())
            {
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
        let positions = (0..CHECKED_ROWS_MAX).take_while(|_| !self.destinations.is_empty());
        for row in positions.map_while(|position| self.sandbox_row(position)) {
            for SiteDestination { name, place } in self.destinations_of(&row)? {
                if let Some(first_writer) = writers.insert(place.clone(), row.number)
                    && !self.is_directory(name.as_str(), &row, ".")
                {
                    return Err(InvalidOption::Value {
                        name: "output_to".to_owned(),
                        value: place.to_string(),
                        reason: format!(
                            "tasks {first_writer} and {} would both write to this path; put {{#}} into it",
                            row.number
                        ),
                    }
                    .into());
                }
            }
        }
        Ok(())
    }

    /// Returns the output name and destination path of each `--output-to`, expanded for `row`.
    pub(super) fn destination_texts(&self, row: &Row) -> impl Iterator<Item = (String, String)> {
        self.destinations
            .iter()
            .map(|[name, destination]| (name.fill_with(row, escape_pattern), destination.fill(row)))
    }
}
