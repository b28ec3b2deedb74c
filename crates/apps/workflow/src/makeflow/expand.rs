//! Expands variables in Makeflow's Make-like syntax, and splits file lists into words.
//!
//! Variables are written `$NAME`, `$(NAME)` or `${NAME}`, and are not expanded inside single
//! quotes. A backslash escapes the next character, so a `$` for the shell is written `\$`.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::BTreeMap;

use super::SyntaxError;
use super::limits::{COPIED_BYTES, EXPANDED_BYTES, RULE_FILES, TEXT_BYTES};
use crate::makeflow::error::Problem;

/// The variables that are visible during expansion, in order of precedence.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    /// The rule's variables.
    pub rule: Option<&'a BTreeMap<String, String>>,
    /// The workflow's variables.
    pub workflow: &'a BTreeMap<String, String>,
    /// Looks up a variable in the process's environment.
    pub process: &'a dyn Fn(&str) -> Option<String>,
    /// Limits the bytes that variable expansion adds.
    pub budget: &'a ExpansionBudget,
}

impl<'a> Scope<'a> {
    pub fn get(&self, name: &str) -> Option<Cow<'a, str>> {
        let from_rule = self.rule.and_then(|variables| variables.get(name));
        let defined = from_rule.or_else(|| self.workflow.get(name)).map(Cow::from);
        defined.or_else(|| (self.process)(name).map(Cow::from))
    }
}

/// Limits the memory and time that variable expansion uses. `held` counts the bytes that are
/// currently in memory, and `copied` counts all bytes copied so far.
#[derive(Default)]
pub(super) struct ExpansionBudget {
    held: Cell<u64>,
    copied: Cell<u64>,
}

impl ExpansionBudget {
    /// Accounts for bytes that are about to be copied. Fails if that exceeds a limit.
    pub fn charge(&self, bytes: usize) -> Result<(), Problem> {
        self.held.set(self.held.get() + bytes as u64);
        self.copied.set(self.copied.get() + bytes as u64);
        EXPANDED_BYTES.check(self.held.get())?;
        COPIED_BYTES.check(self.copied.get())
    }

    /// Accounts for bytes that were freed.
    pub fn release(&self, bytes: usize) {
        self.held.set(self.held.get().saturating_sub(bytes as u64));
    }
}

/// The byte range `start..end` of a workflow's text.
#[derive(Clone, Copy, Debug)]
pub(super) struct Part<'a> {
    pub text: &'a str,
    pub start: usize,
    pub end: usize,
}

/// A token in a file list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Word {
    Name(String),
    /// `->`, which renames a file in the sandbox.
    Arrow,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quote {
    None,
    Single,
    Double,
}

impl<'a> Part<'a> {
    fn error(self, offset: usize, message: impl Into<Problem>) -> SyntaxError {
        SyntaxError::at(self.text, offset, message)
    }

    /// Returns the offset of the first unquoted occurrence of any of `targets`, before any `#`
    /// comment.
    pub fn find(self, targets: &[char]) -> Option<usize> {
        let mut quote = Quote::None;
        let mut chars = self.text[self.start..self.end].char_indices();
        while let Some((position, c)) = chars.next() {
            match (quote, c) {
                (_, '\\') => drop(chars.next()),
                (Quote::None, '#') => return None,
                (Quote::None, c) if targets.contains(&c) => return Some(self.start + position),
                _ => quote = quote.after(c),
            }
        }
        None
    }

    /// Returns the text with variables expanded, escapes resolved and any comment removed.
    pub fn expand(self, scope: Scope<'_>) -> Result<String, SyntaxError> {
        let mut expanded = String::with_capacity(self.end - self.start);
        // The kind of the open quote, and its offset for the error if it is never closed.
        let mut quote = Quote::None;
        let mut quote_offset = self.start;
        let mut position = self.start;
        while let Some(c) = self.text[position..self.end].chars().next() {
            let next = position + c.len_utf8();
            match (quote, c) {
                (Quote::None, '#') => break,
                (quoting, '\\') => {
                    let escaped = self.text[next..self.end].chars().next();
                    position = next + escaped.map_or(0, char::len_utf8);
                    expanded.extend(escaped.and_then(|c| unescape(quoting, c)));
                    continue;
                }
                (Quote::None | Quote::Double, '$') => {
                    position = match self.variable(next) {
                        Some((name, end)) => {
                            let value = scope
                                .get(name)
                                .ok_or_else(|| self.unknown_variable_error(position, name))?;
                            TEXT_BYTES
                                .check(expanded.len() + value.len())
                                .and_then(|()| scope.budget.charge(value.len()))
                                .map_err(|message| self.error(position, message))?;
                            expanded += &value;
                            end
                        }
                        None => {
                            expanded.push('$');
                            next
                        }
                    };
                    continue;
                }
                (before, c) => {
                    let after = before.after(c);
                    if after != before {
                        (quote, quote_offset) = (after, position);
                    }
                    expanded.push(c);
                }
            }
            position = next;
        }
        match quote {
            Quote::None => Ok(expanded),
            Quote::Single | Quote::Double => {
                Err(self.error(quote_offset, "this quote is not closed"))
            }
        }
    }

    fn unknown_variable_error(self, position: usize, name: &str) -> SyntaxError {
        let message = format!(
            "there is no variable {name}; for a shell variable or command substitution, write \\$ \
             instead of $"
        );
        self.error(position, message)
    }

    /// Reads the variable name after a `$`. Returns the name and its end offset, or `None` if the
    /// `$` is meant for the shell.
    fn variable(self, position: usize) -> Option<(&'a str, usize)> {
        let rest = &self.text[position..self.end];
        let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let close = match rest.chars().next()? {
            '(' => Some(')'),
            '{' => Some('}'),
            _ => None,
        };
        let inner = if close.is_some() { &rest[1..] } else { rest };
        let length = inner.find(|c| !is_name(c)).unwrap_or(inner.len());
        let name = &inner[..length];
        if name.is_empty() || name.starts_with(|first: char| first.is_ascii_digit()) {
            return None;
        }
        match close {
            Some(close) => {
                inner[length..].starts_with(close).then_some((name, position + length + 2))
            }
            None => Some((name, position + length)),
        }
    }

    /// Expands a file list and splits it into words.
    pub fn words(self, scope: Scope<'_>) -> Result<Vec<Word>, SyntaxError> {
        let mut words = Words::default();
        words.add(self, Some(scope))?;
        words.end();
        Ok(words.completed)
    }
}

impl Quote {
    /// Returns the quoting state after reading `c`.
    fn after(self, c: char) -> Quote {
        match (self, c) {
            (Quote::None, '\'') => Quote::Single,
            (Quote::None, '"') => Quote::Double,
            (Quote::Single, '\'') | (Quote::Double, '"') => Quote::None,
            _ => self,
        }
    }
}

/// Returns the character that an escape stands for. An escaped newline is dropped.
fn unescape(quote: Quote, c: char) -> Option<char> {
    match (quote, c) {
        (_, '\n') => None,
        (Quote::Double, 'a') => Some('\u{7}'),
        (Quote::Double, 'b') => Some('\u{8}'),
        (Quote::Double, 'f') => Some('\u{c}'),
        (Quote::Double, 'n') => Some('\n'),
        (Quote::Double, 'r') => Some('\r'),
        (Quote::Double, 't') => Some('\t'),
        (Quote::Double, 'v') => Some('\u{b}'),
        _ => Some(c),
    }
}

/// Accumulates the words of a file list.
#[derive(Default)]
struct Words {
    completed: Vec<Word>,
    current: Option<String>,
}

impl Words {
    fn push(&mut self, c: char) {
        self.current.get_or_insert_default().push(c);
    }

    fn end(&mut self) {
        let name = self.current.take().filter(|name| !name.is_empty());
        self.completed.extend(name.map(Word::Name));
    }

    /// Splits `part` into words and adds them. The values of unquoted variables are split too. If
    /// `scope` is `None`, variables are not expanded.
    fn add(&mut self, part: Part<'_>, scope: Option<Scope<'_>>) -> Result<(), SyntaxError> {
        // The kind of the open quote, and its offset for the error if it is never closed.
        let mut quote = Quote::None;
        let mut quote_offset = part.start;
        let mut position = part.start;
        while let Some(c) = part.text[position..part.end].chars().next() {
            let next = position + c.len_utf8();
            let rest = &part.text[next..part.end];
            let mut end = next;
            match (quote, c) {
                (Quote::None, '#') => break,
                (Quote::None, '-') if rest.starts_with('>') => {
                    self.end();
                    self.completed.push(Word::Arrow);
                    end += 1;
                }
                (Quote::None, c) if c.is_whitespace() => self.end(),
                (_, '\\') => {
                    let escaped = rest.chars().next();
                    end += escaped.map_or(0, char::len_utf8);
                    match escaped {
                        Some('\n') => self.end(),
                        escaped => escaped.into_iter().for_each(|c| self.push(c)),
                    }
                }
                (quoting @ (Quote::None | Quote::Double), '$') if scope.is_some() => {
                    if let Some((name, variable_end)) = part.variable(next) {
                        let value = scope.and_then(|scope| scope.get(name));
                        let value =
                            value.ok_or_else(|| part.unknown_variable_error(position, name))?;
                        let before = self.completed.len();
                        self.add_value(&value, quoting)
                            .and_then(|()| {
                                let bytes = value.len()
                                    + (self.completed.len() - before) * size_of::<Word>();
                                scope.map_or(Ok(()), |scope| scope.budget.charge(bytes))
                            })
                            .map_err(|message| part.error(position, message))?;
                        end = variable_end;
                    } else {
                        self.push('$');
                    }
                }
                (before, c) => {
                    let after = before.after(c);
                    if after == before {
                        self.push(c);
                    } else {
                        (quote, quote_offset) = (after, position);
                        // A quote starts a word. The word is dropped if it stays empty.
                        self.current.get_or_insert_default();
                    }
                }
            }
            RULE_FILES
                .check(self.completed.len())
                .map_err(|message| part.error(position, message))?;
            position = end;
        }
        match quote {
            Quote::None => Ok(()),
            Quote::Single | Quote::Double => {
                Err(part.error(quote_offset, "this quote is not closed"))
            }
        }
    }

    /// Adds a variable's value: unchanged inside quotes, and otherwise split into words.
    fn add_value(&mut self, value: &str, quote: Quote) -> Result<(), Problem> {
        TEXT_BYTES.check(self.current.as_ref().map_or(0, String::len) + value.len())?;
        if quote != Quote::None {
            value.chars().for_each(|c| self.push(c));
            return Ok(());
        }
        let whole = Part { text: value, start: 0, end: value.len() };
        self.add(whole, None).map_err(Problem::from)
    }
}
