//! Expands placeholders such as `{seed}` in the command of a `muster.map` call, using the same
//! rules as the command line.

use muster_describe::arguments::{
    ArgumentSources, Column, CommandPattern, Group, InvalidArguments, PlaceholderText, Row, Shell,
    check_notation,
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
    pub command: CommandPattern,
    is_line: bool,
}

/// A shell command or a list of arguments.
#[derive(FromPyObject, IntoPyObject)]
pub enum CommandText {
    Line(String),
    Words(Vec<String>),
}

#[pymethods]
impl Pattern {
    /// Parses a command. `names` are the parameter names. `formats` are formatted placeholders such
    /// as `t:.2f`, whose values follow the parameter values. `shell` is the `shell` option.
    #[new]
    #[pyo3(signature = (command, names, formats = Vec::new(), shell = None))]
    fn new(
        command: CommandText,
        names: Vec<String>,
        formats: Vec<String>,
        shell: Option<&str>,
    ) -> PyResult<Pattern> {
        let column = |name| Column::Listed { name: Some(name), values: Vec::new() };
        let columns = names.into_iter().map(column).collect();
        let sources = ArgumentSources::new(vec![Group::of(columns)]);
        let mut sources = sources.map_err(|error| value_error(error.to_string()))?;
        sources.derive(formats, Vec::new());
        let shell = shell.map(Shell::parse).transpose().map_err(value_error)?;
        let is_line = matches!(command, CommandText::Line(_));
        let command = match command {
            CommandText::Line(line) => {
                CommandPattern::shell_line(&line, shell.unwrap_or_default(), &sources)
            }
            CommandText::Words(arguments) => CommandPattern::new(&arguments, &sources),
        };
        Ok(Pattern { sources, command, is_line })
    }

    /// Checks the placeholders in the command and in option strings. Returns the warnings.
    fn check(&self, texts: Vec<String>) -> PyResult<Vec<String>> {
        let texts = texts.iter().map(|text| PlaceholderText::new(text, &self.sources));
        check_notation(&self.command, &Vec::from_iter(texts), &self.sources).map_err(to_exception)
    }

    /// Expands the command, keeping each value as one argument. `given` has the original values,
    /// and `values` may rename the files among them.
    fn fill(&self, number: u64, given: Vec<String>, values: Vec<String>) -> PyResult<CommandText> {
        let row = Row::new(number, given).renamed(values);
        self.command.check_values(std::iter::once(&row).cloned()).map_err(to_exception)?;
        let mut arguments = self.command.fill(&row);
        // For some shells, the values are passed as variables through `env`. The command line alone
        // would lose them, so in that case return the whole argument list.
        if self.is_line && arguments[0] != "env" {
            return Ok(CommandText::Line(arguments.pop().unwrap_or_default()));
        }
        Ok(CommandText::Words(arguments))
    }

    /// Expands the placeholders in a string other than the command.
    fn fill_text(&self, text: &str, number: u64, values: Vec<String>) -> String {
        PlaceholderText::new(text, &self.sources).fill(&Row::new(number, values))
    }

    /// Returns whether a text has placeholders.
    fn fills(&self, text: &str) -> bool {
        PlaceholderText::new(text, &self.sources).has_placeholders()
    }
}

/// Converts an error to an exception, rewording it to use Python's term "parameter" instead of
/// "column".
fn to_exception(error: InvalidArguments) -> PyErr {
    if let InvalidArguments::Misspelt { text, column } = &error {
        return value_error(format!("{{{text}}} is not a parameter; did you mean {{{column}}}?"));
    }
    if let InvalidArguments::NoColumn { written, columns } = &error {
        // Raise `TypeError`, as Python does for a missing keyword argument.
        return PyTypeError::new_err(format!("{written} is not a parameter; {columns}"));
    }
    value_error(error.to_string())
}
