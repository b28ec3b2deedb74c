//! Finds overlaps between genome reads, with the same formats and results as SAND.
//!
//! [`reads`] packs reads, [`filter`] finds pairs that may overlap because they share short pieces,
//! and [`align`] aligns the two reads of a pair. [`kernel`] does that for a list of pairs, as it is
//! sent to a worker.

pub mod align;
pub mod filter;
pub mod kernel;
pub mod reads;
mod record;
