//! Finds the words of a script that use its own variables, as in `s={}; cat $s.fq`.
//!
//! A variable's value is known if an assignment or a `for` loop sets it to known words. The result
//! only decides which files are uploaded, so branches are ignored.

use std::collections::{BTreeSet, HashMap};

use super::script::{Script, Word, WordPart};
use super::script_words::{CommandWord, expand, text_of};

/// The parts of a word, without placeholders and variables.
type Value = Vec<WordPart>;

/// Expands the words that use known variables. `values` holds the values of each placeholder.
pub(super) fn assigned_words(script: &Script, values: &[Vec<String>]) -> Vec<CommandWord> {
    read_computed(script, values).words
}

/// The result of evaluating the words of a script that contain variables or command substitutions.
#[derive(Debug, Default)]
pub(super) struct ComputedWords {
    /// The words whose parts are all known.
    words: Vec<CommandWord>,
    /// The other wildcards and tested files, with a star for each unknown part. A program reports
    /// no error if such a file is missing.
    pub unknown_patterns: Vec<String>,
    /// The variables that are used before the script sets them.
    pub unassigned: BTreeSet<String>,
}

/// Reads the computed words of a script. `values` holds the values of each placeholder.
pub(super) fn read_computed(script: &Script, values: &[Vec<String>]) -> ComputedWords {
    let mut computed = ComputedWords::default();
    if !script.words.iter().any(|word| word.is_computed) {
        return computed;
    }
    let mut variables = KnownVariables {
        values,
        unassigned: BTreeSet::new(),
        known: HashMap::from([("PWD".to_owned(), vec![quoted(".")])]),
    };
    let mut loop_variable = None;
    let literal = |at: Option<usize>| script.words.get(at?)?.literal();
    for (at, word) in script.words.iter().enumerate() {
        let filled = variables.fill(word, &[]);
        let is_tested = matches!(
            literal(at.checked_sub(1)).as_deref(),
            Some("-f" | "-e" | "-s" | "-r")
        );
        if filled.is_empty() && word.is_computed && (is_tested || word.parts.contains(&STAR)) {
            computed.unknown_patterns.extend(variables.pattern_of(word));
        }
        if word.is_computed {
            let to_word = |parts: &Value| Word {
                parts: parts.clone(),
                is_computed: false,
                ..*word
            };
            computed.words.extend(
                filled
                    .iter()
                    .flat_map(|parts| expand(&to_word(parts), script, &[])),
            );
        }
        match (word.literal().as_deref(), &loop_variable) {
            (Some("in"), None) if literal(at.checked_sub(2)).as_deref() == Some("for") => {
                loop_variable = literal(at.checked_sub(1));
                variables
                    .known
                    .extend(loop_variable.clone().zip(Some(Vec::new())));
            }
            (Some("do"), _) => loop_variable = None,
            (_, Some(name)) => variables
                .known
                .entry(name.clone())
                .or_default()
                .extend(filled),
            (_, None) => variables.assign(word, filled),
        }
    }
    computed.unassigned = variables.unassigned;
    computed
}

struct KnownVariables<'a> {
    values: &'a [Vec<String>],
    /// The values that each variable takes.
    known: HashMap<String, Vec<Value>>,
    unassigned: BTreeSet<String>,
}

impl KnownVariables<'_> {
    /// Notes the values of a variable, if `word` assigns one.
    fn assign(&mut self, word: &Word, filled: Vec<Value>) {
        let length = name_length(&word.parts);
        if length > 0 && word.parts.get(length) == Some(&WordPart::Bare('=')) {
            let values = filled.into_iter().map(|parts| parts[length + 1..].to_vec());
            self.known
                .insert(text_of(&word.parts[..length]), values.collect());
        }
    }

    /// Returns a word with a star for each unknown part, if the rest of it looks like a path.
    fn pattern_of(&mut self, word: &Word) -> Option<String> {
        let text = if word.parts.contains(&DOLLAR) {
            text_of(self.fill(word, &[vec![STAR]]).first()?)
        } else {
            // The word follows a command substitution, as in `$(dirname x)/*.fq`.
            format!(
                "*{}",
                Some(text_of(&word.parts)).filter(|text| text.starts_with('/'))?
            )
        };
        let is_path = text.contains(['.', '/']) && text.contains(char::is_alphanumeric);
        is_path.then(|| text.replace("**", "*"))
    }

    /// Returns the values that a word takes, if an unknown variable has the values `unknown`.
    fn fill(&mut self, word: &Word, unknown: &[Value]) -> Vec<Value> {
        if word.is_computed && !word.parts.contains(&DOLLAR) {
            // The word contains a command substitution.
            return Vec::new();
        }
        let (mut filled, mut rest) = (vec![Value::new()], &word.parts[..]);
        while let Some((first, after)) = rest.split_first() {
            rest = after;
            let choices = match *first {
                DOLLAR if word.is_computed => {
                    let values = Some(self.read_variable(&mut rest));
                    values
                        .filter(|values| !values.is_empty())
                        .unwrap_or_else(|| unknown.to_vec())
                }
                WordPart::Placeholder(index) => {
                    let values = self.values.get(index).into_iter().flatten();
                    values.map(|value| quoted(value)).collect()
                }
                WordPart::Bare(_) | WordPart::Quoted(_) => {
                    filled.iter_mut().for_each(|parts| parts.push(*first));
                    continue;
                }
            };
            let joined = filled.iter().flat_map(|start| {
                choices
                    .iter()
                    .map(move |choice| [&start[..], choice].concat())
            });
            filled = joined
                .filter(|parts| parts.len() <= PARTS_MAX)
                .take(VALUES_MAX)
                .collect();
        }
        filled
    }

    /// Reads `name` or `{name...}` after a `$`, and returns the variable's values.
    fn read_variable(&mut self, rest: &mut &[WordPart]) -> Vec<Value> {
        let is = |part: &WordPart, text| text_of(&[*part]) == text;
        let close = rest.iter().position(|part| is(part, "}"));
        let inside;
        (inside, *rest) = match close.filter(|_| is(&rest[0], "{")) {
            Some(close) => (&rest[1..close], &rest[close + 1..]),
            None => rest.split_at(name_length(rest)),
        };
        let (name, operation) = inside.split_at(name_length(inside));
        if !self.known.contains_key(&text_of(name)) {
            self.unassigned.insert(text_of(name));
        }
        let values = self.known.get(&text_of(name)).into_iter().flatten();
        values
            .filter_map(|value| apply(&text_of(operation), value))
            .collect()
    }
}

/// Applies `/a/b`, `%suffix`, `#prefix` or their doubled forms. Of wildcards, a star at the inner
/// end of a suffix or prefix is understood, as in `%.*` and `##*/`.
fn apply(operation: &str, value: &Value) -> Option<Value> {
    let Some(operator) = operation.chars().next() else {
        return Some(value.clone());
    };
    let (text, operand) = (text_of(value), &operation[operator.len_utf8()..]);
    let (is_doubled, operand) = match operand.strip_prefix(operator) {
        Some(operand) => (true, operand),
        None => (false, operand),
    };
    let split = |at: &str, is_last: bool| {
        if is_last {
            text.rsplit_once(at)
        } else {
            text.split_once(at)
        }
    };
    let result = match (
        operator,
        operand.strip_suffix('*'),
        operand.strip_prefix('*'),
    ) {
        ('/', _, _) => {
            let (old, new) = operand.split_once('/').unwrap_or((operand, ""));
            &text.replacen(old, new, if is_doubled { usize::MAX } else { 1 })
        }
        ('%', Some(start), _) => split(start, !is_doubled).map_or(&*text, |halves| halves.0),
        ('%', None, _) => text.strip_suffix(operand).unwrap_or(&text),
        ('#', _, Some(end)) => split(end, is_doubled).map_or(&*text, |halves| halves.1),
        ('#', _, None) => text.strip_prefix(operand).unwrap_or(&text),
        _ => return None,
    };
    // The values of a loop over a wildcard stay wildcards.
    Some(if value.contains(&WordPart::Bare('*')) {
        result.chars().map(WordPart::Bare).collect()
    } else {
        quoted(result)
    })
}

fn quoted(text: &str) -> Value {
    text.chars().map(WordPart::Quoted).collect()
}

/// Returns the length of the name of a variable at the start of `parts`.
fn name_length(parts: &[WordPart]) -> usize {
    let is_of_name = |part: &&WordPart| match part {
        WordPart::Bare(letter) | WordPart::Quoted(letter) => {
            letter.is_ascii_alphanumeric() || *letter == '_'
        }
        WordPart::Placeholder(_) => false,
    };
    parts.iter().take_while(is_of_name).count()
}

const DOLLAR: WordPart = WordPart::Quoted('$');
const STAR: WordPart = WordPart::Bare('*');
/// The maximum number of values of one word. Files named by further values are not uploaded.
const VALUES_MAX: usize = 1_000;
/// The most characters in a value. A longer value cannot be a path.
const PARTS_MAX: usize = 4_096;

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::super::script::Token;
    use super::*;

    #[test]
    fn words_with_known_variables_are_those_of_bash() {
        for start in [
            "v=d/s.1_R1.fq",
            "w=d/s.1; v=${w}_R1.fq",
            "for v in a_R1_R1.fq 'b c.fq'",
        ] {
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
                let printed = Command::new("bash").args(["-c", &line]).output().unwrap();
                let script = Script::read(&Vec::from_iter(line.chars().map(Token::Character)));

                let found = assigned_words(&script, &[])
                    .into_iter()
                    .map(|word| word.text);

                let found = Vec::from_iter(found.filter(|word| !word.starts_with("v=")));
                let wanted = String::from_utf8(printed.stdout).unwrap();
                assert_eq!(found, Vec::from_iter(wanted.lines()), "{line}");
            }
        }
    }

    #[test]
    fn a_variable_of_unknown_value_gives_no_word() {
        let line = "a=x; a=$(date); cat $a.txt $HOME/x ${a:-y} $1 $";
        let script = Script::read(&Vec::from_iter(line.chars().map(Token::Character)));
        assert_eq!(assigned_words(&script, &[]), []);
    }
}
