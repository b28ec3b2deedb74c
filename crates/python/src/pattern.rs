//! Commands and texts with placeholders, which the parameters of `muster.map` fill as the command line fills them.

use muster_client::arguments::{
    ArgumentSources, Column, CommandPattern, Group, PlaceholderText, Row, find_misspelt,
};
use pyo3::prelude::*;

use crate::errors::value_error;

/// A command with placeholders for named parameters.
#[pyclass(frozen, module = "muster._core")]
#[derive(Debug)]
pub struct Pattern {
    sources: ArgumentSources,
    command: Command,
}

#[derive(Debug)]
enum Command {
    /// A line for a shell, and what it is if it has placeholders.
    Line(String, Option<CommandPattern>),
    /// Words, likewise.
    Words(Vec<String>, Option<CommandPattern>),
}

/// A line for a shell, or words.
#[derive(FromPyObject, IntoPyObject)]
pub enum CommandText {
    Line(String),
    Words(Vec<String>),
}

#[pymethods]
impl Pattern {
    /// Parses a command. `names` are those of the parameters.
    #[new]
    fn new(command: CommandText, names: Vec<String>) -> PyResult<Pattern> {
        let column = |name| Column::Listed {
            name: Some(name),
            values: Vec::new(),
        };
        let columns = names.into_iter().map(column).collect();
        let sources = ArgumentSources::new(vec![Group::of(columns)]);
        let sources = sources.map_err(|error| value_error(error.to_string()))?;
        let command = match command {
            CommandText::Line(line) => {
                let has_any = has_placeholders(&line, &sources)?;
                let pattern = has_any.then(|| CommandPattern::shell_line(&line, &sources));
                Command::Line(line, pattern)
            }
            CommandText::Words(words) => {
                let mut has_any = false;
                for word in &words {
                    has_any |= has_placeholders(word, &sources)?;
                }
                let pattern = has_any.then(|| CommandPattern::new(&words, &sources));
                Command::Words(words, pattern)
            }
        };
        Ok(Pattern { sources, command })
    }

    /// Returns the command with these values, of which each stays one word.
    fn fill(&self, number: u64, values: Vec<String>) -> CommandText {
        let row = Row { number, values };
        match &self.command {
            Command::Line(line, None) => CommandText::Line(line.clone()),
            Command::Line(_, Some(pattern)) => {
                CommandText::Line(pattern.fill(&row).pop().unwrap_or_default())
            }
            Command::Words(words, None) => CommandText::Words(words.clone()),
            Command::Words(_, Some(pattern)) => CommandText::Words(pattern.fill(&row)),
        }
    }

    /// Returns another text with these values.
    fn fill_text(&self, text: &str, number: u64, values: Vec<String>) -> String {
        PlaceholderText::new(text, &self.sources).fill(&Row { number, values })
    }

    /// Returns whether a text has placeholders.
    fn fills(&self, text: &str) -> PyResult<bool> {
        has_placeholders(text, &self.sources)
    }
}

/// Returns whether a text has placeholders.
///
/// # Errors
/// The name of a parameter is misspelt.
fn has_placeholders(text: &str, sources: &ArgumentSources) -> PyResult<bool> {
    if let Some((inside, name)) = find_misspelt(text, sources) {
        return Err(value_error(format!(
            "{{{inside}}} is no parameter; there is {{{name}}}"
        )));
    }
    Ok(PlaceholderText::new(text, sources).has_placeholders())
}
