//! The host on which a process runs: its clocks, threads and size.
//!
//! Only [`clock`] reads clocks, and only [`tasks`] spawns asynchronous tasks. [`runtime`] has the
//! event loop and the threads for blocking calls. [`machine`] finds the host's name, and the
//! resources that a batch job or a cgroup grants.

pub mod clock;
pub mod machine;
pub mod memory;
pub mod output;
pub mod runtime;
pub mod tasks;

/// Returns a random number from the kernel. A forked process gets other numbers than its parent.
pub fn random_number() -> u64 {
    getrandom::u64().expect("Linux supplies random numbers")
}
