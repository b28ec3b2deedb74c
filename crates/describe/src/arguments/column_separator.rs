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

    /// Returns the separator to use for these entries, and an optional warning. If every entry
    /// contains the separator's exact text, for example ` | `, the text is matched literally
    /// instead of as a regular expression.
    pub fn for_entries(&self, entries: &[String]) -> (ColumnSeparator, Option<String>) {
        let literal = ColumnSeparator::literal(&self.text);
        let is_in_every_entry = entries.iter().all(|entry| entry.contains(&self.text));
        // A separator that ends in a quantifier stays a pattern. For example, ` +` means "one or
        // more spaces" even in the entry `a  +1.5`.
        if self.pattern.is_none() || !is_in_every_entry || self.text.ends_with(['+', '*']) {
            return (self.clone(), None);
        }
        let splits_differently =
            entries.iter().any(|entry| self.split(entry) != literal.split(entry));
        let warning = format!(
            "--colsep '{}' is taken as text, because every entry contains it; GNU parallel takes \
             it as a pattern. '{}' is the pattern for this text",
            self.text,
            regex_lite::escape(&self.text)
        );
        (literal, splits_differently.then_some(warning))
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
    pub(super) fn find(&self, text: &str) -> Option<(usize, usize)> {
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
