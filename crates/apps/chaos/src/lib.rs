//! The chaos tests, which check Muster's guarantees under random faults in virtual time.
//!
//! [`federation`] generates topologies, workloads and faults from seeds, runs them in the world of
//! [`muster_sim`], and reports the seeds that violate a guarantee. [`checkers`] observe that world.
//! [`catalog`] and [`standby`] test replication and failover.
//!
//! # Terms
//!
//! This crate also uses the terms of [`muster_sim`].
//!
//! - A *chaos test* injects random faults into a world. Its *profile* is a named configuration. A
//!   test may *focus* on a pair of features, and a *steered* draw is repeated until it suits those
//!   features.
//! - The *book* (`TaskBook`) is the checkers' own record of all tasks and outcomes.

pub mod catalog;
pub mod checkers;
pub mod federation;
pub mod standby;
