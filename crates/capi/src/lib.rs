//! `libmuster`: the Muster library for C and for languages that can call C.
//!
//! It has two interfaces: `native` implements `muster.h`, and `work_queue` implements Work Queue's
//! `work_queue.h`. Both only convert between C values and the types of the Rust queue. cbindgen
//! generates the headers, including the doc comments. To update them, run `MUSTER_GOLDEN=write
//! cargo test -p muster-capi`.
//!
//! Arguments have types that say what C must pass, such as `Option<&T>` for a pointer that may be NULL.

#![warn(missing_docs)]
#![allow(non_camel_case_types, reason = "types have their names in C")]

mod boundary;
mod native;
mod text;
mod work_queue;

/// Allocates with `malloc`, because C programs release some returned values with `free`.
#[global_allocator]
static ALLOCATOR: std::alloc::System = std::alloc::System;
