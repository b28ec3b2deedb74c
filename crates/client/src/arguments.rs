//! Expands one command line to many: sources of arguments, and placeholders in words that they fill.
//!
//! The syntax is that of GNU parallel. A filled word stays one word, and so does an argument in a script for a shell.
//! Only the sources are stored; each row is computed from its number, so a million tasks need no more memory than their
//! sources.
//!
//! The module performs no IO. The caller provides the function that reads files.

mod placeholders;
mod row_order;
mod script;
mod shell_line;
mod sources;
mod table;
mod text_file;

pub use placeholders::{CommandPattern, PlaceholderText, find_misspelt};
pub use shell_line::{is_shell_line, split_words, words_in_scripts};
pub use sources::{ArgumentSources, Column, Group, InvalidArguments, Row, split_command_line};
pub use table::to_plain_table;
pub use text_file::plain_text;

#[cfg(test)]
mod tests;
