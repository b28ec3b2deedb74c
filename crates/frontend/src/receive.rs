//! Brings the results of tasks to this computer.
//!
//! `download` fetches outputs and streams for every front end. Its caller gives the `destinations`,
//! and `result_places` decides whether a file that is there already stays. `notes` tells the user
//! what tasks have lacked or left behind.

pub mod destinations;
pub mod download;
pub mod failure_reports;
pub mod notes;
pub mod obstacles;
pub mod replacement;
pub mod result_places;
pub(crate) mod stream_contents;
pub(crate) mod unpack_results;
