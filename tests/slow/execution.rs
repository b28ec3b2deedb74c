//! Tests of how workers run tasks: resources, checkpoints and confinement.

pub mod checkpoints;
pub mod confinement;
pub mod exclusion;
#[cfg(target_arch = "x86_64")]
pub mod old_hosts;
pub mod row_requests;
pub mod shared_resources;
pub mod worker;
