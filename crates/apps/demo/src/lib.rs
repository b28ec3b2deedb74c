//! The ensemble behind `muster demo`: replica exchange of the protein ubiquitin. Several copies
//! (replicas) of the protein are simulated at different temperatures, and periodically swap them.
//!
//! This crate shows how an application drives Muster with [`muster_session::Client`]. Each round
//! submits one task per temperature, waits for the outcomes, and exchanges replicas. A replica's
//! state is an output of one round and an input of the next. It stays in the master's store and is
//! transferred to the site that runs the replica next.
//!
//! - [`ensemble`] defines the parameters, and [`tasks`] builds tasks from them. The external
//!   program, `crates/apps/demo/gomodel`, and the protein are compiled in.
//! - [`rounds`] submits and collects the rounds. [`run`] runs them for `muster demo`, while
//!   [`record`] collects the outcomes and the master's status.
//! - [`summary`] and [`page`] report the results and check that they are physically plausible.
//! - [`federation`] is `muster demo federation`: the same rounds beside a second project, on shared
//!   sites, with faults.

pub mod ensemble;
pub mod federation;
pub mod page;
mod progress;
pub mod record;
pub mod rounds;
pub mod run;
pub mod summary;
pub mod tasks;
pub mod timeline;

pub use muster_workflow::replica_exchange::Exchange;
