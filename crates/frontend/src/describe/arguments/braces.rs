//! Classifies a pair of braces as a placeholder, as another language's syntax, or as ambiguous.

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

/// The way in which braces that stay text resemble a placeholder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Doubt {
    /// `{= =}` with Perl code other than substitutions.
    Perl,
    /// A form of `--plus` that Muster lacks, or whose pattern it cannot compile.
    UnsupportedForm,
    /// A form of `--plus`, without that option.
    NeedsPlus,
    /// A position that no argument has.
    Position,
    /// A name that no column has, without a suffix such as `/.`.
    Name(String),
    /// A valid argument position directly after a character class, as in `[0-9]{2}`.
    Repetition,
    /// `${name}`, where the column with this index has exactly that name.
    Variable(usize),
    /// `{name:.2f}`, where a column has that name.
    Format,
}

/// Reads the braces with which `text` begins, and returns their meaning and their length in bytes.
/// `before` is the text that precedes them, back to the last placeholder.
pub(super) fn read(before: &str, text: &str, sources: &ArgumentSources) -> (Braces, usize) {
    if let Some((inside, _)) = text
        .strip_prefix("{=")
        .and_then(|rest| rest.split_once("=}"))
    {
        return (read_expression(inside, sources), inside.len() + 4);
    }
    let Some(end) = text[1..].find(['{', '}']).map(|at| at + 1) else {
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
        Some(at) => (Some(Position::At(at)), rest),
        None => {
            let (number, rest) = split_number(text);
            (find_position(number, sources), rest)
        }
    };
    match (position, Edit::parse_perl(perl)) {
        (Some(position), Some(edit)) => edited(position, edit),
        (None, Some(_)) => Braces::Doubtful(Doubt::Position),
        (_, None) => Braces::Doubtful(Doubt::Perl),
    }
}

fn read_plain(before: &str, inside: &str, sources: &ArgumentSources) -> Braces {
    let argument = |position, part| Braces::Placeholder(Placeholder::Argument(position, part));
    let (name, part) = ArgumentPart::split(inside);
    let is_position = split_number(name).1.is_empty();
    match inside {
        "#" => return Braces::Placeholder(Placeholder::Number { digits: 1 }),
        "%" => return Braces::Placeholder(Placeholder::Slot),
        _ => {}
    }
    // `${}` and `${1}` are filled, as in `awk '{print ${}}'`. A name is a variable of the shell.
    if before.ends_with('$') && !is_position {
        let column = sources.find(inside);
        let column = column.filter(|at| sources.name_of(*at) == Some(inside));
        return column.map_or(Braces::Text, |at| Braces::Doubtful(Doubt::Variable(at)));
    }
    // A column may be called `a.b` or `2020`, so its whole name comes first.
    if let Some(at) = sources.find(inside) {
        return argument(Position::At(at), ArgumentPart::Whole);
    }
    if let Some(at) = sources.find(name) {
        return argument(Position::At(at), part);
    }
    if !is_position {
        return read_plus(inside, sources).unwrap_or_else(|| read_name(before, name, sources));
    }
    let is_count = !inside.is_empty() && inside.bytes().all(|byte| byte.is_ascii_digit());
    match find_position(name, sources) {
        Some(_) if is_count && ends_with_class(before) => Braces::Doubtful(Doubt::Repetition),
        Some(position) => argument(position, part),
        None if is_count && is_repetition(before, inside, sources) => Braces::Text,
        None => Braces::Doubtful(Doubt::Position),
    }
}

/// Reads a form of `--plus`; `None` if the text has no such form.
fn read_plus(inside: &str, sources: &ArgumentSources) -> Option<Braces> {
    const UNSUPPORTED: [&str; 8] = [
        "choose_k", "uniq", "0%", "slot", "host", "sshlogin", "hgrp", "agrp",
    ];
    let (number, form) = split_number(inside);
    if !sources.has_plus() {
        // Braces that begin with a comma or a colon are common in shells and in Python.
        let is_form = form.starts_with(['%', '#', '/']) && !form.contains(char::is_whitespace);
        let is_form =
            is_form && (Edit::parse_plus(form).is_some() || ["##", "0#"].contains(&inside));
        return is_form.then_some(Braces::Doubtful(Doubt::NeedsPlus));
    }
    let total = sources.unselected_len();
    Some(match inside {
        "##" => Braces::Placeholder(Placeholder::Total(total)),
        "0#" => Braces::Placeholder(Placeholder::Number {
            digits: total.to_string().len(),
        }),
        _ if UNSUPPORTED.contains(&inside) => Braces::Doubtful(Doubt::UnsupportedForm),
        // `{1,2}` is an expansion of the shell, or a repetition in a pattern.
        _ if !number.is_empty() && form.starts_with(',') => return None,
        _ => match (find_position(number, sources), Edit::parse_plus(form)) {
            (Some(position), Some(edit)) => edited(position, edit),
            (None, Some(_)) => Braces::Doubtful(Doubt::Position),
            (_, None) if form.starts_with(['%', '#', '^']) || form.matches('/').count() > 1 => {
                Braces::Doubtful(Doubt::UnsupportedForm)
            }
            (_, None) => return None,
        },
    })
}

/// Reads braces that no source fills, and that may have been meant to name a column.
fn read_name(before: &str, name: &str, sources: &ArgumentSources) -> Braces {
    /// Statements that form a complete awk program, as in `{print}`.
    const STATEMENTS: [&str; 5] = ["print", "next", "exit", "getline", "nextfile"];
    if let Some((name, format)) = name.split_once(':')
        && sources.find(name).is_some()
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
    let is_foreign = before.ends_with(['%', '@', '^'])
        || tex_command
            .is_some_and(|command| command.len() > 1 && command.chars().all(char::is_alphabetic));
    if is_name && !is_foreign && sources.has_table() {
        Braces::Doubtful(Doubt::Name(name.to_owned()))
    } else {
        Braces::Text
    }
}

fn edited(position: Position, edit: Edit) -> Braces {
    let part = ArgumentPart::Edited(Arc::new(edit));
    Braces::Placeholder(Placeholder::Argument(position, part))
}

/// Splits `text` into a leading integer, which may be empty, and the rest.
fn split_number(text: &str) -> (&str, &str) {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let rest = unsigned.trim_start_matches(|character: char| character.is_ascii_digit());
    let has_digits = rest.len() < unsigned.len();
    text.split_at(if has_digits {
        text.len() - rest.len()
    } else {
        0
    })
}

/// Returns the arguments that a number, or its absence, stands for.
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

/// Whether a text ends with a class of a regular expression, such as `[0-9]` or `\d`.
fn ends_with_class(text: &str) -> bool {
    const RANGES: [&str; 7] = ["0-9", "1-9", "a-z", "A-Z", "a-f", "A-F", ":]"];
    let class = text
        .strip_suffix(']')
        .and_then(|rest| rest.rsplit_once('['));
    class.is_some_and(|(_, class)| RANGES.iter().any(|range| class.contains(range)))
        || [r"\d", r"\w"].iter().any(|class| text.ends_with(class))
}

/// Whether a number that is not a valid position is a repetition count, as in `(ab){3}` or `A{10}`.
fn is_repetition(before: &str, count: &str, sources: &ArgumentSources) -> bool {
    let is_next_position = count.parse() == Ok(sources.width() + 1);
    before.ends_with([']', ')'])
        || ends_with_class(before)
        || before.ends_with(|last: char| last.is_alphanumeric() || last == '.') && !is_next_position
}

/// Joins the words of each `{= ... =}` that was typed without quotes, as GNU parallel does.
pub fn join_expressions(words: Vec<String>) -> Vec<String> {
    let last_end = words.iter().rposition(|word| word.contains("=}"));
    let mut joined: Vec<String> = Vec::new();
    for (at, word) in words.into_iter().enumerate() {
        let is_open = |last: &str| {
            (last.rsplit_once("{="))
                .is_some_and(|(_, rest)| !rest.contains("=}") && !rest.starts_with('}'))
        };
        match joined.last_mut() {
            Some(last) if Some(at) <= last_end && is_open(last) => *last += &format!(" {word}"),
            Some(_) | None => joined.push(word),
        }
    }
    joined
}

/// Returns whether a text has a placeholder for the lines of a list, also one that is refused.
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
    let opened = text.match_indices('{');
    let opened = opened.filter(|(at, _)| !text[..*at].ends_with(['$', ']']));
    let insides = opened.filter_map(|(at, _)| text[at + 1..].split(['{', '}']).next());
    insides.flat_map(|inside| match inside.strip_prefix('=') {
        Some(perl) => [perl.split(' ').next().unwrap_or(perl), split_number(perl).0],
        None => [inside, ArgumentPart::split(inside).0],
    })
}
