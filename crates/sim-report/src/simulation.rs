//! Reports of simulated runs: of one run, of a sweep over settings, and of several runs side by
//! side.
//!
//! All of them are read from a [`RunReport`](muster_sim::run::RunReport) alone, so text, page and
//! files agree.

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
