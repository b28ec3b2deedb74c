//! Features that a task can require of a worker, for example a licence, a program or a CPU type.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::Resources;
use crate::counted::Counted;
use crate::limits::{OFFERED_FEATURES_BYTES_MAX, SHAPES_MAX};
use crate::task::Template;

/// A kind of worker: its features, its size (`shape`) and its named resources (`counted`).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FeaturedWorker {
    pub features: BTreeSet<String>,
    pub shape: Resources,
    pub counted: Counted,
}

/// Returns as many of the first `workers` as fit into an offer.
pub fn within_offer<'a>(
    workers: impl IntoIterator<Item = &'a FeaturedWorker>,
) -> impl Iterator<Item = &'a FeaturedWorker> {
    let mut bytes = 0;
    workers.into_iter().take(SHAPES_MAX).take_while(move |worker| {
        // Allow 3 bytes for the encoded length of each name, and 4 more for a counted
        // resource's amount.
        bytes += worker
            .features
            .iter()
            .map(|name| name.len() + 3)
            .chain(worker.counted.iter().map(|(name, _)| name.len() + 7))
            .sum::<usize>();
        bytes <= OFFERED_FEATURES_BYTES_MAX
    })
}

/// The prefix of the features that state the CPU's instruction set level, such as `x86-64-v3`.
/// Workers detect these features automatically.
pub const PROCESSOR: &str = "x86-64-v";
/// The prefix of the features that state the C library's version. Workers detect these features
/// automatically.
pub const LIBRARY: &str = "glibc-2.";

/// Returns whether a feature names a GPU architecture. Workers detect these features automatically.
pub fn is_of_gpu(feature: &str) -> bool {
    let version = feature.strip_prefix("sm_").or_else(|| feature.strip_prefix("gfx"));
    version.is_some_and(|version| version.starts_with(|first: char| first.is_ascii_digit()))
}

/// Returns whether a feature describes the host's CPU, C library or GPU, which workers detect.
pub fn is_of_host(feature: &str) -> bool {
    feature.starts_with(PROCESSOR) || feature.starts_with(LIBRARY) || is_of_gpu(feature)
}

/// Returns the CPU level that a worker's features state, or 0 if they state none.
pub fn processor_level(offered: &BTreeSet<String>) -> u8 {
    let levels = offered.iter().filter_map(|name| name.strip_prefix(PROCESSOR)?.parse().ok());
    levels.max().unwrap_or(0)
}

/// Returns whether `offered` includes every feature that `template` requires.
pub fn suffice(offered: &BTreeSet<String>, template: &Template) -> bool {
    template.features.iter().all(|feature| offered.contains(feature))
}
