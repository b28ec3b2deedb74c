//! Tunes glibc's allocator. These functions do nothing with other C libraries.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Whether this process has opted in to tuning, by calling `return_large_buffers`. It stays false
/// when Muster is used as a library, which must not change its host program's allocator.
static IS_TUNED: AtomicBool = AtomicBool::new(false);

/// Limits the allocator to `max_arenas` arenas. Call this before threads start.
///
/// By default there are up to eight arenas per core, and each maps 64 MiB. If the address space is
/// limited, for example by `ulimit -v` or Grid Engine's `h_vmem`, this function therefore allows
/// only one arena.
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    allow(unused_variables, reason = "only glibc has arenas")
)]
pub fn limit_arenas(max_arenas: i32) {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    set_parameter(
        libc::M_ARENA_MAX,
        match rustix::process::getrlimit(rustix::process::Resource::As).current {
            Some(_) => 1,
            None => max_arenas,
        },
    );
}

/// Makes the allocator return every large buffer to the system as soon as it is freed.
///
/// glibc does this for buffers above its `mmap` threshold. By default, though, freeing such a
/// buffer raises the threshold, so later buffers of that size are retained. Each socket has 13 MB
/// of buffers, and a process that keeps dialling an unreachable parent would retain about 30 MB.
/// Setting the threshold stops it from rising.
pub fn return_large_buffers() {
    IS_TUNED.store(true, Relaxed);
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    set_parameter(libc::M_MMAP_THRESHOLD, 256 << 10);
}

/// Returns freed memory to the system. Otherwise the memory stays in the arena of a thread that has
/// exited.
pub fn release_freed() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if IS_TUNED.load(Relaxed) {
        // SAFETY: the function takes no pointer, and the allocator has its own locks.
        unsafe { libc::malloc_trim(0) };
    }
}

/// Makes the allocator reuse transfer buffers, because faulting in a new page costs more than
/// encrypting it.
///
/// This retains a few more megabytes, so only a process with fast transfers calls it.
pub fn reuse_transfer_buffers() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if IS_TUNED.load(Relaxed) {
        set_parameter(libc::M_MMAP_THRESHOLD, 1 << 20);
        set_parameter(libc::M_TRIM_THRESHOLD, 16 << 20);
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn set_parameter(parameter: i32, value: i32) {
    // SAFETY: the function only sets a parameter of the allocator, which has its own lock.
    unsafe { libc::mallopt(parameter, value) };
}
