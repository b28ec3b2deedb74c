//! The leases of the site: from their assignment to their spooled result.
//!
//! This module owns `SiteLeases`: the stage of each lease, the scheduler and the arriving results.
//! It pins files in the cache, sends over the links, and records results. Leases are not durable.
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
