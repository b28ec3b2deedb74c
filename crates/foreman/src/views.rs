//! Reports about the site: to parents, to pools and to the site's log.
//!
//! This module may read all state, but records no event and changes no lease.
//!
//! `demand` reports waiting tasks. `activity` and `status` report running tasks, and `status` also
//! relays their live output. `task_log` logs finished tasks.

pub(crate) mod activity;
pub(crate) mod demand;
pub(crate) mod status;
pub(crate) mod task_log;
