//! The end-to-end tests that `cargo xtask test --slow` runs with the optimised binary.

#![cfg(test)]

use muster_tests::{
    daemon, fixture, hosts, ledger, net, pages, proc, rng, scripted_host, wait, web,
};

mod all_nodes;
mod alone;
mod arguments;
mod as_typed;
mod backups;
mod campuses;
mod checkpoints;
mod coming_from;
mod confinement;
mod contracts;
mod crashes;
mod demo;
mod direct_files;
mod discovery;
mod disk_full;
mod distant_site;
mod elections;
mod ensembles;
mod exclusion;
mod fencing;
mod files;
mod incremental;
mod later_commands;
mod like_bash;
mod like_parallel;
/// The linearizability checker of the simulator.
#[path = "../../crates/apps/chaos/src/catalog/linear.rs"]
mod linear;
mod logs;
mod lost_files;
mod made_inputs;
mod manual;
mod many_files;
mod members;
mod network;
#[cfg(target_arch = "x86_64")]
mod old_hosts;
mod operators;
mod partition;
mod pipelines;
mod pools;
mod reserves;
mod restores;
mod result_files;
mod resumed_runs;
mod retries;
mod row_requests;
mod same_as_here;
mod saved_files;
mod seen_files;
mod service;
mod shared_resources;
mod sim_vs_real;
mod simulated;
mod site_storage;
mod size_limits;
mod standby;
mod storage;
mod studies;
mod study_model;
mod study_rows;
mod submits;
mod task_records;
mod up;
mod views;
mod worker;
mod workflows;
