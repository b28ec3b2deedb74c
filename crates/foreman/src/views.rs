//! The foreman's reports about its site. They go to its parents, to the pools that start its
//! workers, and to the site's log.
//!
//! This module may read all state, but records no event and changes no lease.
//!
//! `demand` reports waiting tasks. `activity` and `status` report running tasks, and `status` also
//! relays their live output. `task_log` logs finished tasks.

pub(crate) mod activity;
pub(crate) mod demand;
pub(crate) mod status;
pub(crate) mod task_log;
