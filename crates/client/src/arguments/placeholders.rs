//! Texts with placeholders such as `{}` and `{1}`, which a row of arguments fills.

use muster_proto::task::SLOT_MARK;

use super::script::{self, Context, Token, Variables};
use super::shell_line;
use super::sources::{ArgumentSources, Row};

/// A text with placeholders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlaceholderText {
    pieces: Vec<Piece>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Text(String),
    Placeholder(Placeholder),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Placeholder {
    /// `{}` and its variants: all arguments of the row, joined by spaces.
    All(ArgumentPart),
    /// `{1}`, `{-1}`, `{name}`: one argument, counted from 0.
    One(usize, ArgumentPart),
    /// `{=uq=}`: all arguments, which a script reads as they are.
    Unquoted,
    /// `{#}`: the number of the row, counted from 1.
    Number,
    /// `{%}`: the slot in which the task runs, counted from 1 at each worker.
    Slot,
}

/// A part of an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ArgumentPart {
    /// `{}`
    Whole,
    /// `{.}`, `{..}`, `{...}`: without so many extensions of its last component.
    Stem(u8),
    /// `{/}`: its last component.
    Base,
    /// `{//}`: the directory of its last component; `.` if there is none.
    Directory,
    /// `{+/}`: the same, but nothing if there is none.
    DirectoryOrNothing,
    /// `{/.}`, `{/..}`, `{/...}`: its last component without so many extensions.
    BaseStem(u8),
    /// `{+.}`, `{+..}`, `{+...}`: so many extensions, without the first dot.
    Extensions(u8),
}

impl PlaceholderText {
    /// Parses the placeholders that `sources` can fill. Other braces stay text; without sources all do.
    pub fn new(text: &str, sources: &ArgumentSources) -> PlaceholderText {
        let mut pieces = Vec::new();
        let mut plain = String::new();
        let mut rest = text;
        while let Some(open) = rest.find('{') {
            plain.push_str(&rest[..open]);
            rest = &rest[open..];
            let found = rest
                .find('}')
                .and_then(|close| Some((parse_placeholder(&rest[1..close], sources)?, close)));
            match found {
                Some((placeholder, close)) => {
                    if !plain.is_empty() {
                        pieces.push(Piece::Text(std::mem::take(&mut plain)));
                    }
                    pieces.push(Piece::Placeholder(placeholder));
                    rest = &rest[close + 1..];
                }
                None => {
                    plain.push('{');
                    rest = &rest[1..];
                }
            }
        }
        plain.push_str(rest);
        if !plain.is_empty() {
            pieces.push(Piece::Text(plain));
        }
        PlaceholderText { pieces }
    }

    /// Returns whether the text depends on the row.
    pub fn has_placeholders(&self) -> bool {
        let is_filled = |piece: &Piece| matches!(piece, Piece::Placeholder(_));
        self.pieces.iter().any(is_filled)
    }

    /// Returns whether the text depends on the slot, which is known only when a task starts.
    pub fn has_slot(&self) -> bool {
        self.pieces.contains(&Piece::Placeholder(Placeholder::Slot))
    }

    /// Returns the text with the arguments of `row`.
    pub fn fill(&self, row: &Row) -> String {
        self.fill_with(row, str::to_owned)
    }

    /// Returns the text with the arguments of `row`, each as `change` returns it.
    pub fn fill_with(&self, row: &Row, mut change: impl FnMut(&str) -> String) -> String {
        let fill = |piece: &Piece| match piece {
            Piece::Text(plain) => plain.clone(),
            Piece::Placeholder(placeholder) => {
                let values = placeholder.values(row);
                let values: Vec<String> = values.iter().map(|value| change(value)).collect();
                values.join(" ")
            }
        };
        self.pieces.iter().map(fill).collect()
    }

    /// Returns the text as a path on this host. A file from outside the current directory has only
    /// its base name in `sandbox_row`, so `{//}` and `{+/}` are filled from `row`.
    pub fn fill_local(&self, row: &Row, sandbox_row: &Row) -> String {
        let fill = |piece: &Piece| match piece {
            Piece::Text(plain) => plain.clone(),
            Piece::Placeholder(placeholder) if placeholder.is_directory() => {
                placeholder.values(row).join(" ")
            }
            Piece::Placeholder(placeholder) => placeholder.values(sandbox_row).join(" "),
        };
        self.pieces.iter().map(fill).collect()
    }

    /// Returns the text as a script in which each argument of `row` is one word.
    fn fill_script(&self, row: &Row, contexts: &[Context]) -> String {
        if let [Piece::Placeholder(_)] = &self.pieces[..] {
            // The argument is the script.
            return self.fill(row);
        }
        let mut variables = Variables::default();
        let mut contexts = contexts.iter().copied();
        let mut script = String::new();
        for piece in &self.pieces {
            match piece {
                Piece::Text(plain) => script.push_str(plain),
                Piece::Placeholder(placeholder) => {
                    let context = contexts.next().unwrap_or(Context::Plain);
                    let values = placeholder.values(row);
                    script += &match placeholder {
                        Placeholder::Unquoted | Placeholder::Slot => values.join(" "),
                        Placeholder::All(_) | Placeholder::One(..) | Placeholder::Number => {
                            variables.place(&values, context)
                        }
                    };
                }
            }
        }
        variables.complete(&script)
    }

    /// Returns the words that a shell reads in the script of `row`, to find the files that they name.
    fn script_words(&self, row: &Row) -> Vec<String> {
        if let [Piece::Placeholder(_)] = &self.pieces[..] {
            return shell_line::split_words(&self.fill(row));
        }
        // Marks stand for the arguments, which hold no quotes for the shell.
        let mut values = Vec::new();
        let marked = self.fill_with(row, |value| {
            let mark = char::from_u32(FIRST_MARK + values.len() as u32 % MARKS);
            values.push(value.to_owned());
            mark.unwrap_or(' ').to_string()
        });
        let unmark = |character: char| {
            let at = (character as u32)
                .checked_sub(FIRST_MARK)
                .filter(|at| *at < MARKS);
            let value = at.and_then(|at| values.get(at as usize));
            value.cloned().unwrap_or_else(|| character.to_string())
        };
        let words = shell_line::split_words(&marked).into_iter();
        words
            .map(|word| word.chars().map(unmark).collect())
            .collect()
    }

    /// Returns what is around each placeholder, if the text is a script.
    fn contexts(&self) -> Vec<Context> {
        let tokens = self.pieces.iter().flat_map(|piece| match piece {
            Piece::Text(plain) => plain.chars().map(Token::Character).collect(),
            Piece::Placeholder(_) => vec![Token::Placeholder],
        });
        script::contexts(&tokens.collect::<Vec<_>>())
    }
}

/// Characters for private use that stand for arguments while a script is split.
const FIRST_MARK: u32 = 0xe000;
const MARKS: u32 = 0x800;

impl Placeholder {
    fn is_directory(self) -> bool {
        let (Placeholder::All(part) | Placeholder::One(_, part)) = self else {
            return false;
        };
        matches!(
            part,
            ArgumentPart::Directory | ArgumentPart::DirectoryOrNothing
        )
    }

    fn values(self, row: &Row) -> Vec<String> {
        match self {
            Placeholder::All(part) => row.values.iter().map(|value| part.of(value)).collect(),
            Placeholder::One(at, part) => {
                let value = row.values.get(at);
                vec![part.of(value.map_or("", |value| value))]
            }
            Placeholder::Unquoted => vec![row.values.join(" ")],
            Placeholder::Number => vec![row.number.to_string()],
            Placeholder::Slot => vec![SLOT_MARK.to_string()],
        }
    }
}

/// Parses the text between braces; `None` if it is no placeholder.
fn parse_placeholder(text: &str, sources: &ArgumentSources) -> Option<Placeholder> {
    if sources.is_empty() {
        return None;
    }
    match text {
        "#" => return Some(Placeholder::Number),
        "%" => return Some(Placeholder::Slot),
        "=uq=" => return Some(Placeholder::Unquoted),
        _ => {}
    }
    // A column may be called `a.b`, so its whole name comes first.
    if let Some(at) = sources.find(text) {
        return Some(Placeholder::One(at, ArgumentPart::Whole));
    }
    let (name, part) = PART_SUFFIXES
        .into_iter()
        .find_map(|(suffix, part)| Some((text.strip_suffix(suffix)?, part)))?;
    if name.is_empty() {
        return Some(Placeholder::All(part));
    }
    if let Some(at) = sources.find(name) {
        return Some(Placeholder::One(at, part));
    }
    let (digits, is_from_end) = match name.strip_prefix('-') {
        Some(digits) => (digits, true),
        None => (name, false),
    };
    let is_number = digits.bytes().all(|byte| byte.is_ascii_digit());
    let number = digits.parse::<usize>().ok().filter(|_| is_number)?;
    let at = match is_from_end {
        true => sources.width().checked_sub(number).filter(|_| number > 0)?,
        false => number.checked_sub(1)?,
    };
    (at < sources.width()).then_some(Placeholder::One(at, part))
}

/// Returns the first text in braces that is no placeholder and differs from a column's name by a typing error, and that name.
pub fn find_misspelt(text: &str, sources: &ArgumentSources) -> Option<(String, String)> {
    let braces = text.match_indices('{').filter_map(|(open, _)| {
        let (inside, _) = text[open + 1..].split_once('}')?;
        let is_name = |character: char| character.is_alphanumeric() || " _-./".contains(character);
        (!inside.contains('{') && inside.chars().all(is_name)).then_some(inside)
    });
    braces
        .filter(|inside| parse_placeholder(inside, sources).is_none())
        .find_map(|inside| {
            let name = inside.trim_end_matches(['.', '/']);
            Some((inside.to_owned(), sources.nearest(name)?.to_owned()))
        })
}

/// The ends of placeholders, longer ones before those that they end with.
const PART_SUFFIXES: [(&str, ArgumentPart); 13] = [
    ("+...", ArgumentPart::Extensions(3)),
    ("+..", ArgumentPart::Extensions(2)),
    ("+.", ArgumentPart::Extensions(1)),
    ("+/", ArgumentPart::DirectoryOrNothing),
    ("/...", ArgumentPart::BaseStem(3)),
    ("/..", ArgumentPart::BaseStem(2)),
    ("/.", ArgumentPart::BaseStem(1)),
    ("//", ArgumentPart::Directory),
    ("/", ArgumentPart::Base),
    ("...", ArgumentPart::Stem(3)),
    ("..", ArgumentPart::Stem(2)),
    (".", ArgumentPart::Stem(1)),
    ("", ArgumentPart::Whole),
];

impl ArgumentPart {
    fn of(self, value: &str) -> String {
        let (directory, base) = match value.rfind('/') {
            Some(slash) => (Some(&value[..slash]), &value[slash + 1..]),
            None => (None, value),
        };
        let stem = |extensions: u8| (0..extensions).fold(base, |base, _| without_extension(base));
        match self {
            ArgumentPart::Whole => value.to_owned(),
            ArgumentPart::Base => base.to_owned(),
            ArgumentPart::BaseStem(extensions) => stem(extensions).to_owned(),
            ArgumentPart::Stem(extensions) => {
                value[..value.len() - base.len() + stem(extensions).len()].to_owned()
            }
            ArgumentPart::Extensions(extensions) => base[stem(extensions).len()..]
                .trim_start_matches('.')
                .to_owned(),
            ArgumentPart::DirectoryOrNothing => directory.unwrap_or_default().to_owned(),
            ArgumentPart::Directory => match directory {
                None => ".".to_owned(),
                Some("") => "/".to_owned(),
                Some(directory) => directory.to_owned(),
            },
        }
    }
}

/// Returns a name without its last extension. A leading dot hides a file; it begins no extension.
fn without_extension(base: &str) -> &str {
    match base.rfind('.') {
        Some(dot) if dot > 0 => &base[..dot],
        Some(_) | None => base,
    }
}

/// The words of a command. Each stays one word when it is filled.
#[derive(Clone, Debug)]
pub struct CommandPattern {
    words: Vec<PatternWord>,
    /// Whether the arguments are appended, because no word has a placeholder.
    appends_arguments: bool,
    /// Whether the only word is a line for a shell.
    is_shell_line: bool,
}

#[derive(Clone, Debug)]
struct PatternWord {
    text: PlaceholderText,
    /// The context of each placeholder, if the word is a script for a shell.
    script: Option<Vec<Context>>,
}

impl PatternWord {
    fn fill(&self, row: &Row) -> String {
        match &self.script {
            Some(contexts) => self.text.fill_script(row, contexts),
            None => self.text.fill(row),
        }
    }
}

impl CommandPattern {
    /// Parses the placeholders of `words`. Without any, the arguments are appended.
    pub fn new(words: &[String], sources: &ArgumentSources) -> CommandPattern {
        let scripts = script::script_positions(words);
        let words: Vec<PatternWord> = words
            .iter()
            .enumerate()
            .map(|(at, word)| {
                let text = PlaceholderText::new(word, sources);
                let script = scripts.contains(&at).then(|| text.contexts());
                PatternWord { text, script }
            })
            .collect();
        let has_placeholders = words.iter().any(|word| word.text.has_placeholders());
        CommandPattern {
            words,
            appends_arguments: !sources.is_empty() && !has_placeholders,
            is_shell_line: false,
        }
    }

    /// Parses the placeholders of a line that a shell runs.
    pub fn shell_line(line: &str, sources: &ArgumentSources) -> CommandPattern {
        let mut text = PlaceholderText::new(line, sources);
        if !text.has_placeholders() {
            for at in 0..sources.width() {
                let argument = Placeholder::One(at, ArgumentPart::Whole);
                text.pieces.push(Piece::Text(" ".to_owned()));
                text.pieces.push(Piece::Placeholder(argument));
            }
        }
        let script = Some(text.contexts());
        CommandPattern {
            words: vec![PatternWord { text, script }],
            appends_arguments: false,
            is_shell_line: true,
        }
    }

    /// Returns whether a word depends on the slot.
    pub fn has_slot(&self) -> bool {
        self.words.iter().any(|word| word.text.has_slot())
    }

    /// Returns the command line of `row`.
    pub fn fill(&self, row: &Row) -> Vec<String> {
        let mut words: Vec<String> = self.words.iter().map(|word| word.fill(row)).collect();
        if self.appends_arguments {
            words.extend(row.values.iter().cloned());
        }
        if self.is_shell_line {
            words.splice(0..0, ["sh", "-c"].map(str::to_owned));
        }
        words
    }

    /// Returns the filled words that have placeholders; those of scripts for a shell one by one.
    pub fn fill_placeholder_words(&self, row: &Row) -> Vec<String> {
        let words = self.words.iter();
        let words = words.filter(|word| word.text.has_placeholders());
        let found = words.flat_map(|word| match word.script {
            Some(_) => word.text.script_words(row),
            None => vec![word.text.fill(row)],
        });
        let mut found: Vec<String> = found.collect();
        let values: Vec<String> = found
            .iter()
            .filter_map(|word| shell_line::option_value(word))
            .collect();
        found.extend(values);
        found
    }
}
