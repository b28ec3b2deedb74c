//! The files of the site's cache, and the space that they take.
//!
//! This module tracks the work that waits for free space. It fetches and evicts files, and parks or
//! returns the leases that need them.
//!
//! `staging` requests the inputs of a lease. `fetches` handles each finished download, and `inputs`
//! marks the lease as ready when its last input arrives. `site_data` reads inputs from the site's
//! own directories. `retention` keeps outputs until their master frees them. `full_disk` frees
//! space when a download finds the disk full.

pub(crate) mod data_writes;
pub(crate) mod fetches;
pub(crate) mod full_disk;
pub(crate) mod inputs;
pub(crate) mod retention;
pub(crate) mod site_data;
pub(crate) mod staging;
