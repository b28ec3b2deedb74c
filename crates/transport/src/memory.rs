//! Settings of the C library's allocator.

/// Makes the allocator return every large buffer to the system as soon as it is freed.
///
/// By itself it keeps buffers of sizes that were freed before. A connection's socket has buffers of 13 MB that are hardly used,
/// so a process that dials a parent that is away would come to hold some 30 MB. The chunks of transfers are smaller, and
/// are used again: a new page costs more than its contents' encryption.
pub fn return_large_buffers() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        const LARGE_BYTES: i32 = 1 << 20;
        const KEPT_BYTES: i32 = 16 << 20;
        // SAFETY: the function changes a number of the allocator, which has its own lock.
        unsafe {
            libc::mallopt(libc::M_MMAP_THRESHOLD, LARGE_BYTES);
            libc::mallopt(libc::M_TRIM_THRESHOLD, KEPT_BYTES);
        }
    }
}
