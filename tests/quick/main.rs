//! The end-to-end tests that `cargo xtask test` runs with the unoptimised binary.

#![cfg(test)]

use muster_tests::{daemon, fixture, pages, wait};

mod exec;
mod formats;
mod modes;
mod other_release;
mod overwrite_rules;
mod printed_output;
mod private_state;
mod records;
mod refused_syntax;
mod reports;
mod result_origins;
mod selectors;
mod shell_commands;
mod topologies;
mod up_to_date;
mod variables;
mod waits;
