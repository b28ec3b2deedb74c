//! The lifetime of files, in the master's store and at sites.
//!
//! It owns the uses of files that the journal does not know, and what is known of the disk. It
//! reads the reference counts of the durable state, and asks the driver and foremen to fetch or
//! delete.
//!
//! `file_collector` protects an upload until its submit refers to it. An output comes to the store,
//! or stays at its site (`site_outputs`). After delivery, `output_cache` and `intermediate_outputs`
//! keep it for later tasks, and then `deletion` removes it. `full_disk` shortens these times, and
//! `full_sites` takes outputs home.

pub(crate) mod deletion;
pub(crate) mod file_collector;
pub(crate) mod file_timers;
pub(crate) mod full_disk;
pub(crate) mod full_sites;
pub(crate) mod intermediate_outputs;
pub(crate) mod output_cache;
pub(crate) mod site_data;
pub(crate) mod site_outputs;
