//! The host on which a process runs: its clocks, threads and size.
//!
//! Only [`clock`] reads clocks, and only [`tasks`] spawns asynchronous tasks. [`runtime`] has the
//! event loop and the threads for blocking calls. [`machine`] finds the host's name, and the
//! resources that a batch job or a cgroup grants.

pub mod clock;
pub mod machine;
pub mod memory;
pub mod runtime;
pub mod tasks;
