//! Sends tasks and their inputs to a master.

pub mod submit_ensemble;
