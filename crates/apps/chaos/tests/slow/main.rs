//! The chaos tests that `cargo xtask test --slow` runs.

#![cfg(test)]

mod catalog;
mod chaos;
mod control;
mod mutants;
mod standby;
