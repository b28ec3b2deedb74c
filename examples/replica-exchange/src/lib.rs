//! The ensemble of `muster demo`: replica exchange of ubiquitin.
//!
//! It shows how a program drives Muster with [`muster_frontend::Client`]: each round submits a task for every temperature,
//! waits for the outcomes, exchanges replicas, and submits the next round. A replica's state is an output of one round
//! and an input of the next; it stays in the master's store and goes to the site that runs the replica next.
//!
//! - [`ensemble`] has the parameters, and [`tasks`] makes tasks of them. The external program, `examples/gomodel`, and
//!   the protein are compiled in.
//! - [`rounds`] runs the ensemble, and [`record`] keeps what was observed: outcomes, and the master's status.
//! - [`summary`] and [`page`] report the result, checked against physics.

pub mod ensemble;
pub mod page;
mod progress;
pub mod record;
pub mod rounds;
pub mod summary;
pub mod tasks;
pub mod timeline;

pub use muster_workflow::replica_exchange::Exchange;
