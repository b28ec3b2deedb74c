//! Turns what a user has written into tasks. Nothing here talks to a master.
//!
//! `task_options` has the options that all front ends share. `arguments` expands a command line,
//! `command_files` finds the files that it names, and `ensemble` builds the tasks: a template
//! with the settings that they share, and for each task a body with the rest.

pub mod arguments;
pub mod command_files;
pub mod directory_entries;
pub mod ensemble;
pub mod in_place;
pub(crate) mod input_pattern;
pub(crate) mod sandbox_name;
pub mod sandbox_path;
pub mod task_options;
pub mod url_inputs;
