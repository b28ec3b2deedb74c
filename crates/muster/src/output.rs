//! Terminal output shared by the commands. Data goes to standard output, and messages go to
//! standard error.

mod catalog_item;
mod confirm;
mod deployment;
mod dry_run;
mod duration;
mod excluded_names;
mod kept_tasks;
mod on_done;
mod outcome_json;
mod print;
mod progress;
mod report_page;
mod result_notes;
mod run_notes;
mod run_printer;
mod spilled_streams;
mod streams;
mod tally;
mod terminal_reporter;
mod unoptimised;

pub use catalog_item::item_json;
pub use confirm::confirm;
pub use deployment::{describe_steps, print_notice, print_steps};
pub use dry_run::dry_run;
pub use duration::{format_minutes, local_time};
pub use excluded_names::{warn_of_excluded, warn_of_excluded_here};
pub use kept_tasks::{report_kept, report_nothing_to_run};
pub use muster_deploy::waiting::{Waiting, wait_for};
pub use muster_proto::text::shell::quote_line as shell_quote;
pub use on_done::run_on_done;
pub use print::{print, print_error};
pub use progress::ProgressPrinter;
pub use report_page::write_page;
pub use run_notes::{hint_at_expanded_input, print_note};
pub use run_printer::{PrintStyle, RunPrinter, StreamFormat};
pub use streams::Streams;
pub use tally::Tally;
pub use terminal_reporter::TerminalReporter;
pub use unoptimised::warn_if_unoptimised;
