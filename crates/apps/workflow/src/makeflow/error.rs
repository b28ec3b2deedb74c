//! Syntax errors in a workflow, with their positions.

use std::fmt;

/// An error in a workflow's text, with its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyntaxError {
    /// The line number, starting at 1.
    pub line: usize,
    /// The column in characters, starting at 1.
    pub column: usize,
    /// The offending line, shortened if it is long.
    pub text: String,
    /// What is wrong, in one sentence.
    pub message: String,
    /// Whether the text is valid but exceeds one of the [limits](super::limits).
    pub is_over_limit: bool,
}

/// An error whose position in the text is not known yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Problem {
    /// See [`SyntaxError::message`].
    pub message: String,
    /// See [`SyntaxError::is_over_limit`].
    pub is_over_limit: bool,
}

impl Problem {
    /// Prefixes the message with a file name or a location in a file.
    pub(super) fn in_file(self, location: &str) -> Problem {
        let message = format!("{location}: {}", self.message);
        Problem { message, ..self }
    }
}

impl From<String> for Problem {
    fn from(message: String) -> Problem {
        Problem { message, is_over_limit: false }
    }
}

impl From<SyntaxError> for Problem {
    fn from(error: SyntaxError) -> Problem {
        Problem { message: error.message, is_over_limit: error.is_over_limit }
    }
}

impl From<&str> for Problem {
    fn from(message: &str) -> Problem {
        message.to_owned().into()
    }
}

impl SyntaxError {
    /// Creates an error at byte `offset` of `text`.
    pub fn at(text: &str, offset: usize, problem: impl Into<Problem>) -> SyntaxError {
        let Problem { message, is_over_limit } = problem.into();
        let offset = text.floor_char_boundary(offset);
        let start = text[..offset].rfind('\n').map_or(0, |end| end + 1);
        let line = text[start..].lines().next().unwrap_or_default();
        let column = text[start..offset].chars().count();
        // Show only the part around the error, because a generated line may be extremely long.
        let first = column.saturating_sub(EXCERPT_CHARS_MAX / 2);
        let excerpt: String = line.chars().skip(first).take(EXCERPT_CHARS_MAX).collect();
        SyntaxError {
            line: text[..start].matches('\n').count() + 1,
            column: column + 1,
            text: excerpt,
            message,
            is_over_limit,
        }
    }
}

impl std::error::Error for SyntaxError {}

/// Displays `line 3, column 7: MESSAGE`, followed by the source line with a caret under the error.
impl fmt::Display for SyntaxError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SyntaxError { line, column, text, message, .. } = self;
        write!(f, "line {line}, column {column}: {message}")?;
        if text.trim().is_empty() {
            return Ok(());
        }
        let indent = (column - 1).min(EXCERPT_CHARS_MAX / 2);
        // Keep tabs in the padding, so that the caret lines up.
        let to_padding = |c: char| if c == '\t' { '\t' } else { ' ' };
        let padding: String = text.chars().take(indent).map(to_padding).collect();
        write!(f, "\n  {text}\n  {padding}^")
    }
}

/// Maximum number of characters of the source line to show.
const EXCERPT_CHARS_MAX: usize = 100;
