//! The leases of the site: from their assignment to their spooled result.
//!
//! It owns the stage of each lease and the arriving results. It drives the scheduler, pins files in
//! the cache, and records results. Leases are not durable.
//!
//! `leases` takes a task, waits for its inputs and places it at a child. `leases_ahead` first holds
//! it until its predecessors have succeeded. `recall`, `stragglers` and `long_runs` may move it.
//! `results` takes its report, which waits in `arrivals` until its files are here.

pub(crate) mod arrivals;
pub(crate) mod leases;
pub(crate) mod leases_ahead;
pub(crate) mod long_runs;
pub(crate) mod recall;
pub(crate) mod results;
pub(crate) mod stragglers;
