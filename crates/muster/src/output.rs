//! What commands write to the terminal. Standard output is data, standard error is for people.

mod blocked_tasks;
mod catalog_item;
mod confirm;
mod duration;
mod excluded_names;
mod failure_reports;
mod missing_part;
mod on_done;
mod outcome_json;
mod pool_notes;
mod print;
mod report_page;
mod result_notes;
mod run_notes;
mod tally;
mod terminal_reporter;
mod unmatched_patterns;

pub use blocked_tasks::{find_blocked, print_blocked};
pub use catalog_item::item_json;
pub use confirm::confirm;
pub use duration::{format_minutes, local_time};
pub use excluded_names::{warn_of_excluded, warn_of_excluded_here};
pub use failure_reports::FailureReports;
pub use missing_part::MissingPart;
pub use muster_proto::text::shell::quote_line as shell_quote;
pub use on_done::run_on_done;
pub use outcome_json::outcome_json;
pub use pool_notes::print_pool_notes;
pub use print::{print, print_error, stdout_error, store_printed};
pub use report_page::write_page;
pub use result_notes::{describe_notes, describe_unplaced};
pub use run_notes::{UnreadPipe, hint_at_expanded_input, print_warnings, warn_of_variables};
pub use tally::Tally;
pub use terminal_reporter::TerminalReporter;
pub use unmatched_patterns::UnmatchedPatterns;
