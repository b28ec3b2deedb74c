//! A command with placeholders: a program with its arguments, or a shell command.

use std::collections::BTreeSet;

use super::InvalidArguments;
use super::argument_part::ArgumentPart;
use super::assigned_words::{assigned_words, read_computed};
use super::placeholders::{Piece, Placeholder, PlaceholderText, Position};
use super::script::{Context, Script, Token, Word, WordPart};
use super::script_variables::{Dialect, Variables, check_value};
use super::script_words::{CommandWord, expand, with_inner_scripts, words_of_text};
use super::shell_line::{Shell, script_positions};
use super::sources::{ArgumentSources, Row};

/// A command with placeholders. Substituted arguments are never split or interpreted by a shell.
#[derive(Clone, Debug)]
pub struct CommandPattern {
    pub(super) words: Vec<PatternWord>,
    /// Set if the command is a single string that a shell runs.
    pub(super) shell: Option<Shell>,
    /// Whether the arguments were appended, because no word has a placeholder.
    pub(super) appends_arguments: bool,
}

#[derive(Clone, Debug)]
pub(super) struct PatternWord {
    pub text: PlaceholderText,
    /// The script, if a shell reads the word.
    pub script: Option<Script>,
}

impl CommandPattern {
    /// Parses the placeholders of a program and its arguments.
    pub fn new(words: &[String], sources: &ArgumentSources) -> CommandPattern {
        let scripts = script_positions(words);
        let parse = |(at, word): (usize, &String)| {
            let text = PlaceholderText::new(word, sources);
            let script = scripts.contains(&at).then(|| read_script(&text));
            PatternWord { text, script }
        };
        CommandPattern {
            words: words.iter().enumerate().map(parse).collect(),
            shell: None,
            appends_arguments: false,
        }
    }

    /// Parses the placeholders of a line that a shell runs.
    pub fn shell_line(line: &str, shell: Shell, sources: &ArgumentSources) -> CommandPattern {
        let text = PlaceholderText::new(line, sources);
        let script = Some(read_script(&text));
        CommandPattern {
            words: vec![PatternWord { text, script }],
            shell: Some(shell),
            appends_arguments: false,
        }
    }

    /// Appends the arguments if no word has a placeholder, as GNU parallel does.
    #[must_use]
    pub fn or_appending(mut self, sources: &ArgumentSources) -> CommandPattern {
        if sources.is_empty() || self.words.iter().any(|word| word.text.has_placeholders()) {
            return self;
        }
        self.appends_arguments = true;
        let argument = |at| Placeholder::Argument(Position::At(at), ArgumentPart::Whole);
        match (&self.shell, &mut self.words[..]) {
            (Some(_), [line]) => {
                let pieces = (0..sources.width()).flat_map(|at| {
                    [
                        Piece::Text(" ".to_owned()),
                        Piece::Placeholder(argument(at)),
                    ]
                });
                line.text.pieces.extend(pieces);
                line.script = Some(read_script(&line.text));
            }
            _ => self.words.push(PatternWord {
                text: PlaceholderText::new("{}", sources),
                script: None,
            }),
        }
        self
    }

    /// Returns whether this is a shell command for the default shell.
    pub fn prefers_bash(&self) -> bool {
        self.shell.as_ref().is_some_and(Shell::is_default)
    }

    /// Returns whether a word depends on the slot.
    pub fn has_slot(&self) -> bool {
        self.words.iter().any(|word| word.text.has_slot())
    }

    /// Returns whether the command contains no shell code.
    pub fn has_no_script(&self) -> bool {
        self.words.iter().all(|word| word.script.is_none())
    }

    /// Whether the command uses an argument's directory, other than as a path prefix, although the
    /// argument is in a different directory in the sandbox.
    pub fn loses_directory(&self, row: &Row, sandbox_row: &Row) -> bool {
        let is_dirname = |word: &Word| word.literal().as_deref() == Some("dirname");
        self.words
            .iter()
            .any(|word| word.text.loses_directory(row, sandbox_row))
            || row != sandbox_row
                && self
                    .scripts()
                    .any(|(_, script)| script.words.iter().any(is_dirname))
    }

    /// Returns the wildcards and tested files of `row` that have an unknown part, as patterns.
    pub fn unknown_patterns(&self, row: &Row) -> Vec<String> {
        let computed = self
            .scripts()
            .filter(|(_, script)| script.words.iter().any(|word| word.is_computed));
        let patterns = computed.flat_map(|(text, script)| {
            let values = Vec::from_iter(
                text.placeholders()
                    .map(|placeholder| placeholder.values(row)),
            );
            read_computed(script, &values).unknown_patterns
        });
        patterns.collect()
    }

    /// Returns the variables that the command's scripts use and do not set.
    pub fn unassigned_variables(&self) -> BTreeSet<String> {
        self.scripts()
            .flat_map(|(_, script)| read_computed(script, &[]).unassigned)
            .collect()
    }

    fn scripts(&self) -> impl Iterator<Item = (&PlaceholderText, &Script)> {
        self.words
            .iter()
            .filter_map(|word| Some((&word.text, word.script.as_ref()?)))
    }

    /// Checks that the arguments of `rows` can be inserted unchanged. The rows are read only if a
    /// placeholder is at a place without quoting.
    ///
    /// # Errors
    /// Fails for the first argument that the shell would read as code.
    pub fn check_values(&self, rows: impl Iterator<Item = Row>) -> Result<(), InvalidArguments> {
        let placeholders = self
            .scripts()
            .flat_map(|(text, script)| text.placeholders().zip(&script.contexts));
        let unprotected = Vec::from_iter(placeholders.filter(|(placeholder, context)| {
            matches!(context, Context::Arithmetic | Context::Literal) && !placeholder.is_unquoted()
        }));
        if unprotected.is_empty() {
            return Ok(());
        }
        for row in rows {
            for (placeholder, context) in &unprotected {
                placeholder
                    .values(&row)
                    .iter()
                    .try_for_each(|value| check_value(value, **context))?;
            }
        }
        Ok(())
    }

    /// Returns the command line of `row`.
    pub fn fill(&self, row: &Row) -> Vec<String> {
        let dialect = self.shell.as_ref().map_or(Dialect::Posix, Shell::dialect);
        let mut words = self.shell.as_ref().map_or_else(Vec::new, Shell::words);
        for word in &self.words {
            let Some(script) = &word.script else {
                words.extend(word.fill_words(row));
                continue;
            };
            let mut variables = Variables::new(dialect);
            let filled = word.fill_script(script, row, &mut variables);
            if dialect == Dialect::Posix {
                words.push(variables.head() + &filled);
            } else {
                words.splice(0..0, variables.environment());
                words.insert(0, "env".to_owned());
                words.push(filled);
            }
        }
        words
    }

    /// Returns the first word of the command, or of its line.
    pub fn first_word(&self) -> String {
        let word = match (self.words.first(), &self.shell) {
            (
                Some(PatternWord {
                    script: Some(script),
                    ..
                }),
                Some(_),
            ) => script.words.first().and_then(Word::literal),
            (Some(word), _) if !word.text.has_placeholders() => Some(word.text.fill(&Row::empty())),
            _ => None,
        };
        word.unwrap_or_default()
    }

    /// Returns the words that are the same for all rows, splitting scripts into their words. The
    /// program is left out unless it is a path, because it is searched in `PATH`.
    pub fn shared_words(&self) -> Vec<CommandWord> {
        let mut found = Vec::new();
        for (at, word) in self.words.iter().enumerate() {
            if let Some(script) = &word.script {
                let shared = script.words.iter().filter(|word| !has_placeholder(word));
                let shared = shared.flat_map(|word| expand(word, script, &[]));
                let shared = shared.chain(assigned_words(script, &[]));
                found.extend(with_inner_scripts(shared.collect(), 1));
            } else if !word.text.has_placeholders() {
                let text = word.text.fill(&Row::empty());
                found.extend((at > 0 || text.contains('/')).then(|| CommandWord::literal(text)));
            }
        }
        found
    }

    /// Returns the words that depend on the row, splitting scripts into their words.
    pub fn own_words(&self, row: &Row) -> Vec<CommandWord> {
        let mut found = Vec::new();
        for word in self
            .words
            .iter()
            .filter(|word| word.text.has_placeholders())
        {
            match &word.script {
                Some(script) => found.extend(word.own_script_words(script, row)),
                None => found.extend(word.fill_words(row).into_iter().map(CommandWord::literal)),
            }
        }
        found
    }
}

impl PatternWord {
    /// Fills a word that no shell reads. A placeholder by itself gives a word for each argument.
    fn fill_words(&self, row: &Row) -> Vec<String> {
        match self.text.only_placeholder() {
            Some(placeholder) => placeholder.values(row),
            None => vec![self.text.fill(row)],
        }
    }

    /// Returns a script in which each argument of `row` is one word.
    fn fill_script(&self, script: &Script, row: &Row, variables: &mut Variables) -> String {
        if self.text.only_placeholder().is_some() {
            // The argument is the script.
            return self.text.fill(row);
        }
        let mut contexts = script.contexts.iter().copied();
        let mut fill = |piece: &Piece| match piece {
            Piece::Text(plain) => plain.clone(),
            Piece::Placeholder(placeholder) => {
                let context = contexts.next().unwrap_or(Context::Plain);
                if placeholder.is_unquoted() {
                    placeholder.values(row).join(" ")
                } else {
                    variables.place(&placeholder.values(row), context)
                }
            }
        };
        self.text.pieces.iter().map(&mut fill).collect()
    }

    fn own_script_words(&self, script: &Script, row: &Row) -> Vec<CommandWord> {
        if self.text.only_placeholder().is_some() {
            return words_of_text(&self.text.fill(row), 1);
        }
        let values: Vec<Vec<String>> = self
            .text
            .placeholders()
            .map(|placeholder| placeholder.values(row))
            .collect();
        let mut found = Vec::new();
        for (at, word) in script.words.iter().enumerate() {
            if !has_placeholder(word) {
                continue;
            }
            let expanded = expand(word, script, &values);
            let unquoted = self.text.placeholders().enumerate();
            let mut unquoted = unquoted.filter(|(_, placeholder)| placeholder.is_unquoted());
            let before = at.checked_sub(1).and_then(|at| script.words[at].literal());
            // The shell, or a shell that it starts with `-c`, reads the filled word again.
            if unquoted.any(|(index, _)| word.parts.contains(&WordPart::Placeholder(index)))
                || before.is_some_and(|option| option.starts_with('-') && option.ends_with('c'))
            {
                found.extend(
                    expanded
                        .iter()
                        .flat_map(|word| words_of_text(&word.text, 2)),
                );
            }
            found.extend(expanded);
        }
        let shared = assigned_words(script, &[]);
        let assigned = assigned_words(script, &values).into_iter();
        found.extend(assigned.filter(|word| !shared.contains(word)));
        found
    }
}

fn has_placeholder(word: &Word) -> bool {
    (word.parts.iter()).any(|part| matches!(part, WordPart::Placeholder(_)))
}

fn read_script(text: &PlaceholderText) -> Script {
    let tokens = text.pieces.iter().flat_map(|piece| match piece {
        Piece::Text(plain) => plain.chars().map(Token::Character).collect(),
        Piece::Placeholder(_) => vec![Token::Placeholder],
    });
    Script::read(&tokens.collect::<Vec<_>>())
}
