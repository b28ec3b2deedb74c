//! Finds overlaps between reads (sequenced DNA fragments), with the same file formats and results
//! as the SAND genome assembly tools.
//!
//! [`reads`] packs reads, [`filter`] finds pairs that may overlap because they share k-mers (runs
//! of k bases), and [`align`] aligns the two reads of a pair. [`kernel`] aligns a list of pairs,
//! which is the unit of work sent to a worker.

pub mod align;
pub mod filter;
pub mod kernel;
pub mod reads;
mod record;
