//! An option value that can differ between tasks, such as `--memory {gigabytes}G`. Placeholders are
//! expanded from each task's row of arguments.

use std::fmt::Display;

/// Either a fixed value or a template with placeholders.
#[derive(Clone, Debug)]
pub enum RowValue<T> {
    /// The same value for every task.
    Fixed(T),
    /// Text whose placeholders are expanded for each row.
    Template(String),
}

impl<T: Copy> RowValue<T> {
    /// Wraps `parse`, so that text containing `{` is kept as a template instead of being parsed.
    pub fn parser<E: Display>(
        parse: fn(&str) -> Result<T, E>,
    ) -> impl Fn(&str) -> Result<RowValue<T>, String> + Clone {
        move |text| {
            if text.contains('{') {
                return Ok(RowValue::Template(text.to_owned()));
            }
            parse(text).map(RowValue::Fixed).map_err(|error| error.to_string())
        }
    }

    /// Returns the value if it is the same for all tasks.
    pub fn fixed(&self) -> Option<T> {
        match self {
            RowValue::Fixed(value) => Some(*value),
            RowValue::Template(_) => None,
        }
    }

    /// Returns the text, if it has placeholders.
    pub fn text(&self) -> Option<&str> {
        match self {
            RowValue::Fixed(_) => None,
            RowValue::Template(text) => Some(text),
        }
    }
}
