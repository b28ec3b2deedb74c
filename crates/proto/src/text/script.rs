//! The lexer for shell text. It finds a script's words, the redirections among them, and the quoting
//! around each placeholder.
//!
//! A placeholder's *context* is the quoting around it, which decides how the argument must be
//! escaped. For example, in `grep '{}' data.txt` the context is single quotes, and the word
//! `data.txt` may name a file.

use super::shell::script_positions;

/// A parsed script.
#[derive(Clone, Debug, Default)]
pub struct Script {
    /// The context of each placeholder, in order.
    pub contexts: Vec<Context>,
    /// The words of all commands, including commands in substitutions and here documents.
    pub words: Vec<Word>,
}

/// The context of a placeholder in a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Context {
    /// Outside quotes.
    Plain,
    /// In double quotes, or in a here document that expands variables.
    Double,
    /// In single quotes.
    Single,
    /// In `$'...'`.
    Escaped,
    /// In `$((...))`, where a variable's value would be evaluated.
    Arithmetic,
    /// In a here document with a quoted delimiter, where variables are not expanded.
    Literal,
    Comment,
}

/// One unit of the parser's input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token {
    Character(char),
    Placeholder,
}

/// A word of a script, without its quotes.
#[derive(Clone, Debug, Default)]
pub struct Word {
    pub parts: Vec<WordPart>,
    /// Whether part of the word, such as a variable, is known only when the script runs.
    pub is_computed: bool,
    /// The redirection whose target the word is.
    pub redirection: Option<Redirection>,
    /// Whether the word is the first one after the start of the script, or after an operator such
    /// as `;` or `|`.
    pub begins_command: bool,
}

/// What a redirection does with its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redirection {
    /// `<`
    Read,
    /// `>`, `>|` or `&>`
    Overwrite,
    /// `2>`
    OverwriteWithErrors,
    /// `>>`
    Append,
}

/// A part of a word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WordPart {
    /// A character outside quotes, which may be a wildcard or a part of a brace expansion.
    Bare(char),
    Quoted(char),
    /// The placeholder with this index.
    Placeholder(usize),
}

impl Script {
    /// Parses a script. Never fails, because syntax errors are left for the shell to report.
    pub fn read(tokens: &[Token]) -> Script {
        let mut parser = Parser {
            tokens,
            position: 0,
            construct_stack: vec![Construct::Plain(None)],
            pending_here_docs: Vec::new(),
            word: Word { begins_command: true, ..Word::default() },
            open_case_depths: Vec::new(),
            case_keyword_depth: None,
            script: Script::default(),
        };
        parser.parse_until_depth(0);
        parser.end_word();
        parser.script
    }

    /// Parses a script that has no placeholders.
    pub fn parse(text: &str) -> Script {
        Script::read(&Vec::from_iter(text.chars().map(Token::Character)))
    }
}

/// Returns the words of a script, followed by the words of the scripts that it passes to `sh -c`.
pub fn nested_words(text: &str) -> Vec<Word> {
    let mut words = Vec::new();
    let mut scripts = vec![text.to_owned()];
    for _ in 0..SCRIPT_DEPTH_MAX {
        for script in std::mem::take(&mut scripts) {
            let found = Script::parse(&script).words;
            let texts = Vec::from_iter(found.iter().map(|word| text_of(&word.parts)));
            scripts.extend(script_positions(&texts).into_iter().map(|index| texts[index].clone()));
            words.extend(found);
        }
    }
    words
}

/// Joins the characters of a word, and omits its placeholders.
pub fn text_of(parts: &[WordPart]) -> String {
    let character = |part: &WordPart| match part {
        WordPart::Bare(character) | WordPart::Quoted(character) => Some(*character),
        WordPart::Placeholder(_) => None,
    };
    parts.iter().filter_map(character).collect()
}

impl Word {
    /// Returns the word's text, if it has neither placeholders nor computed parts.
    pub fn literal(&self) -> Option<String> {
        (!self.is_computed && !self.has_placeholder()).then(|| text_of(&self.parts))
    }

    pub fn has_placeholder(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, WordPart::Placeholder(_)))
    }
}

/// A construct that the parser has entered and not yet left. `Double`, `Single` and `Escaped` are
/// the quotes `"..."`, `'...'` and `$'...'`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Construct {
    /// A command list that ends at this character, or at the end of the script.
    Plain(Option<char>),
    /// A command substitution that ends at this character.
    Substitution(char),
    /// The inner parentheses of the arithmetic command `(( ))`.
    Condition,
    Double,
    Single,
    Escaped,
    /// An arithmetic expression with this many open parentheses.
    Arithmetic(u32),
}

/// A here document that begins with the next line.
struct HereDocument {
    delimiter: String,
    is_literal: bool,
    strips_tabs: bool,
}

struct Parser<'a> {
    tokens: &'a [Token],
    position: usize,
    construct_stack: Vec<Construct>,
    pending_here_docs: Vec<HereDocument>,
    /// The word that is being read.
    word: Word,
    /// The nesting depth of each unfinished `case` command. At that depth, `)` ends a pattern such
    /// as `*.txt)` and closes no construct.
    open_case_depths: Vec<usize>,
    /// The nesting depth of a `case` keyword whose `in` has not been read yet.
    case_keyword_depth: Option<usize>,
    script: Script,
}

impl Parser<'_> {
    fn peek(&self, ahead: usize) -> Option<char> {
        match self.tokens.get(self.position + ahead) {
            Some(Token::Character(character)) => Some(*character),
            Some(Token::Placeholder) | None => None,
        }
    }

    /// Parses until only `depth` constructs are open, or to the end of the script.
    fn parse_until_depth(&mut self, depth: usize) {
        while self.construct_stack.len() > depth
            && let Some(token) = self.tokens.get(self.position)
        {
            let innermost = self.construct_stack.last().copied().unwrap_or(Construct::Plain(None));
            match token {
                Token::Placeholder => {
                    self.add_placeholder(match innermost {
                        Construct::Plain(_) | Construct::Substitution(_) | Construct::Condition => {
                            Context::Plain
                        }
                        Construct::Double => Context::Double,
                        Construct::Single => Context::Single,
                        Construct::Escaped => Context::Escaped,
                        Construct::Arithmetic(_) => Context::Arithmetic,
                    });
                    self.position += 1;
                }
                Token::Character(character) => match innermost {
                    Construct::Plain(end) => self.read_plain(*character, end),
                    Construct::Substitution(end) => self.read_plain(*character, Some(end)),
                    Construct::Condition => self.read_plain(*character, Some(')')),
                    Construct::Double => self.read_double_quoted(*character),
                    Construct::Single | Construct::Escaped => {
                        self.read_single_quoted(*character, innermost)
                    }
                    Construct::Arithmetic(parentheses) => {
                        self.read_arithmetic(*character, parentheses)
                    }
                },
            }
        }
    }

    fn add_placeholder(&mut self, context: Context) {
        let index = self.script.contexts.len();
        self.word.parts.push(WordPart::Placeholder(index));
        self.script.contexts.push(context);
    }

    fn add(&mut self, part: WordPart) {
        self.word.parts.push(part);
        self.position += 1;
    }

    fn end_word(&mut self) {
        let mut word = std::mem::take(&mut self.word);
        if word.parts.is_empty() {
            // Blanks may stand between an operator and its word.
            self.word.begins_command = word.begins_command;
            self.word.redirection =
                word.redirection.filter(|_| matches!(self.peek(0), Some(' ' | '\t')));
            return;
        }
        match word.literal().as_deref() {
            Some("case") => self.case_keyword_depth = Some(self.construct_stack.len()),
            Some("in") if self.case_keyword_depth.take() == Some(self.construct_stack.len()) => {
                self.open_case_depths.push(self.construct_stack.len())
            }
            Some("esac") => drop(self.open_case_depths.pop()),
            Some(_) | None => {}
        }
        // Mark words in `(( ))` and `case` patterns as computed, so that a `*` in them is not
        // treated as a glob.
        word.is_computed |= self.construct_stack.last() == Some(&Construct::Condition)
            || self.is_in_case() && self.peek(0) == Some(')');
        self.script.words.push(word);
    }

    /// Returns whether a closing parenthesis here ends a pattern of `case`.
    fn is_in_case(&self) -> bool {
        self.open_case_depths.last() == Some(&self.construct_stack.len())
    }

    /// Enters a construct whose opening delimiter is `length` characters long.
    fn push(&mut self, open: Construct, length: usize) {
        self.construct_stack.push(open);
        self.position += length;
    }

    /// Leaves the innermost construct, and skips its closing character.
    fn pop(&mut self) {
        if self.construct_stack.len() > 1
            && let Some(Construct::Substitution(_)) = self.construct_stack.pop()
        {
            self.word.is_computed = true;
        }
        self.position += 1;
    }

    fn read_plain(&mut self, character: char, end: Option<char>) {
        if matches!((character, self.peek(1)), ('<' | '>', _) | ('&', Some('>'))) {
            return self.read_redirection();
        }
        if character.is_ascii_whitespace() || "|&;()".contains(character) || Some(character) == end
        {
            self.end_word();
            self.word.begins_command |=
                "|&;(\n".contains(character) || character == ')' && self.is_in_case();
        }
        if ";&|)".contains(character) {
            // The command ends before any `in`, so a preceding `case` was an ordinary word, as in
            // `ls case; for name in ...`.
            self.case_keyword_depth.take_if(|depth| *depth == self.construct_stack.len());
        }
        match character {
            '\\' => self.read_escape(),
            ')' if self.is_in_case() => self.position += 1,
            _ if Some(character) == end => self.pop(),
            '\'' => self.push(Construct::Single, 1),
            '"' => self.push(Construct::Double, 1),
            '$' if self.peek(1) == Some('\'') => self.push(Construct::Escaped, 2),
            '$' | '`' => self.read_substitution(),
            '(' if self.character_before() == Some('(') => self.push(Construct::Condition, 1),
            '(' => self.push(Construct::Plain(Some(')')), 1),
            '#' if self.begins_word() => self.skip_comment(),
            '\n' => {
                self.position += 1;
                for document in std::mem::take(&mut self.pending_here_docs) {
                    self.read_here_doc(&document);
                }
            }
            _ if character.is_ascii_whitespace() || "|&;)".contains(character) => {
                self.position += 1
            }
            _ => self.add(WordPart::Bare(character)),
        }
    }

    /// Reads a redirection operator. A digit directly before it is a file descriptor, not a word.
    fn read_redirection(&mut self) {
        let descriptor = match self.word.parts[..] {
            [WordPart::Bare(digit @ '0'..='9')] if self.peek(0) != Some('&') => {
                self.word.parts.clear();
                Some(digit)
            }
            _ => None,
        };
        self.end_word();
        self.position += usize::from(self.peek(0) == Some('&'));
        let overwrite = match descriptor {
            Some('2') => Redirection::OverwriteWithErrors,
            _ => Redirection::Overwrite,
        };
        let (redirection, length) = match (self.peek(0), self.peek(1), self.peek(2)) {
            (Some('<'), Some('<'), Some('<')) => (None, 3),
            (Some('<'), Some('<'), _) => return self.read_here_doc_start(),
            // `2>&1` and `<&-` name no file.
            (_, Some('&'), Some('0'..='9' | '-')) => (None, 3),
            (Some('<'), Some('>'), _) => (Some(Redirection::Read), 2),
            (Some('<'), _, _) => (Some(Redirection::Read), 1),
            (_, Some('>'), _) => (Some(Redirection::Append), 2),
            (_, Some('|' | '&'), _) => (Some(overwrite), 2),
            _ => (Some(overwrite), 1),
        };
        self.word.redirection = redirection;
        self.position += length;
    }

    fn read_double_quoted(&mut self, character: char) {
        match character {
            '\\' => self.read_escape(),
            '"' => self.pop(),
            '$' | '`' => self.read_substitution(),
            _ => self.add(WordPart::Quoted(character)),
        }
    }

    fn read_single_quoted(&mut self, character: char, quotes: Construct) {
        match character {
            '\\' if quotes == Construct::Escaped => self.read_c_escape(),
            '\'' => self.pop(),
            _ => self.add(WordPart::Quoted(character)),
        }
    }

    /// Reads a backslash and the character after it.
    fn read_escape(&mut self) {
        self.position += 1;
        match self.peek(0) {
            Some('\n') => self.position += 1,
            Some(character) => self.add(WordPart::Quoted(character)),
            None => {}
        }
    }

    /// Reads an escape sequence in `$'...'`, where [`super::shell::quote_line`] writes `\u000a`.
    fn read_c_escape(&mut self) {
        let code =
            (2..6).try_fold(0, |code, ahead| Some(code * 16 + self.peek(ahead)?.to_digit(16)?));
        let (character, length) = match (self.peek(1), code.and_then(char::from_u32)) {
            (Some('u'), Some(character)) => (character, 6),
            (Some('n'), _) => ('\n', 2),
            (Some('t'), _) => ('\t', 2),
            _ => return self.read_escape(),
        };
        self.word.parts.push(WordPart::Quoted(character));
        self.position += length;
    }

    fn read_arithmetic(&mut self, character: char, parentheses: u32) {
        let parentheses_after = match character {
            '`' => return self.read_substitution(),
            '$' if self.peek(1) == Some('(') => return self.read_substitution(),
            '(' => parentheses + 1,
            ')' if parentheses == 1 => return self.pop(),
            ')' => parentheses - 1,
            _ => parentheses,
        };
        if let Some(open) = self.construct_stack.last_mut() {
            *open = Construct::Arithmetic(parentheses_after);
        }
        self.position += 1;
    }

    /// Reads a `$` or a backquote.
    fn read_substitution(&mut self) {
        self.word.is_computed = true;
        let (end, length) = match (self.peek(0), self.peek(1), self.peek(2)) {
            (Some('`'), _, _) => ('`', 1),
            // `$((` opens two parentheses and is three characters long.
            (_, Some('('), Some('(')) => return self.push(Construct::Arithmetic(2), 3),
            (_, Some('('), _) => (')', 2),
            _ => return self.add(WordPart::Quoted('$')),
        };
        self.end_word();
        self.word.begins_command = true;
        self.push(Construct::Substitution(end), length);
    }

    fn character_before(&self) -> Option<char> {
        match self.tokens[self.position.checked_sub(1)?] {
            Token::Character(previous) => Some(previous),
            Token::Placeholder => None,
        }
    }

    fn begins_word(&self) -> bool {
        let ends_word = |previous: char| previous.is_whitespace() || ";&|(".contains(previous);
        self.position == 0 || self.character_before().is_some_and(ends_word)
    }

    fn skip_comment(&mut self) {
        while let Some(token) = self.tokens.get(self.position) {
            match token {
                Token::Character('\n') => return,
                Token::Character(_) => {}
                Token::Placeholder => self.script.contexts.push(Context::Comment),
            }
            self.position += 1;
        }
    }

    /// Reads `<<END`, `<<-END` or `<<'END'`.
    fn read_here_doc_start(&mut self) {
        self.position += 2;
        let strips_tabs = self.peek(0) == Some('-');
        self.position += usize::from(strips_tabs);
        while self.peek(0).is_some_and(|next| next == ' ' || next == '\t') {
            self.position += 1;
        }
        let mut delimiter = String::new();
        let mut is_literal = false;
        while let Some(next) = self.peek(0) {
            match next {
                '\'' | '"' | '\\' => is_literal = true,
                _ if next.is_whitespace() || ";&|()<>".contains(next) => break,
                _ => delimiter.push(next),
            }
            self.position += 1;
        }
        self.pending_here_docs.push(HereDocument { delimiter, is_literal, strips_tabs });
    }

    /// Reads a here document and collects its words, because the program that receives it may open
    /// files named there.
    fn read_here_doc(&mut self, document: &HereDocument) {
        let context = if document.is_literal { Context::Literal } else { Context::Double };
        // The current line, or `None` if a substitution or placeholder rules out the delimiter.
        let mut line = Some(String::new());
        while let Some(token) = self.tokens.get(self.position) {
            let depth = self.construct_stack.len();
            if !document.is_literal
                && depth < DOCUMENT_DEPTH_MAX
                && self.character_before() != Some('\\')
                && matches!((self.peek(0), self.peek(1)), (Some('`'), _) | (Some('$'), Some('(')))
            {
                self.read_substitution();
                self.parse_until_depth(depth);
                line = None;
                continue;
            }
            self.position += 1;
            let Token::Character(character) = *token else {
                self.add_placeholder(context);
                line = None;
                continue;
            };
            if character.is_whitespace() || "|&;<>()'\"".contains(character) {
                self.end_word();
            } else {
                self.word.parts.push(WordPart::Quoted(character));
            }
            if character != '\n' {
                line.iter_mut().for_each(|line| line.push(character));
                continue;
            }
            let finished_line = line.replace(String::new()).unwrap_or_default();
            let tabs: &[char] = if document.strips_tabs { &['\t'] } else { &[] };
            if finished_line.trim_start_matches(tabs) == document.delimiter {
                return;
            }
        }
    }
}

/// Limits the recursion through here documents that contain command substitutions.
const DOCUMENT_DEPTH_MAX: usize = 64;
/// Maximum depth to which nested scripts are parsed.
pub const SCRIPT_DEPTH_MAX: u32 = 3;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::process::Command;

    use super::super::shell::quote_line;
    use super::*;

    #[test]
    fn redirection_targets_are_the_files_that_bash_writes() {
        for script in [
            "echo '>' a \">b\" \\> c > d",
            "echo a>b 2>c 3>> d; echo 1 &>e >&f; echo &>> g >|\th 2>&1 i",
            "echo > 'a b' >c\"'\"d # > e",
            "cat <<END > a\nb > c\nEND\necho $((2 > 1)) $(echo > d) <<< e",
            "echo > >(cat) a; sh -c 'echo \"> b\" > c'",
        ] {
            let command = ["bash", "-c", script].map(str::to_owned);
            let list = r#"cd "$(mktemp -d)"; "$@" > /dev/null; ls; rm -r "$PWD""#;
            let listing = Command::new("bash").args(["-c", list, "-"]).args(&command).output();
            let listing = String::from_utf8(listing.unwrap().stdout).unwrap();

            let words = nested_words(&quote_line(&command));

            let targets = words.iter().filter(|word| word.redirection.is_some());
            let targets = BTreeSet::from_iter(targets.filter_map(Word::literal));
            assert_eq!(targets, listing.lines().map(str::to_owned).collect(), "{script}");
        }
    }
}
