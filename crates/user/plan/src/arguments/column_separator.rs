//! Parses `--colsep` and splits list entries into columns. As in GNU parallel, the separator is a
//! regular expression, except that a single character is matched literally.

use regex_lite::Regex;

use super::edit::compile;

/// The separator between the arguments in one list entry.
#[derive(Clone, Debug)]
pub struct ColumnSeparator {
    /// The separator as typed, with `\t` replaced by a tab.
    text: String,
    /// `None` if the text is matched literally.
    pattern: Option<Regex>,
}

impl ColumnSeparator {
    /// Parses the value of `--colsep`.
    ///
    /// # Errors
    /// Fails if the separator is empty, or is a pattern that Muster cannot match as Perl does.
    pub fn parse(input: &str) -> Result<ColumnSeparator, String> {
        let text = input.replace("\\t", "\t");
        if text.is_empty() {
            return Err(
                "expected a character such as , or \\t, or a pattern such as ' +'".to_owned()
            );
        }
        if text.chars().count() == 1 || regex_lite::escape(&text) == text {
            return Ok(ColumnSeparator::literal(&text));
        }
        let pattern = compile(input);
        if pattern.is_none() && (text.contains('\\') || text.contains("(?")) {
            return Err("Muster cannot match this pattern as Perl does".to_owned());
        }
        // Match the text literally if it does not compile, such as `**`, or matches the empty
        // string, such as `||`. A valid pattern that ends in `*`, such as ` *`, stays a pattern.
        let pattern = pattern.filter(|pattern| !pattern.is_match("") || text.ends_with('*'));
        Ok(ColumnSeparator { text, pattern })
    }

    /// Creates a separator that is matched literally.
    pub(super) fn literal(text: &str) -> ColumnSeparator {
        let text = text.to_owned();
        let pattern = None;
        ColumnSeparator { text, pattern }
    }

    /// Returns the separator to use for these entries. If every entry contains the separator's exact
    /// text, for example ` | `, the text is matched literally instead of as a regular expression.
    pub(super) fn for_entries(&self, entries: &[String]) -> ColumnSeparator {
        // A separator that ends in a quantifier stays a pattern. For example, ` +` means "one or
        // more spaces" even in the entry `a  +1.5`.
        let is_literal = !self.text.ends_with(['+', '*'])
            && entries.iter().all(|entry| entry.contains(&self.text));
        if is_literal { ColumnSeparator::literal(&self.text) } else { self.clone() }
    }

    /// Returns whether the separator stands for any number of spaces and tabs in a table.
    pub(super) fn is_blanks(&self) -> bool {
        [" ", " +", " *", r"\s+", r"\s*"].contains(&self.text.as_str())
    }

    /// Returns the regular expression that matches the separator in a table.
    pub(super) fn to_pattern(&self) -> String {
        match &self.pattern {
            _ if self.is_blanks() => "[ \t]+".to_owned(),
            Some(pattern) => pattern.as_str().to_owned(),
            None => regex_lite::escape(&self.text),
        }
    }

    /// Splits an entry, and trims the whitespace around its parts.
    pub(super) fn split<'a>(&self, entry: &'a str) -> Vec<&'a str> {
        let mut parts = Vec::new();
        let mut rest = entry;
        while let Some((start, end)) = self.find(rest) {
            parts.push(rest[..start].trim_ascii());
            rest = &rest[end..];
        }
        parts.push(rest.trim_ascii());
        parts
    }

    /// Returns the start and the end of the first separator in a text.
    fn find(&self, text: &str) -> Option<(usize, usize)> {
        let Some(pattern) = &self.pattern else {
            return text.find(&self.text).map(|offset| (offset, offset + self.text.len()));
        };
        let found = pattern.find_iter(text).find(|found| !found.is_empty())?;
        Some((found.start(), found.end()))
    }

    /// Returns whether a string contains the separator.
    pub fn is_in(&self, text: &str) -> bool {
        self.find(text).is_some()
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }
}
