//! Option values that hold arguments for another program, such as `--batch-options`.

use std::str::FromStr;

/// Arguments that the user wrote as one string, quoted as in a shell.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuotedWords {
    /// The string as written.
    pub text: String,
    pub words: Vec<String>,
}

/// A text cannot be split into arguments.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("a quote is not closed, or the text ends with a backslash")]
pub struct UnclosedQuote;

impl FromStr for QuotedWords {
    type Err = UnclosedQuote;

    fn from_str(text: &str) -> Result<Self, UnclosedQuote> {
        Ok(Self { text: text.to_owned(), words: shlex::split(text).ok_or(UnclosedQuote)? })
    }
}
