//! Downloads the results of tasks to this computer.
//!
//! `download` fetches output files, standard output and standard error. `notes` tells the user about
//! missing programs and unmatched output patterns.

pub mod download;
pub mod failure_reports;
pub mod notes;
pub mod obstacles;
pub mod overlaps;
pub(crate) mod stream_contents;
pub(crate) mod unpack_results;
