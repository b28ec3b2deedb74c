//! What commands write to the terminal. Standard output is data, standard error is for people.

mod matrix;
mod missing_part;
mod on_done;
mod print;
mod result_file;
mod result_notes;
mod shell_quote;
mod unmatched_patterns;

pub use matrix::{Matrix, MatrixFormat};
pub use missing_part::MissingPart;
pub use on_done::run_on_done;
pub use print::{print, print_error, stdout_error};
pub use result_file::ResultFile;
pub use result_notes::{describe_notes, describe_unplaced};
pub use shell_quote::shell_quote;
pub use unmatched_patterns::UnmatchedPatterns;
