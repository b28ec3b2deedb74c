//! The files of the site's cache, and the space that they take.
//!
//! It owns what waits for space. It fetches and evicts files, and parks or returns the leases that
//! need them.
//!
//! `staging` requests the inputs of a lease, and `inputs` makes the lease ready when they arrive.
//! `site_data` reads those that the site has itself. `retention` keeps outputs until their master
//! frees them. `full_disk` frees space when a fetch has found none.

pub(crate) mod full_disk;
pub(crate) mod inputs;
pub(crate) mod retention;
pub(crate) mod site_data;
pub(crate) mod staging;
