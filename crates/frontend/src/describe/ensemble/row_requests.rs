//! Per-row values for a task's cores, memory, GPUs and time limit.

use muster_proto::task::Template;
use muster_proto::text::quantity::parse_cores;
use muster_proto::wire::OptionChanges;
use muster_proto::{Resources, Span, os_text};

use super::{Ensemble, EnsembleError};
use crate::describe::arguments::{ArgumentSources, PlaceholderText, Row};
use crate::describe::task_options::values::{parse_gpus, parse_memory, parse_time};

/// An option for resources or time that may have placeholders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowOption {
    /// `--cores`.
    Cores,
    /// `--memory`.
    Memory,
    /// `--gpus`.
    Gpus,
    /// `--time-limit`.
    TimeLimit,
}

/// The resources and the time limit of one row's task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowRequest {
    pub resources: Resources,
    gpu_share_milli: u32,
    time_limit: Option<Span>,
}

/// An option with the text that rows fill.
#[derive(Debug)]
pub(super) struct FilledOption {
    option: RowOption,
    written: String,
    text: PlaceholderText,
}

impl Ensemble {
    /// Returns whether rows have resources or time limits of their own.
    pub fn has_row_requests(&self) -> bool {
        !self.row_options.is_empty()
    }

    /// Returns the request of the task at `at`, counted from 0; none if all tasks have the template's.
    pub fn request_of(&self, at: u64) -> Option<RowRequest> {
        if !self.has_row_requests() {
            return None;
        }
        // `new` has checked every row.
        self.fill_request(&self.sources.row(at)?).ok()
    }

    /// Returns the options with placeholders as the task at `at`, counted from 0, has them: each
    /// name, and then its value.
    pub fn request_words(&self, at: u64) -> Vec<String> {
        let row = self.sources.row(at).unwrap_or_else(Row::empty);
        let words =
            |filled: &FilledOption| [filled.option.name().to_owned(), filled.text.fill(&row)];
        self.row_options.iter().flat_map(words).collect()
    }

    /// Returns the bytes that a master stores whenever consecutive rows have different requests,
    /// because each change starts a new template.
    pub fn row_request_bytes(&self) -> u64 {
        if self.has_row_requests() {
            self.settings.weight() as u64
        } else {
            0
        }
    }

    /// Refuses the first row with an invalid value, so that no task of a faulty table runs.
    pub(super) fn check_row_requests(&self) -> Result<(), EnsembleError> {
        if !self.has_row_requests() {
            return Ok(());
        }
        let mut rows = (0..).map_while(|at| self.sources.row(at));
        rows.try_for_each(|row| self.fill_request(&row).map(drop))
    }

    fn fill_request(&self, row: &Row) -> Result<RowRequest, EnsembleError> {
        let mut request = RowRequest {
            resources: self.settings.resources,
            gpu_share_milli: self.settings.gpu_share_milli,
            time_limit: self.settings.policy.wall_max,
        };
        for filled in &self.row_options {
            let value = filled.text.fill(row);
            let invalid = |reason| EnsembleError::RowValue {
                number: row.number,
                arguments: os_text::display(&row.values.join(" "))
                    .chars()
                    .take(ARGUMENTS_SHOWN_MAX)
                    .collect(),
                option: filled.to_string(),
                value: os_text::display(&value).into_owned(),
                reason,
            };
            request.set(filled.option, value.trim()).map_err(invalid)?;
        }
        Ok(request)
    }
}

impl RowRequest {
    /// Returns the template of an ensemble with this request.
    pub fn apply(&self, template: &Template) -> Template {
        let mut own = template.clone();
        own.resources = self.resources;
        own.gpu_share_milli = self.gpu_share_milli;
        own.policy.wall_max = self.time_limit;
        own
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
            RowOption::TimeLimit => self.time_limit = Some(parse_time(value)?),
        }
        Ok(())
    }
}

impl RowOption {
    /// Whether a retry gives all its tasks one value of this option.
    pub fn is_replaced_by(self, changes: &OptionChanges) -> bool {
        match self {
            RowOption::Cores => changes.cores_milli.is_some(),
            RowOption::Memory => changes.memory_bytes.is_some(),
            RowOption::Gpus => false,
            RowOption::TimeLimit => changes.time_limit.is_some(),
        }
    }

    fn name(self) -> &'static str {
        match self {
            RowOption::Cores => "--cores",
            RowOption::Memory => "--memory",
            RowOption::Gpus => "--gpus",
            RowOption::TimeLimit => "--time-limit",
        }
    }
}

impl FilledOption {
    /// Parses the placeholders of an option, and refuses braces that no row can fill.
    pub(super) fn new(
        option: RowOption,
        written: &str,
        sources: &ArgumentSources,
    ) -> Result<FilledOption, EnsembleError> {
        let filled = FilledOption {
            option,
            written: written.to_owned(),
            text: PlaceholderText::new(written, sources),
        };
        let reason = if sources.is_empty() {
            "the command has no arguments; pass a table with --from-csv".to_owned()
        } else if filled.text.has_slot() {
            "a task gets its slot only when it starts".to_owned()
        } else if !filled.text.has_placeholders() {
            sources.describe_columns()
        } else {
            return Ok(filled);
        };
        let option = filled.to_string();
        Err(EnsembleError::Unfilled { option, reason })
    }
}

impl std::fmt::Display for FilledOption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.option.name(), self.written)
    }
}

/// The characters of a row's arguments that an error shows.
const ARGUMENTS_SHOWN_MAX: usize = 80;
