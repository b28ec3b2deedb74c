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
    /// A table has no header, or a quote in it is never closed.
    #[error(
        "{file} is not a table: its first line must name the columns, and every quote must be \
         closed"
    )]
    NoTable { file: String },
    /// A table row has a different number of fields than the header.
    #[error(
        "row {row} of {file} has {found} fields; its header has {wanted}. Correct the row, or name the separator with --colsep and the line of the header with --header"
    )]
    Ragged {
        file: String,
        /// The row; the header is row 1.
        row: usize,
        /// The number of fields in the row.
        found: usize,
        /// The number of fields in the header.
        wanted: usize,
    },
    /// A placeholder looks like a misspelt column name.
    #[error("{{{text}}} is not a column; did you mean {{{column}}}?")]
    Misspelt {
        /// The text between the braces.
        text: String,
        /// The closest column name.
        column: String,
    },
    /// A placeholder names an unknown column, and the command uses no valid column.
    #[error("{written} is not a column; {columns}")]
    NoColumn {
        /// The placeholder as written, including its braces.
        written: String,
        /// A phrase that lists the available columns.
        columns: String,
    },
    /// A placeholder's position is out of range.
    #[error(
        "{written} does not match an argument, because each task has only {arguments}; add a source \
         with :::, or split entries with --colsep",
        arguments = counted(width, "argument")
    )]
    NoPosition {
        /// The placeholder as written, including its braces.
        written: String,
        /// The number of arguments per task.
        width: usize,
    },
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
    /// Standard input is redirected from a file, but the command reads no arguments from it.
    #[error(
        "standard input is a file: take arguments from its lines with :::: -, or write < /dev/null"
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
