//! Turns an output option into the output of one task.

use muster_proto::os_text;
use muster_proto::task::{
    OutputFile, OutputLocation, OutputNeed, ReturnWhen, Template, WHOLE_DIRECTORY,
};
use muster_store::glob::{declared_need, is_pattern};

use super::EnsembleError;
use crate::arguments::{ArgumentSources, PlaceholderText, Row};
use crate::sandbox_name::{outside_relative_name, parse_name};

/// An output option: `--output` and its variants.
#[derive(Debug)]
pub(super) struct OutputOption {
    pub name: PlaceholderText,
    /// Whether the output is required. Applies only if `name` is not a pattern.
    pub need: OutputNeed,
    pub when: ReturnWhen,
    pub location: OutputLocation,
}

/// Returns when a task returns the files that no option names. A failed task's sandbox that is kept
/// for inspection must keep its files.
pub(crate) fn unnamed_files_when(template: &Template) -> ReturnWhen {
    if template.keep_failed.is_some() { ReturnWhen::Success } else { ReturnWhen::Always }
}

impl OutputOption {
    pub fn whole_directory(when: ReturnWhen) -> OutputOption {
        OutputOption {
            name: PlaceholderText::new(WHOLE_DIRECTORY, &ArgumentSources::default()),
            need: OutputNeed::Optional,
            when,
            location: OutputLocation::Master,
        }
    }

    pub fn to_output_file(&self, row: &Row, in_place: bool) -> Result<OutputFile, EnsembleError> {
        let text = self.name.fill_with(row, escape_pattern);
        // Some outputs are optional, because a pattern may match nothing and a failed task may not
        // have written every file.
        let need = match self.when {
            _ if is_pattern(&text) && !in_place => declared_need(&text),
            ReturnWhen::Failure | ReturnWhen::Checkpoint => OutputNeed::Optional,
            ReturnWhen::Always | ReturnWhen::Success if is_pattern(&text) => OutputNeed::Optional,
            ReturnWhen::Always | ReturnWhen::Success => self.need,
        };
        let in_place_name = outside_relative_name(&text).filter(|_| in_place);
        Ok(OutputFile {
            name: in_place_name.map_or_else(|| parse_name(&text), Ok)?,
            need,
            when: self.when,
            location: self.location,
        })
    }
}

/// Escapes wildcard characters in an argument that becomes part of an output name.
pub(super) fn escape_pattern(value: &str) -> String {
    let is_special = |character| matches!(character, '*' | '?' | '[');
    os_text::encode_except(&os_text::decode(value), is_special).into_owned()
}
