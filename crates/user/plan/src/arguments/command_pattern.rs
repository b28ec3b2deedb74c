//! A command with placeholders, which is expanded once for each row of arguments.
//!
//! The command is either a program with its arguments, or a single string that a shell runs. "Word"
//! is used in the shell's sense, and a "script" is a word that a shell will parse, such as the
//! operand of `sh -c`.

use std::collections::BTreeSet;

use muster_proto::text::script::{Context, Script, Token, Word, WordPart};
use muster_proto::text::shell::script_positions;

use super::InvalidArguments;
use super::argument_part::ArgumentPart;
use super::assigned_words::{assigned_words, read_computed};
use super::placeholders::{Piece, Placeholder, PlaceholderText, Position};
use super::script_variables::{Dialect, Variables, check_value};
use super::script_words::{CommandWord, expand, with_inner_scripts, words_of_text};
use super::shell_line::Shell;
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
    /// The parsed script, if the word is shell code.
    pub script: Option<Script>,
}

impl CommandPattern {
    /// Parses the placeholders of a program and its arguments.
    pub fn new(words: &[String], sources: &ArgumentSources) -> CommandPattern {
        let scripts = script_positions(words);
        let parse = |(position, word): (usize, &String)| {
            let text = PlaceholderText::new(word, sources);
            let script = scripts.contains(&position).then(|| read_script(&text));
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
    pub fn with_appended_arguments(mut self, sources: &ArgumentSources) -> CommandPattern {
        if sources.is_empty() || self.words.iter().any(|word| word.text.has_placeholders()) {
            return self;
        }
        self.appends_arguments = true;
        let argument =
            |position| Placeholder::Argument(Position::At(position), ArgumentPart::Whole);
        match (&self.shell, &mut self.words[..]) {
            (Some(_), [line]) => {
                let pieces = (0..sources.width()).flat_map(|position| {
                    [Piece::Text(" ".to_owned()), Piece::Placeholder(argument(position))]
                });
                line.text.pieces.extend(pieces);
                line.script = Some(read_script(&line.text));
            }
            _ => self
                .words
                .push(PatternWord { text: PlaceholderText::new("{}", sources), script: None }),
        }
        self
    }

    /// Returns whether this is a shell command for the default shell, which is bash if available.
    pub fn prefers_bash(&self) -> bool {
        self.shell.as_ref().is_some_and(Shell::is_default)
    }

    /// Returns whether the command uses `{%}`, the worker's slot number.
    pub fn has_slot(&self) -> bool {
        self.words.iter().any(|word| word.text.has_slot())
    }

    /// Returns the indices of the arguments that the command uses.
    pub fn used_positions(&self) -> impl Iterator<Item = usize> {
        self.words.iter().flat_map(|word| word.text.used_positions())
    }

    /// Returns whether the command would see the wrong directory name for an argument.
    ///
    /// A file may have a different path in the task's sandbox (`sandbox_row`) than the path that
    /// the user typed (`row`). Building a path, as in `{//}/x`, still works then. Using the
    /// directory name itself, as in `echo {//}` or with `dirname`, does not.
    pub fn loses_directory(&self, row: &Row, sandbox_row: &Row) -> bool {
        let is_dirname = |word: &Word| word.literal().as_deref() == Some("dirname");
        self.words.iter().any(|word| word.text.loses_directory(row, sandbox_row))
            || row != sandbox_row
                && self.scripts().any(|(_, script)| script.words.iter().any(is_dirname))
    }

    /// Returns the variables that the command's scripts use and do not set.
    pub fn unassigned_variables(&self) -> BTreeSet<String> {
        self.scripts().flat_map(|(_, script)| read_computed(script, &[]).unassigned).collect()
    }

    fn scripts(&self) -> impl Iterator<Item = (&PlaceholderText, &Script)> {
        self.words.iter().filter_map(|word| Some((&word.text, word.script.as_ref()?)))
    }

    /// Checks that the arguments in `rows` can be substituted safely. The rows are read only if a
    /// placeholder is in a position that does not allow quoting, such as `$(( ))`.
    ///
    /// # Errors
    /// Fails for the first argument that the shell would read as code.
    pub fn check_values(&self, rows: impl Iterator<Item = Row>) -> Result<(), InvalidArguments> {
        let placeholders =
            self.scripts().flat_map(|(text, script)| text.placeholders().zip(&script.contexts));
        let unquotable = Vec::from_iter(placeholders.filter(|(placeholder, context)| {
            matches!(context, Context::Arithmetic | Context::Literal) && !placeholder.is_unquoted()
        }));
        if unquotable.is_empty() {
            return Ok(());
        }
        for row in rows {
            for (placeholder, context) in &unquotable {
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
            // The script may refer to arguments through variables. A POSIX shell gets them as
            // assignments before the script, and other shells get them through `env`.
            if dialect == Dialect::Posix {
                words.push(variables.assignments() + &filled);
            } else {
                words.splice(0..0, variables.environment());
                words.insert(0, "env".to_owned());
                words.push(filled);
            }
        }
        words
    }

    /// Returns the first word of the command, or an empty string if it is not a literal.
    pub fn first_word(&self) -> String {
        let word = match (self.words.first(), &self.shell) {
            (Some(PatternWord { script: Some(script), .. }), Some(_)) => {
                script.words.first().and_then(Word::literal)
            }
            (Some(word), _) if !word.text.has_placeholders() => Some(word.text.fill(&Row::empty())),
            _ => None,
        };
        word.unwrap_or_default()
    }

    /// Returns the words that are the same for all rows, splitting scripts into their words. A
    /// program name without a slash is left out, because it is looked up in `PATH`.
    pub fn shared_words(&self) -> Vec<CommandWord> {
        let mut words = Vec::new();
        for (position, word) in self.words.iter().enumerate() {
            if let Some(script) = &word.script {
                let shared = script.words.iter().filter(|word| !word.has_placeholder());
                let shared = shared.flat_map(|word| expand(word, script, &[]));
                let shared = shared.chain(assigned_words(script, &[]));
                // 1 is the nesting depth: this is the outermost script.
                words.extend(with_inner_scripts(shared.collect(), 1));
            } else if !word.text.has_placeholders() {
                let text = word.text.fill(&Row::empty());
                words.extend(
                    (position > 0 || text.contains('/')).then(|| CommandWord::literal(text)),
                );
            }
        }
        words
    }

    /// Returns all words of the command of `row`, splitting scripts into their words. They are in
    /// order, except that a script's nested scripts and the words with variables follow that script.
    pub fn all_words(&self, row: &Row) -> Vec<CommandWord> {
        let words_of = |word: &PatternWord| match &word.script {
            None => word.fill_words(row).into_iter().map(CommandWord::literal).collect(),
            Some(_) if word.text.only_placeholder().is_some() => {
                words_of_text(&word.text.fill(row), 1)
            }
            Some(script) => {
                let values = word.text.placeholders().map(|placeholder| placeholder.values(row));
                let values = Vec::from_iter(values);
                let words = script.words.iter().flat_map(|word| expand(word, script, &values));
                with_inner_scripts(words.chain(assigned_words(script, &values)).collect(), 1)
            }
        };
        self.words.iter().flat_map(words_of).collect()
    }

    /// Returns the words that depend on the row, splitting scripts into their words.
    pub fn row_words(&self, row: &Row) -> Vec<CommandWord> {
        let mut words = Vec::new();
        for word in self.words.iter().filter(|word| word.text.has_placeholders()) {
            match &word.script {
                Some(script) => words.extend(word.row_script_words(script, row)),
                None => words.extend(word.fill_words(row).into_iter().map(CommandWord::literal)),
            }
        }
        words
    }
}

impl PatternWord {
    /// Expands a word that is not shell code. A placeholder on its own yields one word per
    /// argument.
    fn fill_words(&self, row: &Row) -> Vec<String> {
        match self.text.only_placeholder() {
            Some(placeholder) => placeholder.values(row),
            None => vec![self.text.fill(row)],
        }
    }

    /// Expands a script, quoting so that each argument of `row` stays one word.
    fn fill_script(&self, script: &Script, row: &Row, variables: &mut Variables) -> String {
        if self.text.only_placeholder().is_some() {
            // The argument is the whole script, so insert it unquoted.
            return self.text.fill(row);
        }
        let mut contexts = script.contexts.iter().copied();
        let mut fill = |piece: &Piece| match piece {
            Piece::Text(literal) => literal.clone(),
            Piece::Placeholder(placeholder) => {
                let context = contexts.next().unwrap_or(Context::Plain);
                if placeholder.is_unquoted() {
                    placeholder.values(row).join(" ")
                } else {
                    variables.substitute(&placeholder.values(row), context)
                }
            }
        };
        self.text.pieces.iter().map(&mut fill).collect()
    }

    /// Returns the expanded words of `script` that depend on `row`.
    fn row_script_words(&self, script: &Script, row: &Row) -> Vec<CommandWord> {
        if self.text.only_placeholder().is_some() {
            // The argument is the whole script, at nesting depth 1.
            return words_of_text(&self.text.fill(row), 1);
        }
        let values: Vec<Vec<String>> =
            self.text.placeholders().map(|placeholder| placeholder.values(row)).collect();
        let mut words = Vec::new();
        for (position, word) in script.words.iter().enumerate() {
            if !word.has_placeholder() {
                continue;
            }
            let expanded = expand(word, script, &values);
            let unquoted = self.text.placeholders().enumerate();
            let mut unquoted = unquoted.filter(|(_, placeholder)| placeholder.is_unquoted());
            let previous_word =
                position.checked_sub(1).and_then(|position| script.words[position].literal());
            // A shell will parse the expansion again if it is unquoted or follows `-c`, so also
            // read it as an inner script (nesting depth 2).
            if unquoted.any(|(index, _)| word.parts.contains(&WordPart::Placeholder(index)))
                || previous_word
                    .is_some_and(|option| option.starts_with('-') && option.ends_with('c'))
            {
                words.extend(expanded.iter().flat_map(|word| words_of_text(&word.text, 2)));
            }
            words.extend(expanded);
        }
        // Add the words that depend on the row through a variable, like `$s.fq` after `s={}`.
        let shared = assigned_words(script, &[]);
        let assigned = assigned_words(script, &values).into_iter();
        words.extend(assigned.filter(|word| !shared.contains(word)));
        words
    }
}

fn read_script(text: &PlaceholderText) -> Script {
    let tokens = text.pieces.iter().flat_map(|piece| match piece {
        Piece::Text(literal) => literal.chars().map(Token::Character).collect(),
        Piece::Placeholder(_) => vec![Token::Placeholder],
    });
    Script::read(&tokens.collect::<Vec<_>>())
}
