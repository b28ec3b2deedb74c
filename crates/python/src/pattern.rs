//! Tells which parameters the placeholders of a `muster.map` call use. Python needs this to
//! separate parameters from options, before the map is planned.

use muster_plan::arguments::{
    ArgumentSources, Column, CommandPattern, Group, InvalidArguments, PlaceholderText, Row, Shell,
};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;

use crate::errors::value_error;

/// A command with placeholders for named parameters.
#[pyclass(frozen, module = "muster._core")]
#[derive(Debug)]
pub struct Pattern {
    /// The parameters that placeholders may name. The frontend calls them columns.
    sources: ArgumentSources,
    command: CommandPattern,
}

/// A shell command or a list of arguments.
#[derive(FromPyObject)]
pub enum CommandText {
    Line(String),
    Words(Vec<String>),
}

#[pymethods]
impl Pattern {
    /// Parses a command. `names` are the parameter names, and `formats` are formatted placeholders
    /// such as `t:.2f`.
    #[new]
    #[pyo3(signature = (command, names, formats = Vec::new()))]
    fn new(command: CommandText, names: Vec<String>, formats: Vec<String>) -> PyResult<Pattern> {
        let column = |name| Column::Listed { name: Some(name), values: Vec::new() };
        let columns = names.into_iter().map(column).collect();
        let sources = ArgumentSources::new(vec![Group::of(columns)]);
        let mut sources = sources.map_err(|error| value_error(error.to_string()))?;
        sources.derive(formats, Vec::new());
        let command = match command {
            CommandText::Line(line) => {
                CommandPattern::shell_line(&line, Shell::default(), &sources)
            }
            CommandText::Words(arguments) => CommandPattern::new(&arguments, &sources),
        };
        Ok(Pattern { sources, command })
    }

    /// Expands the command, followed by `texts`.
    fn fill(&self, texts: Vec<String>, values: Vec<String>) -> Vec<String> {
        let row = Row::new(1, values);
        let texts = texts.iter().map(|text| PlaceholderText::new(text, &self.sources).fill(&row));
        self.command.fill(&row).into_iter().chain(texts).collect()
    }

    /// Returns whether a text has placeholders.
    fn fills(&self, text: &str) -> bool {
        PlaceholderText::new(text, &self.sources).has_placeholders()
    }
}

/// Converts an error to an exception, rewording it to use Python's term "parameter" instead of
/// "column".
pub fn to_exception(error: InvalidArguments) -> PyErr {
    if let InvalidArguments::Misspelt { text, column } = &error {
        return value_error(format!("{{{text}}} is not a parameter; did you mean {{{column}}}?"));
    }
    if let InvalidArguments::NoColumn { written, columns } = &error {
        // Raise `TypeError`, as Python does for a missing keyword argument.
        return PyTypeError::new_err(format!("{written} is not a parameter; {columns}"));
    }
    value_error(error.to_string())
}
