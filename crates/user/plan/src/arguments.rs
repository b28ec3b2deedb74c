//! Expands one command line into many by substituting arguments for placeholders.
//!
//! The notation is GNU parallel's. Unsupported notation is refused, so a command
//! never silently behaves differently (guarantee U1).
//!
//! 1. `sources` splits the line at `:::` into argument lists, and numbers their combinations.
//!    `table` and `text_file` read lists from files. Combinations are computed on demand, so a
//!    million tasks need no more memory than their lists.
//! 2. `braces` decides for each pair of braces whether it is a placeholder. `argument_part` and
//!    `edit` compute the values of placeholders.
//! 3. `command_pattern` substitutes the values into the command. [`muster_proto::text::script`]
//!    parses the parts that a shell runs, and `script_variables` keeps the shell from splitting an
//!    argument.
//! 4. `notation` and `operators` refuse commands that GNU parallel would interpret differently.
//!
//! The caller provides the function that reads files of arguments.

mod argument_part;
mod assigned_words;
mod braces;
mod column_separator;
mod command_pattern;
mod edit;
mod error;
mod notation;
mod operators;
mod placeholders;
mod quoted_words;
mod row_order;
mod script_variables;
mod script_words;
mod shell_line;
mod sources;
mod table;
mod text_file;

pub use braces::{has_list_placeholder, join_expressions, names_in_braces};
pub use column_separator::ColumnSeparator;
pub use command_pattern::CommandPattern;
pub use error::InvalidArguments;
pub use notation::check_notation;
pub use operators::check_operators;
pub use placeholders::PlaceholderText;
pub use quoted_words::{QuotedWords, UnclosedQuote};
pub use script_words::CommandWord;
pub use shell_line::{Shell, is_shell_line};
pub use sources::{ArgumentSources, Column, Group, Row, split_command_line};
pub use table::{HeaderPlace, Table, TableOptions, read_measurements};
pub use text_file::{decode_text, plain_reader, plain_text, read_text};

#[cfg(test)]
mod tests;
