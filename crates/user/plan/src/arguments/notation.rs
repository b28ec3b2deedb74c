//! Refuses braces that Muster would interpret differently from GNU parallel, or from what the user
//! probably meant.
//!
//! A command takes each task's arguments through placeholders: `{}`, a position such as `{2}`, or
//! the name of a table column, such as `{seed}`. Other braces stay in the command as text. If they
//! may have been meant as a placeholder, the parser records a `Doubt`, which is judged here.

use muster_proto::text::script::{Word, WordPart};

use super::braces::Doubt;
use super::command_pattern::{CommandPattern, PatternWord};
use super::error::InvalidArguments;
use super::placeholders::{Piece, PlaceholderText};
use super::sources::ArgumentSources;

/// Checks the placeholders in a command and in its option values. `is_set` tells whether the tasks
/// have an environment variable.
///
/// # Errors
/// Fails if braces look like a placeholder but are not replaced.
pub fn check_notation(
    command: &CommandPattern,
    options: &[PlaceholderText],
    sources: &ArgumentSources,
    is_set: &dyn Fn(&str) -> bool,
) -> Result<(), InvalidArguments> {
    let user_words = command.words.iter().filter(|_| !command.appends_arguments);
    let mut texts = user_words.map(|word| &word.text).chain(options);
    let uses_names = texts.clone().any(|text| text.has_name);
    let uses_arguments = texts.any(|text| text.used_positions().next().is_some());
    let checker = NotationChecker { sources, uses_arguments, uses_names, is_set };
    for word in &command.words {
        checker.check_braces(&word.text, &split_into_words(word))?;
        checker.check_several_values(word)?;
    }
    options.iter().try_for_each(|text| checker.check_braces(text, &[with_empty_braces(text)]))
}

struct NotationChecker<'a> {
    sources: &'a ArgumentSources,
    /// Whether any placeholder stands for an argument.
    uses_arguments: bool,
    uses_names: bool,
    is_set: &'a dyn Fn(&str) -> bool,
}

impl NotationChecker<'_> {
    /// Checks the braces in `text` that are not replaced. `words` is the same text split into
    /// words.
    fn check_braces(
        &self,
        text: &PlaceholderText,
        words: &[String],
    ) -> Result<(), InvalidArguments> {
        let mut errors =
            text.doubts().filter_map(|(braces, doubt)| self.judge(braces, doubt, words));
        errors.next().map_or(Ok(()), Err)
    }

    fn judge(&self, braces: &str, doubt: &Doubt, words: &[String]) -> Option<InvalidArguments> {
        let written = braces.to_owned();
        let content = braces.trim_matches(['{', '}']).to_owned();
        let is_a_word = |text: &str| words.iter().any(|word| word == text);
        match doubt {
            Doubt::Perl => Some(InvalidArguments::Perl(written)),
            Doubt::UnsupportedForm => Some(InvalidArguments::UnsupportedForm(written)),
            Doubt::Position => {
                Some(InvalidArguments::NoPosition { written, width: self.sources.width() })
            }
            // Anything but a whole word or a file suffix, such as `{%.fq}`, may be another
            // language's format string or template.
            Doubt::NeedsPlus => (is_a_word(braces) || is_file_suffix(braces))
                .then_some(InvalidArguments::NeedsPlus(written)),
            Doubt::Name(name) => self.judge_name(braces, name, words),
            // Beside the names of columns, `[0-9]{2}` is not meant as a position.
            Doubt::Repetition => {
                (!self.uses_names).then_some(InvalidArguments::Repetition(content))
            }
            Doubt::Variable => {
                let assignment = format!("{content}=");
                let is_assigned = words.iter().any(|word| word.starts_with(&assignment));
                let is_set = is_assigned || is_a_word(&content) || (self.is_set)(&content);
                (!is_set).then_some(InvalidArguments::Variable(content))
            }
            Doubt::Format => Some(InvalidArguments::Format(written)),
        }
    }

    /// Judges a `{name}` that matches no column.
    fn judge_name(&self, braces: &str, name: &str, words: &[String]) -> Option<InvalidArguments> {
        if let Some(column) = self.sources.closest_column_name(name) {
            let text = braces.trim_matches(['{', '}']).to_owned();
            return Some(InvalidArguments::Misspelt { text, column: column.to_owned() });
        }
        // In other languages' code, braces have spaces, quotes or parentheses around them.
        let is_path = |word: &String| {
            let is_plain =
                |character: char| character.is_alphanumeric() || "_-./=:,+{}".contains(character);
            word.contains(braces) && word.replace(braces, "").chars().all(is_plain)
        };
        (!self.uses_arguments || words.iter().any(is_path)).then(|| InvalidArguments::NoColumn {
            written: braces.to_owned(),
            columns: self.sources.describe_columns(),
        })
    }

    /// Refuses a placeholder with several values inside a longer word. With the values `a` and `b`,
    /// `--in={}` would be one word, and GNU parallel makes it two.
    fn check_several_values(&self, word: &PatternWord) -> Result<(), InvalidArguments> {
        let pieces = &word.text.pieces;
        let is_blank = |character: char| word.script.is_some() && character.is_whitespace();
        let is_inside_word = |index: usize| {
            let before = index.checked_sub(1).map(|index| &pieces[index]);
            before.is_some_and(
                |piece| !matches!(piece, Piece::Text(text) if text.ends_with(is_blank)),
            ) || (pieces.get(index + 1)).is_some_and(
                |piece| !matches!(piece, Piece::Text(text) if text.starts_with(is_blank)),
            )
        };
        let has_several_values = |index: &usize| matches!(&pieces[*index], Piece::Placeholder(placeholder) if placeholder.has_several_values());
        // In a shell script, the shell splits `--in=a b`, so both tools agree. The exception is
        // `-N` (several combinations per task), where GNU parallel writes `--in=a --in=b`.
        let differs = (word.script.is_none() || self.sources.has_several_combinations())
            && (0..pieces.len()).filter(has_several_values).any(is_inside_word);
        if differs { Err(InvalidArguments::SeveralValues) } else { Ok(()) }
    }
}

/// Splits a script into its shell words, with `{}` for each placeholder. Any other argument is
/// returned as a single word.
fn split_into_words(word: &PatternWord) -> Vec<String> {
    let text_of = |word: &Word| {
        let text = |part: &WordPart| match part {
            WordPart::Bare(character) | WordPart::Quoted(character) => character.to_string(),
            WordPart::Placeholder(_) => "{}".to_owned(),
        };
        word.parts.iter().map(text).collect()
    };
    match &word.script {
        Some(script) => script.words.iter().map(text_of).collect(),
        None => vec![with_empty_braces(&word.text)],
    }
}

/// Renders `text` with `{}` in place of each placeholder.
pub(super) fn with_empty_braces(text: &PlaceholderText) -> String {
    let outline = |piece: &Piece| match piece {
        Piece::Text(literal) => literal.clone(),
        Piece::Placeholder(_) => "{}".to_owned(),
    };
    text.pieces.iter().map(outline).collect()
}

/// Returns whether `braces` looks like `{%SUFFIX}` with a file name suffix.
fn is_file_suffix(braces: &str) -> bool {
    let extension = braces.rsplit_once('.').map(|(_, extension)| extension);
    (braces.starts_with("{%.") || braces.starts_with("{%_"))
        && extension.is_some_and(|extension| {
            extension.starts_with(char::is_alphabetic) && extension.len() > 2
        })
}
