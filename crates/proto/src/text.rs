//! Helpers that read and write text for people and shells. They are neither model nor wire.
//!
//! They are here because crates without IO need them too. They keep no state.

pub mod csv;
pub mod escape;
pub mod failure_text;
pub mod glob;
pub mod quantity;
pub mod shell;
