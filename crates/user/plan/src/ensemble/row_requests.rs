//! Resource requests that differ from task to task. For example, `--cores {threads}` takes the
//! number of cores from the task's row in the table of arguments. This works for cores, memory,
//! GPUs, nodes and the time limit.

use muster_proto::task::Template;
use muster_proto::text::quantity::parse_cores;
use muster_proto::{Resources, Span, os_text};

use super::{Ensemble, EnsembleError};
use crate::arguments::{ArgumentSources, PlaceholderText, Row};
use crate::task_options::values::{parse_gpus, parse_memory, parse_nodes, parse_time};

/// A resource or time option that may contain placeholders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RowOption {
    /// `--cores`.
    Cores,
    /// `--memory`.
    Memory,
    /// `--gpus`.
    Gpus,
    /// `--time-limit`.
    TimeLimit,
    /// `--nodes`.
    Nodes,
}

/// The resources and the time limit of one row's task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowRequest {
    pub resources: Resources,
    nodes: u32,
    gpu_share_milli: u32,
    time_limit: Option<Span>,
}

/// An option whose value is expanded for each row.
#[derive(Debug)]
pub(super) struct PerRowOption {
    option: RowOption,
    raw_value: String,
    text: PlaceholderText,
}

impl Ensemble {
    /// Returns whether resources or time limits differ per row.
    pub fn has_row_requests(&self) -> bool {
        !self.row_options.is_empty()
    }

    /// Returns the request of the task at `position`, or `None` if all tasks use the shared
    /// settings.
    pub fn request_of(&self, position: u64) -> Option<RowRequest> {
        if !self.has_row_requests() {
            return None;
        }
        // This cannot fail, because `Ensemble::new` has checked every row.
        self.fill_request(&self.sources.row(position)?).ok()
    }

    /// Returns whether any task spans several nodes.
    pub fn spans_nodes(&self) -> bool {
        if self.row_options.iter().all(|row_option| row_option.option != RowOption::Nodes) {
            return self.settings.nodes > 1;
        }
        (0..).map_while(|position| self.request_of(position)).any(|request| request.nodes > 1)
    }

    /// Returns the per-row options of the task at `position` as command-line arguments.
    pub fn request_words(&self, position: u64) -> Vec<String> {
        let row = self.sources.row(position).unwrap_or_else(Row::empty);
        let to_arguments = |row_option: &PerRowOption| {
            [row_option.option.name().to_owned(), row_option.text.fill(&row)]
        };
        self.row_options.iter().flat_map(to_arguments).collect()
    }

    /// Returns the extra bytes that the master may need per task for per-row requests. The master
    /// stores another copy of the shared settings whenever a row's request differs from the
    /// previous row's.
    pub fn row_request_bytes(&self) -> u64 {
        if self.has_row_requests() { self.settings.weight() as u64 } else { 0 }
    }

    /// Validates the values of all rows, so that no task runs if the table has an error.
    pub(super) fn check_row_requests(&self) -> Result<(), EnsembleError> {
        if !self.has_row_requests() {
            return Ok(());
        }
        let mut rows = (0..).map_while(|position| self.sources.row(position));
        rows.try_for_each(|row| self.fill_request(&row).map(drop))
    }

    fn fill_request(&self, row: &Row) -> Result<RowRequest, EnsembleError> {
        let mut request = RowRequest {
            resources: self.settings.resources,
            nodes: self.settings.nodes,
            gpu_share_milli: self.settings.gpu_share_milli,
            time_limit: self.settings.policy.wall_max,
        };
        for row_option in &self.row_options {
            let value = row_option.text.fill(row);
            let invalid = |reason| EnsembleError::RowValue {
                number: row.number,
                arguments: os_text::display(&row.values.join(" "))
                    .chars()
                    .take(ARGUMENTS_SHOWN_MAX)
                    .collect(),
                option: row_option.to_string(),
                value: os_text::display(&value).into_owned(),
                reason,
            };
            request.set(row_option.option, value.trim()).map_err(invalid)?;
        }
        Ok(request)
    }
}

impl RowRequest {
    /// Returns a copy of `template` with this request's resources and time limit.
    pub fn apply(&self, template: &Template) -> Template {
        let mut row_template = template.clone();
        row_template.resources = self.resources;
        row_template.nodes = self.nodes;
        row_template.gpu_share_milli = self.gpu_share_milli;
        row_template.policy.wall_max = self.time_limit;
        row_template
    }

    fn set(&mut self, option: RowOption, value: &str) -> Result<(), String> {
        match option {
            RowOption::Cores => {
                self.resources.cores_milli =
                    parse_cores(value).map_err(|error| error.to_string())?;
            }
            RowOption::Memory => self.resources.memory_bytes = parse_memory(value)?,
            RowOption::Gpus => {
                let gpus = parse_gpus(value)?;
                (self.resources.gpus, self.gpu_share_milli) = (gpus.devices, gpus.share_milli);
            }
            RowOption::Nodes => self.nodes = parse_nodes(value)?,
            RowOption::TimeLimit => self.time_limit = Some(parse_time(value)?),
        }
        Ok(())
    }
}

impl RowOption {
    fn name(self) -> &'static str {
        match self {
            RowOption::Cores => "--cores",
            RowOption::Memory => "--memory",
            RowOption::Gpus => "--gpus",
            RowOption::TimeLimit => "--time-limit",
            RowOption::Nodes => "--nodes",
        }
    }
}

impl PerRowOption {
    /// Parses the placeholders in an option's value. Fails if they cannot be expanded.
    pub(super) fn new(
        option: RowOption,
        raw_value: &str,
        sources: &ArgumentSources,
    ) -> Result<PerRowOption, EnsembleError> {
        let row_option = PerRowOption {
            option,
            raw_value: raw_value.to_owned(),
            text: PlaceholderText::new(raw_value, sources),
        };
        let reason = if sources.is_empty() {
            "the command has no arguments; pass a table with --from-csv".to_owned()
        } else if row_option.text.has_slot() {
            "a task gets its slot only when it starts".to_owned()
        } else if !row_option.text.has_placeholders() {
            sources.describe_columns()
        } else {
            return Ok(row_option);
        };
        let option = row_option.to_string();
        Err(EnsembleError::Unfilled { option, reason })
    }
}

impl std::fmt::Display for PerRowOption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.option.name(), self.raw_value)
    }
}

/// Maximum number of characters of a row's arguments in an error message.
const ARGUMENTS_SHOWN_MAX: usize = 80;
