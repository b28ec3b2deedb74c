//! The formats in which earlier releases stored tasks and results.
//!
//! Journal records have format versions, called schemas. The types here read schemas up to 7, whose
//! fields have no tags. One set of types suffices, because each schema only appended enum variants.
//!
//! These types must not change. They reuse current types only where the encoding is unchanged, for
//! example for paths, resources and failures. Golden-file tests check those encodings.

pub mod outcome;
pub mod outputs;
pub mod task;
