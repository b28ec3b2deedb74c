//! Edits an argument as GNU parallel's placeholders do. There are two notations: Perl, as in
//! `{= s/.txt/.csv/ =}`, and the Bash-like forms that `--plus` enables, as in `{%.txt}`.
//!
//! Perl matches bytes rather than characters, so each byte of a pattern or argument is converted to
//! one `char` before matching.

use muster_proto::os_text;
use regex_lite::{Captures, Regex};

/// A sequence of transformations of an argument.
#[derive(Debug, Default)]
pub(super) struct Edit {
    steps: Vec<Step>,
    /// Whether the result is inserted into a script without quoting, as `uq()` requests.
    pub is_unquoted: bool,
}

#[derive(Debug)]
enum Step {
    Substitute(Substitution),
    /// Replaces an argument that is false in Perl: the empty string or `0`.
    Default(String),
    /// Keeps up to `length` bytes from `start`.
    Substring {
        start: usize,
        length: usize,
    },
}

#[derive(Debug)]
struct Substitution {
    pattern: Regex,
    replacement: Vec<Replacement>,
    is_global: bool,
}

#[derive(Debug)]
enum Replacement {
    Character(char),
    Group(usize),
    Uppercase,
    Lowercase,
}

impl Edit {
    /// Parses the text of `{= =}`: substitutions and `uq`, separated by semicolons. Returns `None`
    /// for all other Perl.
    pub(super) fn parse_perl(text: &str) -> Option<Edit> {
        let mut edit = Edit::default();
        let text = bytes_as_chars(text);
        let mut rest = text.trim_ascii_start();
        while !rest.is_empty() {
            if let Some(after) = rest.strip_prefix("uq") {
                edit.is_unquoted = true;
                rest = after.strip_prefix("()").unwrap_or(after);
            } else if !rest.starts_with(';') {
                // Skip the optional `$_ =~` before the substitution.
                let after_binding = rest.strip_prefix("$_").map(str::trim_ascii_start);
                let after_binding = after_binding.and_then(|rest| rest.strip_prefix("=~"));
                let substitution;
                (substitution, rest) =
                    parse_substitution(after_binding.unwrap_or(rest).trim_start())?;
                edit.steps.push(Step::Substitute(substitution));
            }
            rest = rest.trim_ascii_start();
            if !rest.is_empty() {
                rest = rest.strip_prefix(';')?.trim_ascii_start();
            }
        }
        Some(edit)
    }

    /// Parses a `--plus` placeholder without its braces and argument number, for example the
    /// `%.txt` of `{2%.txt}`.
    pub(super) fn parse_plus(text: &str) -> Option<Edit> {
        let text = bytes_as_chars(text);
        let step = match text.strip_prefix(':') {
            Some(rest) => parse_colon_form(rest)?,
            None => Step::Substitute(parse_pattern_form(&text)?),
        };
        Some(Edit { steps: vec![step], is_unquoted: false })
    }

    /// Returns `value` after all steps.
    pub(super) fn apply(&self, value: &str) -> String {
        let apply_step = |text: String, step: &Step| match step {
            Step::Substitute(substitution) => substitution.apply(&text),
            Step::Default(default) if matches!(text.as_str(), "" | "0") => default.clone(),
            Step::Default(_) => text,
            Step::Substring { start, length } => text.chars().skip(*start).take(*length).collect(),
        };
        let output = self.steps.iter().fold(bytes_as_chars(value), apply_step);
        os_text::encode(&Vec::from_iter(output.chars().map(|byte| byte as u8))).into_owned()
    }
}

impl Substitution {
    fn apply(&self, text: &str) -> String {
        let mut output = String::new();
        let mut copied_up_to = 0;
        let mut start = 0;
        while let Some(groups) = self.pattern.captures_at(text, start) {
            let Some(matched) = groups.get(0) else { break };
            output.push_str(&text[copied_up_to..matched.start()]);
            self.replace(&groups, &mut output);
            (copied_up_to, start) = (matched.end(), matched.end());
            // Search on from the end of the match, one character later if the match was empty.
            // `Regex::replace_all` is not used because, unlike Perl, it ignores an empty match
            // directly after another match.
            let next = text[start..].chars().next();
            if !self.is_global || matched.is_empty() && next.is_none() {
                break;
            }
            start += next.filter(|_| matched.is_empty()).map_or(0, char::len_utf8);
        }
        output + &text[copied_up_to..]
    }

    fn replace(&self, groups: &Captures<'_>, output: &mut String) {
        let group = |number| groups.get(number).map_or("", |matched| matched.as_str());
        for part in &self.replacement {
            match part {
                Replacement::Character(character) => output.push(*character),
                Replacement::Group(number) => output.push_str(group(*number)),
                Replacement::Uppercase => output.push_str(&group(0).to_ascii_uppercase()),
                Replacement::Lowercase => output.push_str(&group(0).to_ascii_lowercase()),
            }
        }
    }
}

/// Parses `s/A/B/FLAGS` with any delimiter, and also returns the remaining text.
fn parse_substitution(text: &str) -> Option<(Substitution, &str)> {
    let text = text.strip_prefix('s')?;
    let open = text.chars().next()?;
    let close = match open {
        '{' => '}',
        '(' => ')',
        '[' => ']',
        '<' => '>',
        '\'' | '\\' | '_' => return None,
        _ if open.is_ascii_punctuation() => open,
        _ => return None,
    };
    let (pattern, mut rest) = split_delimited(&text[1..], open, close)?;
    if open != close {
        rest = rest.trim_ascii_start().strip_prefix(open)?;
    }
    let (replacement, rest) = split_delimited(rest, open, close)?;
    let after = rest.trim_start_matches(['g', 'i']);
    let flags = &rest[..rest.len() - after.len()];
    let case = if flags.contains('i') { "(?i)" } else { "" };
    // Unescape the delimiter as Perl does, even though it may then act as a regex operator.
    let pattern = if open == close {
        pattern.replace(&format!("\\{open}"), &open.to_string())
    } else {
        pattern.to_owned()
    };
    let substitution = Substitution {
        // Reject an empty pattern, which in Perl means the last pattern that matched.
        pattern: compile(&format!("{case}{pattern}")).filter(|_| !pattern.is_empty())?,
        replacement: parse_replacement(replacement)?,
        is_global: flags.contains('g'),
    };
    Some((substitution, after))
}

/// Splits `text` at the matching closing delimiter.
fn split_delimited(text: &str, open: char, close: char) -> Option<(&str, &str)> {
    let mut depth = 0;
    let mut characters = text.char_indices();
    while let Some((offset, character)) = characters.next() {
        match character {
            '\\' => drop(characters.next()),
            _ if character == close && depth == 0 => {
                return Some((&text[..offset], &text[offset + 1..]));
            }
            _ if character == close => depth -= 1,
            _ if character == open => depth += 1,
            _ => {}
        }
    }
    None
}

/// Compiles a pattern. Returns `None` if Perl and `regex_lite` would interpret it differently.
pub(super) fn compile(pattern: &str) -> Option<Regex> {
    let mut translated = String::new();
    let mut characters = pattern.chars().peekable();
    while let Some(character) = characters.next() {
        match (character, characters.peek().copied()) {
            // In Perl, `\<` and `\>` are literal characters, so drop the backslash.
            ('\\', Some('<' | '>')) => continue,
            ('\\', Some('v' | 'u' | 'U')) => return None,
            ('\\', _) => translated.extend([character, characters.next()?]),
            // Reject Perl variables and possessive quantifiers.
            ('$', Some(next)) if !"()|".contains(next) => return None,
            ('@', Some(next)) if starts_array(next) => return None,
            ('*' | '+' | '?' | '}', Some('+')) => return None,
            _ => translated.push(character),
        }
    }
    Regex::new(&translated).ok()
}

/// Returns whether `@` followed by `next` starts a Perl array variable.
fn starts_array(next: char) -> bool {
    next.is_ascii_alphanumeric() || "_{$:".contains(next)
}

/// Parses a replacement string, which may contain `$1`, `${1}`, `\1` and `$&`.
fn parse_replacement(text: &str) -> Option<Vec<Replacement>> {
    let mut parts = Vec::new();
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        parts.push(match (character, characters.peek().copied()) {
            ('\\', _) => match characters.next()? {
                't' => Replacement::Character('\t'),
                'n' => Replacement::Character('\n'),
                digit @ '1'..='9' if !characters.peek().is_some_and(char::is_ascii_digit) => {
                    Replacement::Group(digit.to_digit(10)? as usize)
                }
                letter if letter.is_ascii_alphanumeric() => return None,
                symbol => Replacement::Character(symbol),
            },
            ('$', Some('&')) => {
                characters.next();
                Replacement::Group(0)
            }
            ('$', Some(_)) => {
                let has_braces = characters.next_if_eq(&'{').is_some();
                let digits = std::iter::from_fn(|| characters.next_if(char::is_ascii_digit));
                let number = digits.collect::<String>().parse().ok().filter(|group| *group > 0)?;
                // Reject `$1[` and `$1{`, which Perl reads as indexing.
                let is_closed = if has_braces {
                    characters.next() == Some('}')
                } else {
                    !matches!(characters.peek(), Some('[' | '{'))
                };
                is_closed.then_some(Replacement::Group(number))?
            }
            ('@', Some(next)) if starts_array(next) => return None,
            _ => Replacement::Character(character),
        });
    }
    Some(parts)
}

/// Parses what follows the colon of `{:-default}`, `{:2}` or `{:2:3}`.
fn parse_colon_form(text: &str) -> Option<Step> {
    if let Some(default) = text.strip_prefix('-') {
        return (!default.is_empty()).then(|| Step::Default(default.to_owned()));
    }
    let (start, length) = match text.split_once(':') {
        Some((start, length)) => (start, length.parse().ok()?),
        None => (text, usize::MAX),
    };
    let start = start.parse().ok()?;
    Some(Step::Substring { start, length })
}

/// Parses the Bash-like forms: `#` removes a prefix, `%` removes a suffix, `/` replaces a match,
/// and `^` and `,` convert a match to upper and lower case.
fn parse_pattern_form(text: &str) -> Option<Substitution> {
    const OPERATORS: [&str; 12] =
        ["##", "#", "%%", "%", "//", "/#", "/%", "/", "^^", "^", ",,", ","];
    let operator = OPERATORS.into_iter().find(|operator| text.starts_with(operator))?;
    let (pattern, mut replacement) = match &text[operator.len()..] {
        rest if operator.starts_with('/') => {
            let (pattern, replacement) = rest.split_once('/')?;
            (pattern, replacement.chars().map(Replacement::Character).collect())
        }
        rest => (rest, Vec::new()),
    };
    // `(?U)` makes quantifiers lazy, because `#` and `%` remove the shortest match. For `%`, group
    // 1 takes all the text before the suffix, and the replacement puts it back.
    let full_pattern = match operator {
        "#" => format!("^(?U){pattern}"),
        "%" => format!("(.*)(?U){pattern}$"),
        "##" | "/#" => format!("^{pattern}"),
        "%%" | "/%" => format!("{pattern}$"),
        "^" | "," => format!("^({pattern})"),
        _ => pattern.to_owned(),
    };
    match operator {
        "%" => replacement.push(Replacement::Group(1)),
        "^" | "^^" => replacement.push(Replacement::Uppercase),
        "," | ",," => replacement.push(Replacement::Lowercase),
        _ => {}
    }
    Some(Substitution {
        pattern: compile(&full_pattern).filter(|_| !pattern.is_empty())?,
        replacement,
        is_global: matches!(operator, "//" | "/#" | "/%" | "^^" | ",,"),
    })
}

/// Converts each byte of `text` to one `char`.
fn bytes_as_chars(text: &str) -> String {
    os_text::decode(text).iter().copied().map(char::from).collect()
}
