//! The files of the site's cache, and the space that they take.
//!
//! It owns what waits for space. It fetches and evicts files, and parks or returns the leases that
//! need them.
//!
//! `staging` requests the inputs of a lease. `fetches` orders the steps at the end of each fetch,
//! and `inputs` makes the lease ready with the last one. `site_data` reads those that the site has
//! itself. `retention` keeps outputs until their master frees them. `full_disk` frees space when a
//! fetch has found none.

pub(crate) mod data_writes;
pub(crate) mod fetches;
pub(crate) mod full_disk;
pub(crate) mod inputs;
pub(crate) mod retention;
pub(crate) mod site_data;
pub(crate) mod staging;
