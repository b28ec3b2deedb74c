//! Brings the results of tasks to this computer.
//!
//! `download` fetches outputs and streams. `result_places` chooses the name under which each
//! output is written. `notes` tells the user what tasks have lacked or left behind.

pub mod download;
pub mod notes;
pub mod result_places;
pub(crate) mod stream_contents;
pub(crate) mod unpack_results;
