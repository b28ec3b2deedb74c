//! Classifies a pair of braces in a command as a placeholder, as plain text, or as doubtful.
//!
//! Shells, awk and regexes use braces too. For example, `{2}` alone is a placeholder for a task's
//! second argument, but in `[0-9]{2}` it is probably a regex repetition.
//!
//! The arguments form a table, `sources`, with one row per task. A placeholder selects a column by
//! position or by name. The syntax follows GNU parallel, including the extra forms that its
//! `--plus` option enables.

use std::sync::Arc;

use super::argument_part::ArgumentPart;
use super::edit::Edit;
use super::placeholders::{Placeholder, PlaceholderText, Position};
use super::sources::{ArgumentSources, Column};

/// The meaning of a pair of braces.
pub(super) enum Braces {
    Placeholder(Placeholder),
    /// The braces are kept as text, although they look like a placeholder.
    Doubtful(Doubt),
    Text,
}

/// Why braces that are kept as text may have been meant as a placeholder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Doubt {
    /// `{= =}` with Perl code other than substitutions.
    Perl,
    /// A `--plus` placeholder that Muster does not support, or whose pattern it cannot compile.
    UnsupportedForm,
    /// A `--plus` placeholder, but `--plus` was not given.
    NeedsPlus,
    /// An argument position that is out of range.
    Position,
    /// An unknown column name, stored without any suffix such as `/.`.
    Name(String),
    /// A valid argument position directly after a character class, as in `[0-9]{2}`.
    Repetition,
    /// `${name}`, which is a shell variable, although a column has the same name.
    Variable,
    /// A column name with a Python-style format, as in `{name:.2f}`.
    Format,
}

/// Parses the braces at the start of `text`, and returns their meaning and length in bytes.
/// `before` is the text since the previous placeholder.
pub(super) fn read(before: &str, text: &str, sources: &ArgumentSources) -> (Braces, usize) {
    if let Some((content, _)) = text.strip_prefix("{=").and_then(|rest| rest.split_once("=}")) {
        // The delimiters `{=` and `=}` add 4 bytes.
        return (read_expression(content, sources), content.len() + 4);
    }
    let Some(end) = text[1..].find(['{', '}']).map(|index| index + 1) else {
        return (Braces::Text, 1);
    };
    if text[end..].starts_with('{') {
        return (Braces::Text, 1);
    }
    (read_plain(before, &text[1..end], sources), end + 1)
}

/// Parses the text between `{=` and `=}`.
fn read_expression(text: &str, sources: &ArgumentSources) -> Braces {
    let (name, rest) = text.split_once(' ').unwrap_or((text, ""));
    let (position, perl) = match sources.find(name) {
        Some(index) => (Some(Position::At(index)), rest),
        None => {
            let (number, rest) = split_number(text);
            (find_position(number, sources), rest)
        }
    };
    match (position, Edit::parse_perl(perl)) {
        (Some(position), Some(edit)) => edit_placeholder(position, edit),
        (None, Some(_)) => Braces::Doubtful(Doubt::Position),
        (_, None) => Braces::Doubtful(Doubt::Perl),
    }
}

/// Classifies `{content}`, for all forms except `{= =}`.
fn read_plain(before: &str, content: &str, sources: &ArgumentSources) -> Braces {
    let argument = |position, part| Braces::Placeholder(Placeholder::Argument(position, part));
    let (name, part) = ArgumentPart::split(content);
    let (_, after_number) = split_number(name);
    let is_position = after_number.is_empty();
    match content {
        "#" => return Braces::Placeholder(Placeholder::Number { digits: 1 }),
        "%" => return Braces::Placeholder(Placeholder::Slot),
        _ => {}
    }
    // `${name}` is a shell variable. `${}` and `${1}` are still placeholders, as in `awk '{print
    // ${}}'`.
    if before.ends_with('$') && !is_position {
        let is_column =
            sources.find(content).and_then(|index| sources.name_of(index)) == Some(content);
        return if is_column { Braces::Doubtful(Doubt::Variable) } else { Braces::Text };
    }
    // Try the whole text as a column name first, because a column may be called `a.b` or `2020`.
    if let Some(index) = sources.find(content) {
        return argument(Position::At(index), ArgumentPart::Whole);
    }
    if let Some(index) = sources.find(name) {
        return argument(Position::At(index), part);
    }
    if !is_position {
        return read_plus(content, sources).unwrap_or_else(|| read_name(before, name, sources));
    }
    let is_count = !content.is_empty() && content.bytes().all(|byte| byte.is_ascii_digit());
    match find_position(name, sources) {
        Some(_) if is_count && ends_with_class(before) => Braces::Doubtful(Doubt::Repetition),
        Some(position) => argument(position, part),
        None if is_count && is_repetition(before, content, sources) => Braces::Text,
        None => Braces::Doubtful(Doubt::Position),
    }
}

/// Parses a `--plus` placeholder, or returns `None` if the text is not one.
fn read_plus(content: &str, sources: &ArgumentSources) -> Option<Braces> {
    const UNSUPPORTED: [&str; 8] =
        ["choose_k", "uniq", "0%", "slot", "host", "sshlogin", "hgrp", "agrp"];
    let (number, form) = split_number(content);
    if !sources.has_plus() {
        // Without `--plus`, report only forms that start with `%`, `#` or `/`, such as `{%.gz}`.
        // Those that start with a comma or colon are common in shell and Python code.
        let has_plus_operator =
            form.starts_with(['%', '#', '/']) && !form.contains(char::is_whitespace);
        let is_plus_form = has_plus_operator
            && (Edit::parse_plus(form).is_some() || ["##", "0#"].contains(&content));
        return is_plus_form.then_some(Braces::Doubtful(Doubt::NeedsPlus));
    }
    // `{##}` is the number of tasks, and `{0#}` is the task's number padded to the same width.
    let total = sources.len_before_selection();
    Some(match content {
        "##" => Braces::Placeholder(Placeholder::Total(total)),
        "0#" => Braces::Placeholder(Placeholder::Number { digits: total.to_string().len() }),
        _ if UNSUPPORTED.contains(&content) => Braces::Doubtful(Doubt::UnsupportedForm),
        // `{1,2}` is a shell brace expansion or a regex repetition, not a placeholder.
        _ if !number.is_empty() && form.starts_with(',') => return None,
        _ => match (find_position(number, sources), Edit::parse_plus(form)) {
            (Some(position), Some(edit)) => edit_placeholder(position, edit),
            (None, Some(_)) => Braces::Doubtful(Doubt::Position),
            (_, None) if form.starts_with(['%', '#', '^']) || form.matches('/').count() > 1 => {
                Braces::Doubtful(Doubt::UnsupportedForm)
            }
            (_, None) => return None,
        },
    })
}

/// Decides whether braces that match no column look like a mistyped column name.
fn read_name(before: &str, name: &str, sources: &ArgumentSources) -> Braces {
    /// Statements that form a complete awk program, as in `{print}`.
    const STATEMENTS: [&str; 5] = ["print", "next", "exit", "getline", "nextfile"];
    if let Some((column_name, format)) = name.split_once(':')
        && sources.find(column_name).is_some()
        && format.ends_with(['d', 'e', 'f', 'g', 's'])
        && format.contains(|character: char| character.is_ascii_digit())
        && !format.contains(char::is_whitespace)
    {
        return Braces::Doubtful(Doubt::Format);
    }
    let is_name = name.starts_with(|first: char| first.is_alphabetic() || first == '_')
        && (name.chars())
            .all(|character| character.is_alphanumeric() || " _-.".contains(character))
        && !name.contains("..")
        && !STATEMENTS.contains(&name.split(' ').next().unwrap_or_default());
    // curl has `%{name}`, git has `@{name}` and `^{name}`, and TeX has `\command{name}`.
    let tex_command = before.rsplit_once('\\').map(|(_, command)| command);
    let is_other_syntax = before.ends_with(['%', '@', '^'])
        || tex_command
            .is_some_and(|command| command.len() > 1 && command.chars().all(char::is_alphabetic));
    if is_name && !is_other_syntax && sources.has_table() {
        Braces::Doubtful(Doubt::Name(name.to_owned()))
    } else {
        Braces::Text
    }
}

fn edit_placeholder(position: Position, edit: Edit) -> Braces {
    let part = ArgumentPart::Edited(Arc::new(edit));
    Braces::Placeholder(Placeholder::Argument(position, part))
}

/// Splits `text` into a leading integer, which may be empty, and the rest.
fn split_number(text: &str) -> (&str, &str) {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let rest = unsigned.trim_start_matches(|character: char| character.is_ascii_digit());
    let has_digits = rest.len() < unsigned.len();
    text.split_at(if has_digits { text.len() - rest.len() } else { 0 })
}

/// Converts a placeholder's number to a position: `1` is the first argument, `-1` is the last, and
/// an empty number means all arguments.
fn find_position(number: &str, sources: &ArgumentSources) -> Option<Position> {
    if number.is_empty() {
        return Some(Position::All(sources.width()));
    }
    let count = number.trim_start_matches('-').parse::<usize>().ok();
    let count = count.filter(|count| (1..=sources.width()).contains(count))?;
    Some(if number.starts_with('-') {
        Position::FromEnd(sources.width(), count)
    } else {
        Position::At(count - 1)
    })
}

/// Returns whether `text` ends with a regex character class, such as `[0-9]` or `\d`.
fn ends_with_class(text: &str) -> bool {
    const RANGES: [&str; 7] = ["0-9", "1-9", "a-z", "A-Z", "a-f", "A-F", ":]"];
    let class = text.strip_suffix(']').and_then(|rest| rest.rsplit_once('['));
    class.is_some_and(|(_, class)| RANGES.iter().any(|range| class.contains(range)))
        || [r"\d", r"\w"].iter().any(|class| text.ends_with(class))
}

/// Whether a number that is not a valid position is a repetition count, as in `(ab){3}` or `A{10}`.
fn is_repetition(before: &str, count: &str, sources: &ArgumentSources) -> bool {
    // With two arguments, `file{3}` is more likely an off-by-one position than a repetition.
    let is_next_position = count.parse() == Ok(sources.width() + 1);
    before.ends_with([']', ')'])
        || ends_with_class(before)
        || before.ends_with(|last: char| last.is_alphanumeric() || last == '.') && !is_next_position
}

/// Joins the words of each `{= ... =}` that was typed without quotes, as GNU parallel does.
pub fn join_expressions(words: Vec<String>) -> Vec<String> {
    let last_closing_word = words.iter().rposition(|word| word.contains("=}"));
    let mut joined: Vec<String> = Vec::new();
    for (index, word) in words.into_iter().enumerate() {
        let has_unclosed_expression = |last: &str| {
            (last.rsplit_once("{="))
                .is_some_and(|(_, rest)| !rest.contains("=}") && !rest.starts_with('}'))
        };
        match joined.last_mut() {
            Some(last) if Some(index) <= last_closing_word && has_unclosed_expression(last) => {
                *last += &format!(" {word}")
            }
            Some(_) | None => joined.push(word),
        }
    }
    joined
}

/// Returns whether `text` would contain a placeholder if the command had a single unnamed argument
/// list. Unsupported Perl expressions count as placeholders too.
pub fn has_list_placeholder(text: &str, has_plus: bool) -> bool {
    let list = ArgumentSources::new(vec![Column::unnamed(Vec::new()).into()]);
    let mut list = list.unwrap_or_default();
    if has_plus {
        list.enable_plus();
    }
    let parsed = PlaceholderText::new(text, &list);
    parsed.has_placeholders() || parsed.doubts().any(|(_, doubt)| *doubt == Doubt::Perl)
}

/// Returns the names and positions that the braces of a text may refer to.
pub fn names_in_braces(text: &str) -> impl Iterator<Item = &str> {
    let opening_braces = text.match_indices('{');
    let opening_braces = opening_braces.filter(|(index, _)| !text[..*index].ends_with(['$', ']']));
    let contents =
        opening_braces.filter_map(|(index, _)| text[index + 1..].split(['{', '}']).next());
    contents.flat_map(|content| match content.strip_prefix('=') {
        Some(perl) => [perl.split(' ').next().unwrap_or(perl), split_number(perl).0],
        None => [content, ArgumentPart::split(content).0],
    })
}
