//! Reports an error or a warning where Muster would interpret a command differently from GNU
//! parallel.
//!
//! A command takes each task's arguments through placeholders: `{}`, a position such as `{2}`, or
//! the name of a table column, such as `{seed}`. Other braces stay in the command as text. If they
//! may have been meant as a placeholder, the parser records a `Doubt`, which is judged here.

use muster_proto::text::quantity::counted;
use muster_proto::text::script::{Word, WordPart};

use super::braces::Doubt;
use super::command_pattern::{CommandPattern, PatternWord};
use super::error::InvalidArguments;
use super::placeholders::{Piece, Placeholder, PlaceholderText};
use super::sources::ArgumentSources;

/// Checks the placeholders in a command and in its option values, and returns any warnings.
///
/// # Errors
/// Fails if braces are clearly meant as a placeholder but cannot be filled.
pub fn check_notation(
    command: &CommandPattern,
    options: &[PlaceholderText],
    sources: &ArgumentSources,
) -> Result<Vec<String>, InvalidArguments> {
    let user_words = command.words.iter().filter(|_| !command.appends_arguments);
    let texts = user_words.map(|word| &word.text).chain(options);
    let mut placeholders = texts.flat_map(PlaceholderText::placeholders);
    let mut checker = NotationChecker {
        sources,
        uses_arguments: placeholders
            .any(|placeholder| matches!(placeholder, Placeholder::Argument(..))),
        warnings: Vec::new(),
    };
    for word in &command.words {
        checker.check_braces(&word.text, &split_into_words(word))?;
        checker.check_several_values(word);
    }
    for text in options {
        checker.check_braces(text, &[with_empty_braces(text)])?;
    }
    checker.check_operators(command);
    Ok(checker.warnings)
}

struct NotationChecker<'a> {
    sources: &'a ArgumentSources,
    /// Whether any placeholder stands for an argument.
    uses_arguments: bool,
    warnings: Vec<String>,
}

impl NotationChecker<'_> {
    fn warn(&mut self, warning: String) {
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    /// Checks the braces in `text` that are not replaced. `words` is the same text split into
    /// words.
    fn check_braces(
        &mut self,
        text: &PlaceholderText,
        words: &[String],
    ) -> Result<(), InvalidArguments> {
        for (braces, doubt) in text.doubts() {
            let written = braces.clone();
            let width = self.sources.width();
            let is_whole_word = words.contains(braces);
            match doubt {
                Doubt::Perl => return Err(InvalidArguments::Perl(written)),
                Doubt::UnsupportedForm => return Err(InvalidArguments::UnsupportedForm(written)),
                Doubt::Position if is_whole_word || braces.starts_with("{=") => {
                    return Err(InvalidArguments::NoPosition { written, width });
                }
                Doubt::Position => self.warn(format!(
                    "{braces} is not replaced, because a task has only {arguments}",
                    arguments = counted(width, "argument")
                )),
                // Warn only if the braces are a whole word or a file suffix such as `{%.fq}` or
                // `{%_R1.fq}`. Anything else may be another language's format string or template.
                Doubt::NeedsPlus if is_whole_word || is_file_suffix(braces) => self.warn(format!(
                    "{braces} is not replaced; with --plus it is a placeholder"
                )),
                Doubt::NeedsPlus => {}
                Doubt::Name(name) => self.check_name(braces, name, words)?,
                Doubt::Repetition => self.warn(format!(
                    "{braces} follows a character class in a regular expression, so it is not replaced; \
                     write {{={}=}} for the argument",
                    braces.trim_matches(['{', '}'])
                )),
                Doubt::Variable(index) => self.check_variable(*index, words),
                Doubt::Format => self.warn(format!(
                    "{braces} is not replaced: only Python formats the values of columns"
                )),
            }
        }
        Ok(())
    }

    /// Checks a `{name}` that matches no column.
    fn check_name(
        &mut self,
        braces: &str,
        name: &str,
        words: &[String],
    ) -> Result<(), InvalidArguments> {
        if let Some(column) = self.sources.closest_column_name(name) {
            let text = braces.trim_matches(['{', '}']).to_owned();
            let column = column.to_owned();
            return Err(InvalidArguments::Misspelt { text, column });
        }
        let columns = self.sources.describe_columns();
        if !self.uses_arguments {
            let written = braces.to_owned();
            return Err(InvalidArguments::NoColumn { written, columns });
        }
        // Warn only if the braces are part of a path-like word. In other languages' code, braces
        // have spaces, quotes or parentheses around them.
        let is_path = |word: &String| {
            let is_plain =
                |character: char| character.is_alphanumeric() || "_-./=:,+{}".contains(character);
            word.contains(braces) && word.replace(braces, "").chars().all(is_plain)
        };
        if words.iter().any(is_path) {
            self.warn(format!("{braces} is not a column, so it is not replaced; {columns}"));
        }
        Ok(())
    }

    /// Warns about `${name}` if `name` is a column and the script does not set a variable of that
    /// name.
    fn check_variable(&mut self, column: usize, words: &[String]) {
        let name = self.sources.name_of(column).unwrap_or_default();
        let assignment = format!("{name}=");
        if !words.iter().any(|word| word.starts_with(&assignment) || word == name) {
            self.warn(format!(
                "${{{name}}} is a shell variable, so it is not replaced; {{{name}}} is the column"
            ));
        }
    }

    /// Warns if a placeholder with several values is part of a longer word. For example, with the
    /// values `a` and `b`, Muster expands `--in={}` to one word, and GNU parallel to two.
    fn check_several_values(&mut self, word: &PatternWord) {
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
        let needs_warning = (word.script.is_none() || self.sources.has_several_combinations())
            && (0..pieces.len()).filter(has_several_values).any(is_inside_word);
        if needs_warning {
            self.warn(
                "{} expands to several values inside a longer argument, which GNU parallel would split or repeat; write {1}, {2} and so on"
                    .to_owned(),
            );
        }
    }

    /// Warns if a program's argument contains a shell operator or shell quotes.
    fn check_operators(&mut self, command: &CommandPattern) {
        let words = command.words.iter().take_while(|word| word.script.is_none());
        let words: Vec<String> = words.map(|word| with_empty_braces(&word.text)).collect();
        for (index, word) in words.iter().enumerate().skip(1) {
            let ends_find_exec =
                word == ";" && words[..index].iter().any(|earlier| earlier.starts_with("-exec"));
            if let Some(operator) = find_operator(word).filter(|_| !ends_find_exec) {
                self.warn(format!(
                    "'{operator}' is an argument of {}, and no shell reads it; to use it as an \
                     operator, put the whole command in one pair of quotes",
                    words[0]
                ));
            } else if word.len() > 2 && word.starts_with('\'') && word.ends_with('\'') {
                self.warn(format!(
                    "{} gets {word} with these quotes, because only a command in one quoted string runs in a shell",
                    words[0]
                ));
            }
        }
    }
}

/// Finds a shell operator in `word`. The operator must stand alone, or in a position that is
/// typical of GNU parallel commands, as in `>{}.out` and `{};`. In other positions, the same
/// characters are assumed to be part of a pattern or of code.
fn find_operator(word: &str) -> Option<&'static str> {
    const OPERATORS: [&str; 17] = [
        "2>&1", ">&2", "&>>", "2>>", "<<<", "&>", "2>", "1>", ">>", "||", "&&", "|&", ">", "<",
        "|", ";", "&",
    ];
    OPERATORS.into_iter().find(|operator| {
        let Some((before, after)) = word.split_once(operator) else {
            return false;
        };
        let is_redirection = operator.ends_with(['>', '<']);
        let has_target = is_redirection && (after.starts_with("{}") || after.starts_with("/dev/"));
        let is_path = |character: char| character.is_alphanumeric() || "_-./{}".contains(character);
        if before.is_empty() {
            // For example `|`, `| sort` or `>{}.out`.
            after.is_empty() || after.starts_with(' ') || has_target && !after.contains('>')
        } else if after.is_empty() {
            // For example `{};`.
            matches!(*operator, ";" | "&&") && before.chars().all(is_path)
        } else {
            // For example `{}>{}.out` or `{}|sort`.
            let is_command = *operator != "&" && after.starts_with(char::is_alphabetic);
            before == "{}" && (has_target || is_command)
        }
    })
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
fn with_empty_braces(text: &PlaceholderText) -> String {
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
