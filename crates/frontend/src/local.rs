//! Masters and workers that a command or library client starts on this host, and their scratch
//! files.

pub mod embedded;
pub(crate) mod embedded_master;
pub mod local_sites;
pub mod own_workers;
pub mod program;
pub mod scratch;
