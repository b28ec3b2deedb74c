//! Tests of workflows, the demo and the simulator.

pub mod demo;
pub mod incremental;
pub mod sim_vs_real;
pub mod simulated;
pub mod workflows;
