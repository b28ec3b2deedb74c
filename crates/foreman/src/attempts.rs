//! The leases of the site: from their assignment to their spooled result.
//!
//! It owns `SiteLeases`: the stage of each lease, the scheduler and the arriving results. It pins
//! files in the cache, sends over the links, and records results. Leases are not durable.
//!
//! A task enters `leases`, waits for its inputs, and gets a child in `placement`. `leases_ahead`
//! first holds it until its predecessors have succeeded. `recall`, `stragglers` and `long_runs` may
//! move it. `results` orders the steps for its report: a result waits in `arrivals` until its files
//! are here, anything else goes to `losses`. `releases` drops what its parent needs no longer.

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
