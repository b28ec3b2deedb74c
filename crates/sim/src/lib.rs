//! A deterministic simulator that runs the state machines of masters, foremen, workers and the
//! catalog in virtual time.
//!
//! [`world`] is a discrete-event simulation of hosts, disks and a network. It drives the same state
//! machines as the daemons. [`checkers`] observe it and verify Muster's guarantees. [`chaos`]
//! generates topologies, workloads and faults from seeds, and reports the seeds that violate a
//! guarantee. [`run`] simulates a [`scenario`] and measures it. The same seed gives the same
//! events, byte for byte.
//!
//! This crate uses no real time, sockets, files or threads.
//!
//! # Where to change what
//!
//! - The model of hosts, disks and links: `world.rs`. See `docs/decisions/0005-simulated-world.md`.
//! - Injected faults: `chaos.rs`.
//! - Simulated CPU costs: `world/processor.rs`. `crates/experiments/src/role_costs.rs`
//!   measures them.
//! - The work in a scenario: `scenario/work_keys.rs` and `scenario/job_list.rs`.
//! - Reports: `crates/sim-report/src/simulation/`.

pub mod actor;
pub mod catalog;
pub mod chaos;
pub mod chaos_task;
pub mod checkers;
pub mod demand_reader;
pub mod disk;
pub mod event_hash;
pub mod event_queue;
pub mod network;
pub mod replay;
pub mod role_machine;
pub mod run;
pub mod scenario;
pub mod standby;
pub mod task_model;
pub mod user;
pub mod validation;
pub mod world;

pub use muster_proto::rng;
