//! Tracks each task attempt at the site, from the moment a parent (a master or another foreman)
//! leases it until its result is in the spool, the foreman's durable store of results.
//!
//! The central type is `SiteLeases`, which holds the stage of each lease, the scheduler and the
//! results that are still being downloaded. Leases are kept only in memory.
//!
//! A task enters `leases` and waits for its inputs, and then `placement` assigns it to a child.
//! `leases_ahead` holds a task back until its predecessors have succeeded. `recall`, `stragglers`
//! and `long_runs` may move the task. `results` handles the child's report: a result waits in
//! `arrivals` until its files are downloaded, and any other report goes to `losses`. `releases`
//! drops the leases and results that the parent no longer needs.

pub(crate) mod arrivals;
pub(crate) mod backlog;
pub(crate) mod host_faults;
pub(crate) mod job_ends;
pub(crate) mod leases;
pub(crate) mod leases_ahead;
pub(crate) mod long_runs;
pub(crate) mod losses;
pub(crate) mod placement;
pub(crate) mod recall;
pub(crate) mod releases;
pub(crate) mod results;
pub(crate) mod stragglers;
