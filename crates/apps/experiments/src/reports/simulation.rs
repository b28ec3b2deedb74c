//! Reports for a single simulated run, a parameter sweep, and a comparison of several runs.
//!
//! Every report is derived only from a [`RunReport`](muster_sim::run::RunReport), so the text, HTML
//! and CSV outputs agree.

mod comparison;
mod csv;
mod estimate;
mod figures;
#[cfg(test)]
mod fixture;
mod metrics;
mod page;
mod sweep;
mod tables;
mod text;

pub use comparison::{Comparison, Side};
pub use csv::SweepTasks;
pub use csv::files as csv_files;
pub use figures::files as figure_files;
pub use page::page;
pub use sweep::Sweep;
pub use text::{completion, first_sentence, text};
