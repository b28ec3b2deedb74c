//! Command-line options for worker pools and for the data that a site makes available to tasks.
//!
//! They are defined here rather than with the commands, because sites store them and because
//! `muster site add` parses them on the remote host.

pub mod counted;
pub mod kubernetes;
pub mod offered_data;
pub mod overlay;
pub mod people;
pub mod pool;
pub mod pool_words;
pub mod program;
pub mod site_options;
