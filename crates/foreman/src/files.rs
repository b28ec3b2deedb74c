//! Manages the files in the site's cache and their disk space.
//!
//! This module fetches and evicts files. When the disk is full, a lease is either parked or given
//! back to the parent.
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
