//! Expands the variables that a shell script sets itself, as in `s={}; cat $s.fq`, to find the
//! files that it reads. If the placeholder `{}` has the value `a`, this script reads `a.fq`.
//!
//! A variable's value is known if an assignment or a `for` loop sets it to known words. The result
//! only decides which files are uploaded, so every assignment is assumed to run, even in an `if`.

use std::collections::{BTreeSet, HashMap};

use muster_proto::text::script::{Script, Word, WordPart, text_of};

use super::script_words::{CommandWord, expand};

/// A shell word after its placeholders and variables have been substituted.
type Value = Vec<WordPart>;

/// Expands the words that use known variables.
pub(super) fn assigned_words(
    script: &Script,
    placeholder_values: &[Vec<String>],
) -> Vec<CommandWord> {
    read_computed(script, placeholder_values).words
}

/// The result of evaluating a script's *computed* words: the words that contain a variable or a
/// command substitution, such as `$s.fq` or `$(date).log`.
#[derive(Debug, Default)]
pub(super) struct ComputedWords {
    /// The words whose parts are all known.
    words: Vec<CommandWord>,
    /// The variables that are used before the script sets them.
    pub unassigned: BTreeSet<String>,
}

/// Evaluates the words that contain variables or command substitutions.
pub(super) fn read_computed(script: &Script, placeholder_values: &[Vec<String>]) -> ComputedWords {
    let mut computed = ComputedWords::default();
    if !script.words.iter().any(|word| word.is_computed) {
        return computed;
    }
    let mut variables = KnownVariables {
        placeholder_values,
        unassigned: BTreeSet::new(),
        known: HashMap::from([("PWD".to_owned(), vec![quoted(".")])]),
    };
    let mut loop_variable = None;
    let literal_at = |index: Option<usize>| script.words.get(index?)?.literal();
    for (index, word) in script.words.iter().enumerate() {
        let expansions = variables.expand_word(word);
        if word.is_computed {
            let to_word =
                |parts: &Value| Word { parts: parts.clone(), is_computed: false, ..*word };
            computed
                .words
                .extend(expansions.iter().flat_map(|parts| expand(&to_word(parts), script, &[])));
        }
        // In `for NAME in WORDS; do`, each word between `in` and `do` is a value of `NAME`.
        match (word.literal().as_deref(), &loop_variable) {
            (Some("in"), None) if literal_at(index.checked_sub(2)).as_deref() == Some("for") => {
                loop_variable = literal_at(index.checked_sub(1));
                variables.known.extend(loop_variable.clone().zip(Some(Vec::new())));
            }
            (Some("do"), _) => loop_variable = None,
            (_, Some(name)) => variables.known.entry(name.clone()).or_default().extend(expansions),
            (_, None) => variables.assign(word, expansions),
        }
    }
    computed.unassigned = variables.unassigned;
    computed
}

struct KnownVariables<'a> {
    /// The values of each placeholder.
    placeholder_values: &'a [Vec<String>],
    /// The values that each variable takes.
    known: HashMap<String, Vec<Value>>,
    unassigned: BTreeSet<String>,
}

impl KnownVariables<'_> {
    /// Records the values of a variable if `word` is an assignment.
    fn assign(&mut self, word: &Word, expansions: Vec<Value>) {
        let length = name_length(&word.parts);
        if length > 0 && word.parts.get(length) == Some(&WordPart::Bare('=')) {
            let values = expansions.into_iter().map(|parts| parts[length + 1..].to_vec());
            self.known.insert(text_of(&word.parts[..length]), values.collect());
        }
    }

    /// Returns all expansions of `word`, or none if the value of a variable is not known.
    fn expand_word(&mut self, word: &Word) -> Vec<Value> {
        if word.is_computed && !word.parts.contains(&DOLLAR) {
            // The word contains a command substitution, which cannot be evaluated.
            return Vec::new();
        }
        let mut expansions = vec![Value::new()];
        let mut rest = &word.parts[..];
        while let Some((first, after)) = rest.split_first() {
            rest = after;
            let choices = match *first {
                DOLLAR if word.is_computed => self.read_variable(&mut rest),
                WordPart::Placeholder(index) => {
                    let values = self.placeholder_values.get(index).into_iter().flatten();
                    values.map(|value| quoted(value)).collect()
                }
                WordPart::Bare(_) | WordPart::Quoted(_) => {
                    expansions.iter_mut().for_each(|parts| parts.push(*first));
                    continue;
                }
            };
            let joined = expansions
                .iter()
                .flat_map(|start| choices.iter().map(move |choice| [&start[..], choice].concat()));
            expansions =
                joined.filter(|parts| parts.len() <= VALUE_LENGTH_MAX).take(VALUES_MAX).collect();
        }
        expansions
    }

    /// Reads `name` or `{name...}` after a `$`, and returns the variable's values.
    fn read_variable(&mut self, rest: &mut &[WordPart]) -> Vec<Value> {
        let part_equals = |part: &WordPart, text| text_of(&[*part]) == text;
        let close = rest.iter().position(|part| part_equals(part, "}"));
        let expression;
        (expression, *rest) = match close.filter(|_| part_equals(&rest[0], "{")) {
            Some(close) => (&rest[1..close], &rest[close + 1..]),
            None => rest.split_at(name_length(rest)),
        };
        let (name, operation) = expression.split_at(name_length(expression));
        if !self.known.contains_key(&text_of(name)) {
            self.unassigned.insert(text_of(name));
        }
        let values = self.known.get(&text_of(name)).into_iter().flatten();
        values.filter_map(|value| apply_expansion(&text_of(operation), value)).collect()
    }
}

/// Applies the shell parameter expansion `/old/new`, `%suffix` or `#prefix`. The operator may be
/// doubled (`//`, `%%`, `##`). The only supported wildcard is a `*` that ends a suffix or starts a
/// prefix, as in `%.*` and `##*/`.
fn apply_expansion(operation: &str, value: &Value) -> Option<Value> {
    let Some(operator) = operation.chars().next() else {
        return Some(value.clone());
    };
    let text = text_of(value);
    let operand = &operation[operator.len_utf8()..];
    let (is_doubled, operand) = match operand.strip_prefix(operator) {
        Some(operand) => (true, operand),
        None => (false, operand),
    };
    let split = |delimiter: &str, at_last_match: bool| {
        if at_last_match { text.rsplit_once(delimiter) } else { text.split_once(delimiter) }
    };
    let result = match (operator, operand.strip_suffix('*'), operand.strip_prefix('*')) {
        ('/', _, _) => {
            let (old, new) = operand.split_once('/').unwrap_or((operand, ""));
            &text.replacen(old, new, if is_doubled { usize::MAX } else { 1 })
        }
        // For `a.b.c`: `%.*` gives `a.b`, `%%.*` gives `a`, `#*.` gives `b.c`, and `##*.` gives
        // `c`.
        ('%', Some(start), _) => split(start, !is_doubled).map_or(&*text, |(before, _)| before),
        ('%', None, _) => text.strip_suffix(operand).unwrap_or(&text),
        ('#', _, Some(end)) => split(end, is_doubled).map_or(&*text, |(_, after)| after),
        ('#', _, None) => text.strip_prefix(operand).unwrap_or(&text),
        _ => return None,
    };
    // If the value came from a loop over a glob, leave it unquoted so that it is still a glob.
    Some(if value.contains(&WordPart::Bare('*')) {
        result.chars().map(WordPart::Bare).collect()
    } else {
        quoted(result)
    })
}

fn quoted(text: &str) -> Value {
    text.chars().map(WordPart::Quoted).collect()
}

/// Returns the length of the variable name at the start of `parts`.
fn name_length(parts: &[WordPart]) -> usize {
    let is_name_character = |part: &&WordPart| match part {
        WordPart::Bare(letter) | WordPart::Quoted(letter) => {
            letter.is_ascii_alphanumeric() || *letter == '_'
        }
        WordPart::Placeholder(_) => false,
    };
    parts.iter().take_while(is_name_character).count()
}

/// The `$` that starts a variable. The script parser stores it as a quoted character.
const DOLLAR: WordPart = WordPart::Quoted('$');
/// The maximum number of values of one word. Files named by further values are not uploaded.
const VALUES_MAX: usize = 1_000;
/// Maximum number of characters in a value. A longer value cannot be a path.
const VALUE_LENGTH_MAX: usize = 4_096;

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn known_variables_expand_as_in_bash() {
        for start in ["v=d/s.1_R1.fq", "w=d/s.1; v=${w}_R1.fq", "for v in a_R1_R1.fq 'b c.fq'"] {
            for word in [
                "$v.bai",
                "x/${v}_L",
                "${v/_R1/_R2}",
                "${v//_R1}",
                "${v%.fq}",
                "${v%.*}",
                "${v%%.*}",
                "${v#d/}",
                "${v##*/}",
                "${v#*.}",
            ] {
                let print = format!("printf '%s\\n' \"{word}\"");
                let line = if start.starts_with("for") {
                    format!("{start}; do {print}; done")
                } else {
                    format!("{start}; {print}")
                };
                let output = Command::new("bash").args(["-c", &line]).output().unwrap();
                let script = Script::parse(&line);

                let actual = assigned_words(&script, &[]).into_iter().map(|word| word.text);

                let actual = Vec::from_iter(actual.filter(|word| !word.starts_with("v=")));
                let expected = String::from_utf8(output.stdout).unwrap();
                assert_eq!(actual, Vec::from_iter(expected.lines()), "{line}");
            }
        }
    }

    #[test]
    fn unknown_variables_expand_to_no_words() {
        let line = "a=x; a=$(date); cat $a.txt $HOME/x ${a:-y} $1 $";
        let script = Script::parse(line);
        assert_eq!(assigned_words(&script, &[]), []);
    }
}
