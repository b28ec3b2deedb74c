//! Masters and workers that a command or a library client starts on this host. This crate is
//! internal, and may change in any release.
//!
//! - [`embedded`] starts the federation of a local `muster run`.
//! - [`queue`] constructs the queues of libraries, which may own a master and workers.
//! - [`work_queue`] adds Work Queue's semantics to such a queue.

pub mod embedded;
pub mod embedded_master;
pub mod local_sites;
pub mod own_workers;
pub mod queue;
pub mod work_queue;
