//! An option value with placeholders, which are expanded for each row of arguments.

use std::fmt::Display;

/// A value for all tasks, or a text with placeholders.
#[derive(Clone, Debug)]
pub enum RowValue<T> {
    /// The value of every task.
    Fixed(T),
    /// Text whose placeholders are expanded for each row.
    Filled(String),
}

impl<T: Copy> RowValue<T> {
    /// Returns a parser that leaves texts without braces to `parse`.
    pub fn parser<E: Display>(
        parse: fn(&str) -> Result<T, E>,
    ) -> impl Fn(&str) -> Result<RowValue<T>, String> + Clone {
        move |text| {
            if text.contains('{') {
                return Ok(RowValue::Filled(text.to_owned()));
            }
            parse(text)
                .map(RowValue::Fixed)
                .map_err(|error| error.to_string())
        }
    }

    /// Returns the value if it is the same for all tasks.
    pub fn fixed(&self) -> Option<T> {
        match self {
            RowValue::Fixed(value) => Some(*value),
            RowValue::Filled(_) => None,
        }
    }

    /// Returns the text, if it has placeholders.
    pub fn text(&self) -> Option<&str> {
        match self {
            RowValue::Fixed(_) => None,
            RowValue::Filled(text) => Some(text),
        }
    }
}
