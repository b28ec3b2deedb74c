//! The IO side of Muster's daemons: the master, the foreman, the worker and the catalog replica.
//!
//! [`driver`] runs the state machine of any role with real links, disks and processes. [`daemon`]
//! starts a role: it opens the state directory and the links, and starts the driver.
//! [`task_runner`] performs the effects that a worker's state machine requests.
//!
//! [`host`] detects this host's resources. A foreman also manages [`pools`] of workers in batch
//! systems, and enforces its [`site_rules`].
//!
//! # Terms
//!
//! This crate also uses the terms of `muster-proto`, `muster-executor`, `muster-pool` and
//! `muster-transport`.
//!
//! - A *mirror* is a standby's continuously updated copy of the primary's journal and files. To
//!   *fence* a master is to stop it because another process has taken over.
//! - A *claim* in the catalog binds a project's name to a master's id.
//! - The *spool* is a foreman's durable state, rebuilt from its journal. It includes the results
//!   that no master has acknowledged yet.
//! - The *pool keeper* submits and cancels the jobs of a foreman's pools.
//! - A *mark* records who wrote a file in site storage.
//! - A *note* is a warning that `muster status` prints.
//!
//! # Where to change what
//!
//! - Holding replies until the journal is synced: `driver/journal_writer.rs` and
//!   `driver/pending_effects.rs`.
//! - SIGTERM: `driver.rs` passes it to the state machine as `Input::Drain`.
//! - The environment variables of tasks: `task_runner/translate.rs`.
//! - Which tasks get an overlay mount: `task_runner/overlay.rs`.
//! - Site storage and object stores: `storage.rs`. See `docs/decisions/0022-site-storage.md`.
//! - The history of finished tasks: `daemon/event_log.rs`.
//! - Mirroring and backups: `daemon/standby_driver.rs`. `muster-standby` decides which master may
//!   acknowledge. See `docs/decisions/0017-standby.md`.
//! - Claiming a project's name: `daemon/project_name.rs`.
//! - The catalog service and its clients: `catalog.rs`.

pub mod catalog;
pub mod copy_request;
pub mod daemon;
pub mod driver;
pub mod host;
pub mod host_notes;
pub mod pools;
pub mod runtime;
pub mod site_rules;
pub mod storage;
pub mod task_runner;
