//! Reports of simulated runs, built from the tables, charts and pages of [`muster_report`].
//!
//! - [`simulation`] reports simulated runs, sweeps over a parameter, and comparisons.
//! - [`recorded_run`] and [`validation`] report real runs beside simulated runs.
//!
//! A *sweep* is a series of simulations with different settings. The root of `muster-sim` defines
//! the other terms.

pub mod recorded_run;
pub mod simulation;
pub mod validation;
