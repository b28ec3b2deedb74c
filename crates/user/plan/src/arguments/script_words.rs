//! Applies bash's brace expansion and quote removal to a script's words, so that the files they
//! name can be found and uploaded.

use muster_proto::os_text;
use muster_proto::text::script::{
    Context, Redirection, SCRIPT_DEPTH_MAX, Script, Word, WordPart, text_of,
};
use muster_proto::text::shell::script_positions;

use super::assigned_words::assigned_words;

/// A word of a command after the shell has removed its quotes and expanded its braces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandWord {
    pub text: String,
    /// The word as a glob pattern, if it has wildcards outside quotes.
    pub pattern: Option<String>,
    /// The redirection whose target the word is.
    pub redirection: Option<Redirection>,
    /// Whether the word is the first one of a command in a script.
    pub begins_command: bool,
}

impl CommandWord {
    /// Creates a word that is not subject to shell expansion.
    pub(crate) fn literal(text: String) -> CommandWord {
        CommandWord { text, pattern: None, redirection: None, begins_command: false }
    }

    /// Returns whether the word follows `>`, which truncates the named file.
    pub fn is_overwritten(&self) -> bool {
        matches!(self.redirection, Some(Redirection::Overwrite | Redirection::OverwriteWithErrors))
    }
}

/// Returns the words of a script that has no placeholders, including the words of nested scripts.
/// `depth` is the script's own nesting depth, which is 1 for the outermost script.
pub(super) fn words_of_text(text: &str, depth: u32) -> Vec<CommandWord> {
    let script = Script::parse(text);
    let words = script.words.iter();
    let words = words.flat_map(|word| expand(word, &script, &[]));
    with_inner_scripts(words.chain(assigned_words(&script, &[])).collect(), depth)
}

/// Adds the words of the scripts that a script passes to a shell, as in `timeout 5 sh -c '...'`.
pub(super) fn with_inner_scripts(mut words: Vec<CommandWord>, depth: u32) -> Vec<CommandWord> {
    if depth < SCRIPT_DEPTH_MAX {
        let texts: Vec<&str> = words.iter().map(|word| word.text.as_str()).collect();
        let inner = script_positions(&texts).into_iter();
        let inner =
            Vec::from_iter(inner.flat_map(|position| words_of_text(texts[position], depth + 1)));
        words.extend(inner);
    }
    words
}

/// Expands one word of a script. `values` holds the task's arguments for each placeholder, such as
/// `{}`. Returns no words for a variable or command substitution, whose value is not known yet.
pub(super) fn expand(word: &Word, script: &Script, values: &[Vec<String>]) -> Vec<CommandWord> {
    if word.is_computed {
        return Vec::new();
    }
    let mut fields = Vec::new();
    let mut current_field = Vec::new();
    for part in &word.parts {
        let WordPart::Placeholder(index) = *part else {
            current_field.push(*part);
            continue;
        };
        for (position, value) in values.get(index).into_iter().flatten().enumerate() {
            // Several values become separate words outside quotes, and one word inside quotes.
            match script.contexts[index] {
                _ if position == 0 => {}
                Context::Plain => fields.push(std::mem::take(&mut current_field)),
                Context::Double
                | Context::Single
                | Context::Escaped
                | Context::Arithmetic
                | Context::Literal
                | Context::Comment => current_field.push(WordPart::Quoted(' ')),
            }
            current_field.extend(value.chars().map(WordPart::Quoted));
        }
    }
    fields.push(current_field);
    let expanded = fields.into_iter().flat_map(expand_braces);
    expanded.map(|parts| to_command_word(&parts, word)).collect()
}

fn to_command_word(parts: &[WordPart], word: &Word) -> CommandWord {
    let is_wildcard = |character| matches!(character, '*' | '?' | '[');
    let mut pattern = String::new();
    for part in parts {
        match *part {
            // Escape a quoted wildcard, so that it matches only itself.
            WordPart::Quoted(character) if is_wildcard(character) => {
                pattern += &os_text::encode_except(&[character as u8], is_wildcard);
            }
            WordPart::Bare(character) | WordPart::Quoted(character) => pattern.push(character),
            WordPart::Placeholder(_) => {}
        }
    }
    let has_bracket_class = pattern.split_once('[').is_some_and(|(_, rest)| rest.contains(']'));
    let is_pattern = has_bracket_class || pattern.contains(['*', '?']);
    CommandWord {
        text: text_of(parts),
        pattern: is_pattern.then_some(pattern),
        redirection: word.redirection,
        begins_command: word.begins_command,
    }
}

/// Expands `{a,b}` and `{1..3}`, up to [`EXPANSIONS_MAX`] steps.
fn expand_braces(word: Vec<WordPart>) -> Vec<Vec<WordPart>> {
    let mut done = Vec::new();
    let mut pending = vec![word];
    for _ in 0..EXPANSIONS_MAX {
        let Some(word) = pending.pop() else { break };
        match expand_first(&word) {
            Some(words) => pending.extend(words.into_iter().rev()),
            None => done.push(word),
        }
    }
    done
}

/// Expands the pair of braces that closes first: `{a,b}{1,2}` becomes `a{1,2}` and `b{1,2}`.
/// Returns `None` if there is nothing to expand.
fn expand_first(word: &[WordPart]) -> Option<Vec<Vec<WordPart>>> {
    let mut open_braces = Vec::new();
    for (index, part) in word.iter().enumerate() {
        if *part == WordPart::Bare('{') {
            open_braces.push(index);
        } else if *part == WordPart::Bare('}')
            && let Some(open) = open_braces.pop()
        {
            let content = &word[open + 1..index];
            let items = content.split(|part| *part == WordPart::Bare(','));
            let items = Some(Vec::from_iter(items.map(<[_]>::to_vec)));
            let items = items.filter(|items| items.len() > 1);
            if let Some(items) = items.or_else(|| expand_sequence(&text_of(content))) {
                let join = |item: Vec<_>| [&word[..open], &item, &word[index + 1..]].concat();
                return Some(items.into_iter().map(join).collect());
            }
        }
    }
    None
}

/// Expands a sequence expression such as `1..3`, `01..10..2` or `a..c`.
fn expand_sequence(text: &str) -> Option<Vec<Vec<WordPart>>> {
    let mut bounds = text.split("..");
    let first = bounds.next()?;
    let last = bounds.next()?;
    let step = bounds.next().map_or(Ok(1), str::parse::<i32>).ok()?;
    let values = |first: i32, last: i32| {
        let direction = if first <= last { 1 } else { -1 };
        let offsets = (0..=first.abs_diff(last)).step_by(step.unsigned_abs().max(1) as usize);
        let values = offsets.map(move |offset| i64::from(first) + direction * i64::from(offset));
        values.take(EXPANSIONS_MAX)
    };
    let items: Vec<String> = match (first.as_bytes(), last.as_bytes()) {
        ([first], [last]) if first.is_ascii_alphabetic() && last.is_ascii_alphabetic() => {
            let letters = values(i32::from(*first), i32::from(*last));
            letters.map(|letter| char::from(letter as u8).to_string()).collect()
        }
        _ => {
            let is_padded =
                [first, last].iter().any(|bound| bound.len() > 1 && bound.starts_with('0'));
            let digits = if is_padded { first.len().max(last.len()) } else { 0 };
            let numbers = values(first.parse().ok()?, last.parse().ok()?);
            numbers.map(|number| format!("{number:0digits$}")).collect()
        }
    };
    let quoted = |item: &String| item.chars().map(WordPart::Quoted).collect();
    Some(items.iter().map(quoted).collect())
}

/// The maximum number of brace expansion steps per word. If a word needs more steps, the files that
/// its remaining expansions name are not uploaded.
const EXPANSIONS_MAX: usize = 20_000;
