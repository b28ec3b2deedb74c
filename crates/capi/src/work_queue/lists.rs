//! `work_queue_cancel_all_tasks`, the only function in `work_queue.h` that returns a list.
//!
//! The list type comes from whichever `libdttools` the application links: Muster's or Work Queue's.
//! An application may also link neither.

use std::arch::global_asm;
use std::ffi::{c_int, c_void};
use std::ptr;

use super::queue::{work_queue, work_queue_cancel_oldest};

/// Weakly linked functions from `list.h`. Each is `None` if the application does not link it.
#[repr(C)]
struct ListCalls {
    create: Option<extern "C" fn() -> *mut c_void>,
    push_tail: Option<unsafe extern "C" fn(*mut c_void, *mut c_void) -> c_int>,
}

// Assembly is needed because stable Rust cannot declare weak symbols.
global_asm!(
    ".weak cctools_list_create, cctools_list_push_tail",
    ".pushsection .data.rel.ro, \"aw\"",
    ".balign 8",
    ".globl muster_list_calls",
    ".hidden muster_list_calls",
    "muster_list_calls: .dc.a cctools_list_create, cctools_list_push_tail",
    ".popsection",
);

unsafe extern "C" {
    #[link_name = "muster_list_calls"]
    safe static LIST_CALLS: ListCalls;
}

/// Cancels all tasks and returns them as a list. Returns NULL if the application does not link a
/// list implementation.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_cancel_all_tasks(queue: Option<&work_queue>) -> *mut c_void {
    let list = LIST_CALLS.create.map_or(ptr::null_mut(), |create| create());
    while let Some(task) = work_queue_cancel_oldest(queue) {
        if let Some(push_tail) = LIST_CALLS.push_tail {
            // SAFETY: both functions come from one object file, so `push_tail` accepts a list from
            // `create`.
            unsafe { push_tail(list, task.as_ptr().cast()) };
        }
    }
    list
}
