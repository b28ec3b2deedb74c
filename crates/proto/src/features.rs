//! Features: what a task needs of a worker besides room, such as a licence, a program or a kind of processor.

use std::collections::BTreeSet;

use crate::task::Template;

/// What the names of the features begin with that say the level of the processor. Workers find them out by themselves.
pub const PROCESSOR: &str = "x86-64-v";
/// What the names of the features begin with that say the version of the C library. Workers find them out by themselves.
pub const LIBRARY: &str = "glibc-2.";

/// Returns the level of a worker's processor, by its features; 0 if it has none or is not known.
pub fn processor_level(offered: &BTreeSet<String>) -> u8 {
    let levels = offered
        .iter()
        .filter_map(|name| name.strip_prefix(PROCESSOR)?.parse().ok());
    levels.max().unwrap_or(0)
}

/// Whether a worker with these features can run the tasks of a template.
pub fn suffice(offered: &BTreeSet<String>, template: &Template) -> bool {
    template
        .features
        .iter()
        .all(|feature| offered.contains(feature))
}
