//! Helpers that parse and format text for users and shells.
//!
//! They keep no state, and are not part of the data model or the wire protocol. They are in this
//! crate because crates without IO need them too.

pub mod csv;
pub mod error_excerpt;
pub mod escape;
pub mod explanation_text;
pub mod failure_text;
pub mod glob;
pub mod missing_part;
mod note_text;
pub mod quantity;
pub mod script;
pub mod secrets;
pub mod shell;
mod wait_text;
