//! Downloads the results of tasks to this computer.
//!
//! `download` fetches output files, standard output and standard error. The caller supplies the
//! `destinations`, and `result_places` decides whether an existing file is overwritten. `notes`
//! tells the user about missing inputs and discarded files.

pub mod destinations;
pub mod download;
pub mod failure_reports;
pub mod notes;
pub mod obstacles;
pub mod overlaps;
pub mod replacement;
pub mod result_places;
pub(crate) mod stream_contents;
pub(crate) mod unpack_results;
