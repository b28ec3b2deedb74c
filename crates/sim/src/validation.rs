//! Workloads that are both run on real processes and simulated, to measure the simulator's error.
//!
//! A [`Workload`] says what the tasks do, [`WorkloadTasks`] are the tasks as submitted, and a
//! [`Model`] simulates the same tasks with parameters measured on the host ([`HostParameters`]).
//! Running them for real, and measuring, is the caller's part.

pub mod limit_cases;
mod model;
mod tasks;
pub mod wide_area;
mod workload;

pub use model::{HostParameters, MASTER, Model};
pub use tasks::{OUTPUT, WorkloadTasks, output_bytes, template};
pub use workload::{SITES, WORKERS, Workload, WorkloadFiles, WorkloadKind};
