//! Enables huge pages for large simulations.
//!
//! A million simulated workers take ten gigabytes in small allocations, which events access at
//! random. With pages of 4 KiB, half of the time would go into page table lookups. The C library's
//! allocator uses pages of 2 MiB only if an environment variable says so when the process starts.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// The variable that configures glibc. Only glibc 2.35 and later have the huge page tunable, and
/// other C libraries ignore it.
const TUNABLES: &str = "GLIBC_TUNABLES";
const HUGE_PAGES: &str = "glibc.malloc.hugetlb=1";

/// Re-executes this process with huge pages enabled, unless `GLIBC_TUNABLES` is already set. If
/// that fails, the process continues without huge pages.
pub(super) fn enable() {
    if env::var_os(TUNABLES).is_some() {
        return;
    }
    let Ok(program) = env::current_exe() else {
        return;
    };
    let error = Command::new(program).args(env::args_os().skip(1)).env(TUNABLES, HUGE_PAGES).exec();
    tracing::debug!(%error, "continuing without huge pages");
}
