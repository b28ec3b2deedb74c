//! A deterministic simulator that runs the state machines of masters, foremen and workers in
//! virtual time.
//!
//! [`world`] is a discrete-event simulation of hosts, disks and a network. It drives the same state
//! machines as the daemons. [`run`] simulates a [`scenario`] and measures it, and `muster-chaos`
//! injects faults. The same seed gives the same events, byte for byte.
//!
//! This crate uses no real time, sockets, files or threads.
//!
//! # Terms
//!
//! This crate also uses the terms of `muster-proto`.
//!
//! - A *world* is one simulation. An *actor* is a simulated host and the process on it. An actor's
//!   *incarnation* counts the starts of its process.
//! - A *run* on a worker is one execution of an attempt, and a *task model* decides how long it
//!   takes and how it ends. A *hop* is one stage of an attempt, such as "lease to start".
//! - A *fetch* is one process's download of a file. A *channel* is a bandwidth limit that
//!   concurrent transfers share, such as a disk or one direction of a network link.
//! - A *mutant* is a deliberately injected bug that the tests must detect.
//! - A *scenario* describes a workload, and a *variant* is a named set of overrides. A *job list*
//!   is a table with one row, a *job*, for each task.
//! - A *pilot* is a batch job that runs one worker.
//! - A foreman's journal is its *spool*, and a standby's copy of the primary's state is a *mirror*.
//!
//! # Where to change what
//!
//! - The model of hosts, disks and links: `world.rs`. See `docs/decisions/0005-simulated-world.md`.
//! - Simulated CPU costs: `world/processor.rs`. `crates/apps/experiments/src/role_costs.rs`
//!   measures them.
//! - The work in a scenario: `scenario/work_keys.rs` and `scenario/job_list.rs`.
//! - Reports: `crates/apps/experiments/src/reports/simulation/`.

pub mod actor;
pub mod demand_reader;
pub mod disk;
pub mod event_hash;
pub mod event_queue;
pub mod network;
pub mod replay;
pub mod role_machine;
pub mod run;
pub mod scenario;
pub mod scripted_task;
pub mod task_model;
pub mod user;
pub mod validation;
pub mod world;

pub use muster_proto::rng;
