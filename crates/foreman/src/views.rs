//! Reports about the site: to parents, to pools and to the site's log.
//!
//! It may read all state, but records no event and changes no lease.
//!
//! A waiting task counts in the `demand`, and a running one in the `activity` and the `status`,
//! which also relays its live output. Its end goes to the `task_log`.

pub(crate) mod activity;
pub(crate) mod demand;
pub(crate) mod status;
pub(crate) mod task_log;
