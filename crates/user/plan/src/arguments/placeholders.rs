//! Strings with placeholders such as `{}` and `{1}`, which are expanded for each row of arguments.

use muster_proto::task::SLOT_MARK;

use super::argument_part::ArgumentPart;
use super::braces::{self, Braces, Doubt};
use super::sources::{ArgumentSources, Row};

/// A string, parsed into literal text and placeholders.
#[derive(Clone, Debug)]
pub struct PlaceholderText {
    pub(super) pieces: Vec<Piece>,
    /// The braces that look like placeholders but are kept as text, each with the reason for doubt.
    doubts: Vec<(String, Doubt)>,
    /// Whether a placeholder refers to a column by its name.
    pub(super) has_name: bool,
}

#[derive(Clone, Debug)]
pub(super) enum Piece {
    Text(String),
    Placeholder(Placeholder),
}

#[derive(Clone, Debug)]
pub(super) enum Placeholder {
    /// `{}`, `{1}`, `{name}` and their variants.
    Argument(Position, ArgumentPart),
    /// `{#}`, `{0#}`: the row number, counted from 1 and padded with zeros to `digits`.
    Number { digits: usize },
    /// `{##}`: the number of rows.
    Total(u64),
    /// `{%}`: the slot in which the task runs, counted from 1 at each worker.
    Slot,
}

/// The arguments of a row that a placeholder stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    /// `All(width)` is all arguments, which are the first `width` values of a row. Any further
    /// values are derived from the arguments, for example formatted numbers.
    All(usize),
    /// The argument at this index.
    At(usize),
    /// `FromEnd(width, n)` is the `n`th argument from the end, in a row of at most `width`
    /// arguments. For example, `{-1}` is the last argument.
    FromEnd(usize, usize),
}

impl PlaceholderText {
    /// Parses the placeholders that `sources` can fill. Other braces are kept as text, and so are
    /// all braces if there are no sources.
    pub fn new(text: &str, sources: &ArgumentSources) -> PlaceholderText {
        let mut pieces = Vec::new();
        let mut doubts = Vec::new();
        let mut has_name = false;
        let mut literal = String::new();
        let mut rest = text;
        while let Some(open) = rest.find('{').filter(|_| !sources.is_empty()) {
            literal.push_str(&rest[..open]);
            let (meaning, length) = braces::read(&literal, &rest[open..], sources);
            let braces_text;
            (braces_text, rest) = rest[open..].split_at(length);
            match meaning {
                Braces::Placeholder(placeholder) => {
                    if !literal.is_empty() {
                        pieces.push(Piece::Text(std::mem::take(&mut literal)));
                    }
                    pieces.push(Piece::Placeholder(placeholder));
                    has_name |= braces_text[1..].starts_with(char::is_alphabetic);
                }
                Braces::Doubtful(doubt) => {
                    doubts.push((braces_text.to_owned(), doubt));
                    literal.push_str(braces_text);
                }
                Braces::Text => literal.push_str(braces_text),
            }
        }
        literal.push_str(rest);
        if !literal.is_empty() {
            pieces.push(Piece::Text(literal));
        }
        PlaceholderText { pieces, doubts, has_name }
    }

    /// Returns whether the text depends on the row.
    pub fn has_placeholders(&self) -> bool {
        self.placeholders().next().is_some()
    }

    /// Returns whether the text contains `{%}`, whose value is known only when a task starts.
    pub fn has_slot(&self) -> bool {
        self.placeholders().any(|placeholder| matches!(placeholder, Placeholder::Slot))
    }

    /// Expands the placeholders with the arguments of `row`.
    pub fn fill(&self, row: &Row) -> String {
        self.fill_by(|placeholder| placeholder.values(row))
    }

    /// Fills in the arguments of `row`, after applying `transform` to each.
    pub fn fill_with(&self, row: &Row, transform: impl Fn(&str) -> String) -> String {
        self.fill_by(|placeholder| {
            placeholder.values(row).iter().map(|argument| transform(argument)).collect()
        })
    }

    /// Expands the text to a path on the user's computer.
    ///
    /// `row` has the paths as typed, and `sandbox_row` has the paths in the task's sandbox. The
    /// directory placeholders `{//}` and `{+/}` use `row`, because a file from outside the current
    /// directory keeps only its base name in the sandbox.
    pub fn fill_local(&self, row: &Row, sandbox_row: &Row) -> String {
        self.fill_by(|placeholder| {
            placeholder.values(if placeholder.is_directory() { row } else { sandbox_row })
        })
    }

    /// Returns whether a directory placeholder loses the name that the user typed, because the
    /// argument has a different directory in the sandbox. A placeholder that is followed by a
    /// slash, as in `{//}/x`, does not count, because that path still names the right file.
    pub(super) fn loses_directory(&self, row: &Row, sandbox_row: &Row) -> bool {
        self.pieces.iter().enumerate().any(|(index, piece)| {
            let next = self.pieces.get(index + 1);
            let Piece::Placeholder(placeholder) = piece else {
                return false;
            };
            placeholder.is_directory()
                && placeholder.values(row) != placeholder.values(sandbox_row)
                && !matches!(next, Some(Piece::Text(text)) if text.starts_with('/'))
        })
    }

    fn fill_by(&self, values: impl Fn(&Placeholder) -> Vec<String>) -> String {
        let fill = |piece: &Piece| match piece {
            Piece::Text(literal) => literal.clone(),
            Piece::Placeholder(placeholder) => values(placeholder).join(" "),
        };
        self.pieces.iter().map(fill).collect()
    }

    pub(super) fn placeholders(&self) -> impl Iterator<Item = &Placeholder> {
        self.pieces.iter().filter_map(|piece| match piece {
            Piece::Placeholder(placeholder) => Some(placeholder),
            Piece::Text(_) => None,
        })
    }

    /// Returns the indices of the arguments that the placeholders stand for.
    pub fn used_positions(&self) -> impl Iterator<Item = usize> {
        self.placeholders().flat_map(|placeholder| match *placeholder {
            Placeholder::Argument(Position::All(width), _) => 0..width,
            Placeholder::Argument(Position::At(index), _) => index..index + 1,
            Placeholder::Argument(Position::FromEnd(width, n), _) => width - n..width - n + 1,
            Placeholder::Number { .. } | Placeholder::Total(_) | Placeholder::Slot => 0..0,
        })
    }

    /// Returns the placeholder if the text consists of nothing else.
    pub(super) fn only_placeholder(&self) -> Option<&Placeholder> {
        self.placeholders().next().filter(|_| self.pieces.len() == 1)
    }

    /// Iterates over the braces that look like placeholders but are not replaced.
    pub(super) fn doubts(&self) -> impl Iterator<Item = &(String, Doubt)> {
        self.doubts.iter()
    }
}

impl Placeholder {
    /// Returns the placeholder's values: none for a position that this row lacks, and several for
    /// `{}`.
    pub(super) fn values(&self, row: &Row) -> Vec<String> {
        match self {
            // This row has paths in the task's sandbox, and also the paths that the user typed.
            Placeholder::Argument(position, part) if !row.typed_values.is_empty() => {
                let values =
                    position.select(&row.values).iter().zip(position.select(&row.typed_values));
                values
                    .map(|(argument, typed_path)| part.of_sandbox_path(argument, typed_path))
                    .collect()
            }
            Placeholder::Argument(position, part) => {
                position.select(&row.values).iter().map(|argument| part.of(argument)).collect()
            }
            Placeholder::Number { digits } => vec![format!("{:01$}", row.number, digits)],
            Placeholder::Total(total) => vec![total.to_string()],
            // The worker replaces this mark with the slot number.
            Placeholder::Slot => vec![SLOT_MARK.to_string()],
        }
    }

    /// Whether the values are inserted into a script without quoting.
    pub(super) fn is_unquoted(&self) -> bool {
        matches!(self, Placeholder::Slot)
            || matches!(self, Placeholder::Argument(_, ArgumentPart::Edited(edit)) if edit.is_unquoted)
    }

    /// Whether the placeholder expands to more than one argument.
    pub(super) fn has_several_values(&self) -> bool {
        matches!(self, Placeholder::Argument(Position::All(2..), _))
    }

    fn is_directory(&self) -> bool {
        matches!(
            self,
            Placeholder::Argument(_, ArgumentPart::Directory | ArgumentPart::DirectoryOrNothing)
        )
    }
}

impl Position {
    fn select(self, values: &[String]) -> &[String] {
        let clamp = |width: usize| width.min(values.len());
        let index = match self {
            Position::All(width) => return &values[..clamp(width)],
            Position::At(index) => Some(index),
            Position::FromEnd(width, count) => clamp(width).checked_sub(count),
        };
        index.and_then(|index| values.get(index..=index)).unwrap_or_default()
    }
}
