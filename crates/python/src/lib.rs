//! The extension module `muster._core`: Muster's client and an embedded master for Python.
//!
//! Two packages use it: `muster`, for new scripts, and `work_queue`, a drop-in replacement for the
//! Work Queue module. `muster_session::queue` does the work on its own threads, which never hold
//! Python's GIL. This crate converts between Python objects and the frontend's types.

#![warn(missing_docs)]

use pyo3::prelude::*;

mod core;
mod errors;
mod inputs;
mod map;
mod options;
mod outcome;
mod outputs;
mod pattern;
mod work_queue;

/// The low-level interface of the package `muster`.
#[pymodule]
mod _core {
    #[pymodule_export]
    use super::core::{Core, find_program};
    #[pymodule_export]
    use super::errors::MusterError;
    #[pymodule_export]
    use super::inputs::is_uploaded;
    #[pymodule_export]
    use super::map::PlannedMap;
    #[pymodule_export]
    use super::options::{FailureLimit, Options, parse_memory, parse_time_limit, shell_words};
    #[pymodule_export]
    use super::outcome::{Outcome, Written, error_message, find_matches};
    #[pymodule_export]
    use super::pattern::Pattern;
    #[pymodule_export]
    use super::work_queue::{
        Manager, TaskReport, empty_stats, limitation, remote_name, result_name,
    };
}
