//! Drivers and daemons of the master, the foreman, the worker and the catalog replica.
//!
//! [`driver`] runs the state machine of any role with real links, disks and processes. [`daemon`] starts a role: it
//! opens the state directory and the links, and starts the driver. [`task_runner`] performs the effects that a worker's
//! state machine requests.
//!
//! [`host`] detects the resources of this host. A foreman also keeps [`pools`] of workers in batch
//! systems, and obeys its [`site_rules`].

pub mod active_environment;
pub mod catalog;
pub mod copy_request;
pub mod daemon;
pub mod driver;
pub mod host;
pub mod pools;
pub mod runtime;
pub mod site_rules;
pub mod storage;
pub mod task_runner;
