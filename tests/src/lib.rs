//! End-to-end tests that start real `muster` processes, kill them, cut their network, and check
//! Muster's guarantees.
//!
//! Tests can run in parallel because each test has its own keys, state and loopback ports (see
//! `fixture`), and leaves no process behind. Results are checked against independent evidence: a
//! log file that tasks append to (`ledger`), contents that the test computes, or `/proc`.
//!
//! `MUSTER_BIN` selects the binary under test; without it, the binary is built first. With
//! `MUSTER_SOAK` set, the fault injection tests run for minutes. Name prefixes such as `u1_` refer
//! to `docs/reference/guarantees.md`.
//!
//! Tests of a single process are next to that process's code.

#[cfg(test)]
mod all_nodes;
#[cfg(test)]
mod arguments;
#[cfg(test)]
mod as_typed;
#[cfg(test)]
mod backups;
#[cfg(test)]
mod campaign;
#[cfg(test)]
mod campuses;
#[cfg(test)]
mod catalog;
#[cfg(test)]
mod checkpoints;
#[cfg(test)]
mod coming_from;
#[cfg(test)]
mod contracts;
#[cfg(test)]
mod crashes;
#[cfg(test)]
mod daemon;
#[cfg(test)]
mod direct_files;
#[cfg(test)]
mod discovery;
#[cfg(test)]
mod disk_full;
#[cfg(test)]
mod distant_site;
#[cfg(test)]
mod elections;
#[cfg(test)]
mod ensembles;
#[cfg(test)]
mod exclusion;
#[cfg(test)]
mod exec;
#[cfg(test)]
mod fairness;
#[cfg(test)]
mod far_campuses;
#[cfg(test)]
mod fencing;
#[cfg(test)]
mod file_costs;
#[cfg(test)]
mod files;
#[cfg(test)]
mod fixture;
#[cfg(test)]
mod formats;
#[cfg(test)]
mod hostile;
#[cfg(test)]
mod hosts;
#[cfg(test)]
mod incremental;
#[cfg(test)]
mod later_commands;
#[cfg(test)]
mod ledger;
#[cfg(test)]
mod like_parallel;
/// The linearizability checker of the simulator.
#[cfg(test)]
#[path = "../../crates/sim/src/catalog/linear.rs"]
mod linear;
#[cfg(test)]
mod login_node;
#[cfg(test)]
mod logs;
#[cfg(test)]
mod made_inputs;
#[cfg(test)]
mod manual;
#[cfg(test)]
mod many_files;
#[cfg(test)]
mod members;
#[cfg(test)]
mod net;
#[cfg(test)]
#[cfg(target_arch = "x86_64")]
mod old_hosts;
#[cfg(test)]
mod operators;
#[cfg(test)]
mod orphans;
#[cfg(test)]
mod pages;
#[cfg(test)]
mod partition;
#[cfg(test)]
mod pipelines;
#[cfg(test)]
mod pools;
#[cfg(test)]
mod proc;
#[cfg(test)]
mod protected_keys;
#[cfg(test)]
mod reports;
#[cfg(test)]
mod reserves;
#[cfg(test)]
mod restores;
#[cfg(test)]
mod result_files;
#[cfg(test)]
mod result_origins;
#[cfg(test)]
mod resumed_runs;
#[cfg(test)]
mod retries;
#[cfg(test)]
mod rng;
#[cfg(test)]
mod row_requests;
#[cfg(test)]
mod same_as_here;
#[cfg(test)]
mod saved_files;
#[cfg(test)]
mod scripted_host;
#[cfg(test)]
mod service;
#[cfg(test)]
mod shared_resources;
#[cfg(test)]
mod sim_vs_real;
#[cfg(test)]
mod simulated;
#[cfg(test)]
mod site_storage;
#[cfg(test)]
mod size_limits;
#[cfg(test)]
mod standby;
#[cfg(test)]
mod storage;
#[cfg(test)]
mod studies;
#[cfg(test)]
mod submit_model;
#[cfg(test)]
mod submits;
#[cfg(test)]
mod task_records;
#[cfg(test)]
mod topologies;
#[cfg(test)]
mod up;
#[cfg(test)]
mod up_to_date;
#[cfg(test)]
mod views;
#[cfg(test)]
mod wait;
#[cfg(test)]
mod waits;
#[cfg(test)]
mod web;
#[cfg(test)]
mod worker;
#[cfg(test)]
mod workflows;
#[cfg(test)]
mod year;
