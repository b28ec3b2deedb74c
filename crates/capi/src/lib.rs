//! `libmuster`: the Muster library for C and for languages that can call C.
//!
//! It has two interfaces: `native` is `muster.h`, and `work_queue` is the `work_queue.h` of Work Queue. Both only convert values for
//! `muster_client`. cbindgen writes the headers from the comments here: `MUSTER_GOLDEN=write cargo test -p muster-capi`.
//!
//! Arguments have types that say what C must pass, such as `Option<&T>` for a pointer that may be NULL.

#![warn(missing_docs)]
#![allow(non_camel_case_types, reason = "types have their names in C")]

mod boundary;
mod native;
mod text;
mod work_queue;

/// C programs free some of what they get with `free`.
#[global_allocator]
static ALLOCATOR: std::alloc::System = std::alloc::System;
