//! The end-to-end tests that `cargo xtask test --slow` runs with the optimised binary.

#![cfg(test)]

use muster_tests::{
    daemon, fixture, hosts, ledger, net, pages, proc, rng, scripted_host, wait, web,
};

mod alone;
mod apps;
mod commands;
mod execution;
/// The linearizability checker of the simulator.
#[path = "../../crates/apps/chaos/src/catalog/linear.rs"]
mod linear;
mod monitoring;
mod network;
mod outages;
mod reruns;
mod sites;
mod task_files;
