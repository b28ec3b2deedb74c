//! Random numbers that depend only on a seed and their purpose, not on the order of draws.

use muster_proto::rng::Rng;

/// The purpose of a random number.
#[derive(Debug, Clone, Copy)]
pub enum Purpose {
    /// The seed of a task.
    Task { round: u32, replica: usize },
    /// The decision whether two replicas swap temperatures. `rung` is an index into the ladder of
    /// temperatures.
    Swap { round: u32, rung: usize },
}

/// Returns 64 random bits.
pub fn random_bits(seed: u64, purpose: Purpose) -> u64 {
    let mix = |seed| Rng::new(seed).next();
    let (kind, round, index) = match purpose {
        Purpose::Task { round, replica } => (1, round, replica),
        Purpose::Swap { round, rung } => (2, round, rung),
    };
    [kind, u64::from(round), index as u64]
        .into_iter()
        .fold(mix(seed), |word, part| mix(word ^ part))
}

/// Returns a uniform number in [0, 1), using the upper 53 bits, which is the precision of an `f64`.
pub fn random_fraction(seed: u64, purpose: Purpose) -> f64 {
    (random_bits(seed, purpose) >> 11) as f64 / (1u64 << 53) as f64
}
