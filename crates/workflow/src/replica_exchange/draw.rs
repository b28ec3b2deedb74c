//! Random numbers that depend only on a seed and their purpose, not on the order of draws.

use muster_proto::rng::Rng;

/// The purpose of a random number.
#[derive(Debug, Clone, Copy)]
pub enum Purpose {
    /// The seed of a task.
    Task { round: u32, replica: usize },
    /// The decision about a swap.
    Swap { round: u32, rung: usize },
}

/// Returns 64 random bits.
pub fn word(seed: u64, purpose: Purpose) -> u64 {
    let next = |seed| Rng::new(seed).next();
    let (kind, round, place) = match purpose {
        Purpose::Task { round, replica } => (1, round, replica),
        Purpose::Swap { round, rung } => (2, round, rung),
    };
    [kind, u64::from(round), place as u64]
        .into_iter()
        .fold(next(seed), |word, part| next(word ^ part))
}

/// Draws from [0, 1): the upper 53 bits, as many as a float holds.
pub fn unit(seed: u64, purpose: Purpose) -> f64 {
    (word(seed, purpose) >> 11) as f64 / (1u64 << 53) as f64
}
