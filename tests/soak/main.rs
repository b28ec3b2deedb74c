//! The end-to-end tests that only `cargo xtask soak` runs.

#![cfg(test)]

use muster_tests::{fixture, hosts, wait};

mod year;
