//! Errors in argument lists, tables and placeholders.
//!
//! The syntax follows GNU Parallel.

use muster_proto::text::quantity::counted;

use std::io;

/// The reason why arguments are invalid or cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum InvalidArguments {
    /// There is no command before the first `:::`.
    #[error(
        "there is no command: write it after --, as in: muster run -- convert {{}} {{.}}.png ::: *.jpg"
    )]
    NoCommand,
    /// `:::+` or `::::+` has no preceding source.
    #[error("{0} needs an earlier ::: to link its arguments to")]
    Unlinked(&'static str),
    /// A file of arguments cannot be read.
    #[error("cannot read arguments from {file}: {source}")]
    File { file: String, source: io::Error },
    /// A placeholder looks like a misspelt column name.
    #[error("{{{text}}} is not a column; did you mean {{{column}}}?")]
    Misspelt {
        /// The text between the braces.
        text: String,
        /// The closest column name.
        column: String,
    },
    /// A placeholder names an unknown column.
    #[error("{written} is not a column; {columns}. {AS_TEXT}")]
    NoColumn {
        /// The placeholder as written, including its braces.
        written: String,
        /// A phrase that lists the available columns.
        columns: String,
    },
    /// A placeholder's position is out of range.
    #[error(
        "{written} does not match an argument, because each task has only {arguments}; add a source \
         with :::, or split entries with --colsep. {AS_TEXT}",
        arguments = counted(width, "argument")
    )]
    NoPosition {
        /// The placeholder as written, including its braces.
        written: String,
        /// The number of arguments per task.
        width: usize,
    },
    /// A `--plus` placeholder is used without `--plus`.
    #[error("{0} is a placeholder only with --plus. {AS_TEXT}")]
    NeedsPlus(String),
    /// A valid position follows a character class, as in `[0-9]{2}`. Holds the number.
    #[error(
        "{{{0}}} follows a character class; write {{{0},{0}}} for a repetition, or {{={0}=}} for \
         the argument"
    )]
    Repetition(String),
    /// `${name}` has the name of a column, and no such variable is set. Holds the name.
    #[error(
        "${{{0}}} is a shell variable that is not set; write {{{0}}} for the column, or ${0} for \
         the variable"
    )]
    Variable(String),
    /// A column has a format, as in `{name:.2f}`.
    #[error("{0} cannot be expanded, because only muster.map formats values. {AS_TEXT}")]
    Format(String),
    /// `{}` has several values, and is part of a longer word.
    #[error(
        "{{}} stands for several values inside a longer argument, which GNU parallel would split \
         or repeat; write {{1}}, {{2}} and so on"
    )]
    SeveralValues,
    /// A separate argument looks like a shell operator, or has quotes of its own.
    #[error(
        "no shell reads the separate argument {word:?}; for shell syntax, write the command as \
         {for_shell}, or to pass the argument to the program, as {for_program}"
    )]
    ShellSyntax { word: String, for_shell: String, for_program: String },
    /// One of Muster's options is in a list of arguments.
    #[error(
        "{0} follows :::, but Muster's options go before the command, as in: {0} -- COMMAND ::: \
         ARGUMENTS. If it is an argument for a task, list the arguments in a file, and write :::: \
         FILE"
    )]
    LateOption(String),
    /// `{= =}` contains unsupported Perl code.
    #[error(
        "{0} cannot be expanded: the only Perl that Muster supports is s/PATTERN/TEXT/ with the \
         flags g and i, without variables or look-around; compute the value in the command line \
         instead"
    )]
    Perl(String),
    /// A `--plus` placeholder is not supported.
    #[error(
        "{0} cannot be expanded: Muster does not support this form of --plus, or its pattern is not \
         a regular expression"
    )]
    UnsupportedForm(String),
    /// `--header` was given a line number, but there is no table.
    #[error(
        "--header takes a line number only with --from-csv; --header : names the arguments of a list"
    )]
    HeaderLine,
    /// A file name contains `{%}`, the slot number, which is known only when the task runs.
    #[error(
        "{0}: {{%}} is known only when a task runs, so it works only in the command and in --env; \
         use {{#}}, the task's number"
    )]
    SlotOfFile(String),
    /// Standard input has data, but the command reads no arguments from it.
    #[error(
        "standard input has data, which no task reads; end the command with :::: - to take \
         arguments from its lines, use `muster exec` to pass it to one program, or write < /dev/null"
    )]
    UnusedInput,
    /// A row or a value of a table is ambiguous.
    #[error("{file}, line {line}: {what}")]
    UnclearTable {
        file: String,
        /// The line, counted from 1.
        line: u64,
        /// The error and a remedy.
        what: String,
    },
    /// An argument cannot be quoted where its placeholder is, so the shell would run it as code.
    #[error("the argument {value:?} cannot be quoted inside {place}; {remedy}")]
    Unquotable {
        value: String,
        /// The shell construct around the placeholder.
        place: &'static str,
        /// What the user can do instead.
        remedy: &'static str,
    },
    /// An array is not a valid range of numbers.
    #[error("{0:?} is not an array: write FIRST-LAST or FIRST-LAST:STEP, such as 1-1000")]
    NoArray(String),
    /// The number of argument combinations overflows a `u64`.
    #[error("the sources of arguments have too many combinations; use fewer or shorter ones")]
    TooMany,
}

/// How to write braces that are not a placeholder.
const AS_TEXT: &str =
    "To pass such braces as text, quote the whole command, and put '' after the opening brace";
