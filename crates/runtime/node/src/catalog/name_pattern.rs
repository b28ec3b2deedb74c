//! Patterns for project names.

use std::str::FromStr;

use regex_lite::Regex;

/// A regular expression that must match a whole name.
#[derive(Clone, Debug)]
pub struct NamePattern(Regex);

/// The text is not a regular expression.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidNamePattern(#[from] regex_lite::Error);

impl NamePattern {
    /// Returns a pattern that matches every name.
    pub fn match_all() -> NamePattern {
        ".*".parse().expect("this expression is well-formed")
    }

    /// Returns whether `name` matches.
    pub fn matches(&self, name: &str) -> bool {
        self.0.is_match(name)
    }
}

impl FromStr for NamePattern {
    type Err = InvalidNamePattern;

    fn from_str(text: &str) -> Result<NamePattern, InvalidNamePattern> {
        // Compile the text on its own first, because an unbalanced parenthesis could close the
        // group added below.
        Regex::new(text)?;
        Ok(NamePattern(Regex::new(&format!("^(?:{text})$"))?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_must_match_the_whole_name() {
        let names: NamePattern = "fold|folding-.*".parse().expect("an expression");
        assert!(names.matches("fold"));
        assert!(names.matches("folding-1"));
        assert!(!names.matches("folding"));
        assert!(!names.matches("unfold"));
        assert!("a)(b".parse::<NamePattern>().is_err());
        assert!(NamePattern::match_all().matches("anything"));
    }
}
