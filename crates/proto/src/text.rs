//! Helpers that read and write text for people and shells. They are neither model nor wire.
//!
//! They are here because crates without IO need them too. They keep no state.

pub mod csv;
pub mod error_excerpt;
pub mod escape;
pub mod explanation_text;
pub mod failure_text;
pub mod glob;
mod note_text;
pub mod quantity;
pub mod shell;
mod wait_text;
