//! Tracks each task attempt at the site, from the moment a parent leases it until its result is in
//! the spool.
//!
//! The central type is `SiteLeases`, which holds the stage of each lease, the scheduler and the
//! results that are still being downloaded. Leases are kept only in memory.
//!
//! An attempt passes through the submodules in this order:
//!
//! 1. `leases` accepts the task, which then waits for its inputs. If the task's predecessors have
//!    not succeeded yet, `leases_ahead` holds it back.
//! 2. `placement` assigns the task to a child. `recall`, `stragglers` and `long_attempts` may move
//!    it later.
//! 3. `results` handles the child's report. A result waits in `arrivals` until its files are
//!    downloaded. An attempt that ended without a result goes to `losses`.
//! 4. `releases` drops the leases and results that the parent no longer needs.

pub(crate) mod arrivals;
pub(crate) mod backlog;
pub(crate) mod host_faults;
pub(crate) mod job_ends;
pub(crate) mod leases;
pub(crate) mod leases_ahead;
pub(crate) mod long_attempts;
pub(crate) mod losses;
pub(crate) mod placement;
pub(crate) mod recall;
pub(crate) mod releases;
pub(crate) mod results;
pub(crate) mod stragglers;
