//! An allocator that counts the memory that each thread allocates.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// The system's allocator, counting.
pub struct Counting;

thread_local! {
    static BYTES: Cell<usize> = const { Cell::new(0) };
}

/// The number of bytes `work` allocates on that this thread, and what it returns. A block that grows counts by its growth.
pub fn bytes_of<T>(work: impl FnOnce() -> T) -> (usize, T) {
    let before = BYTES.get();
    let value = work();
    (BYTES.get() - before, value)
}

fn count(bytes: usize) {
    // A thread that is being torn down has nothing to count for.
    BYTES.try_with(|sum| sum.set(sum.get() + bytes)).ok();
}

// SAFETY: every call is passed on to the system's allocator as it came.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: the caller's promise is passed on.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller's promise is passed on.
        unsafe { System.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        count(bytes.saturating_sub(layout.size()));
        // SAFETY: the caller's promise is passed on.
        unsafe { System.realloc(block, layout, bytes) }
    }
}
