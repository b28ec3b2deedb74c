//! Scripted tests of the scheduler.

#![allow(clippy::unwrap_used, reason = "a script that cannot be read fails its test")]

mod script;
