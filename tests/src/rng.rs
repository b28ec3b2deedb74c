//! A seeded random number generator, so that a test's random choices can be reproduced.

use std::env;

use muster_proto::rng;

pub struct Rng(rng::Rng);

impl Rng {
    /// Seeds the generator from `MUSTER_SEED`, or else from `seed`. Prints the seed so that a
    /// failure can be reproduced.
    pub fn from_env_or(seed: u64) -> Rng {
        let env_seed = env::var("MUSTER_SEED").ok();
        let seed = env_seed.and_then(|text| text.parse().ok()).unwrap_or(seed);
        println!("MUSTER_SEED={seed}");
        Rng::new(seed)
    }

    /// Seeds the generator from `seed` and ignores `MUSTER_SEED`, for file contents that must
    /// differ between cases.
    pub fn new(seed: u64) -> Rng {
        Rng(rng::Rng::new(seed))
    }

    /// Returns `count` random bytes.
    pub fn bytes(&mut self, count: u64) -> Vec<u8> {
        let words = (0..count.div_ceil(8)).flat_map(|_| self.0.next().to_le_bytes());
        let mut bytes: Vec<u8> = words.collect();
        bytes.truncate(usize::try_from(count).expect("the count fits in usize"));
        bytes
    }

    /// Returns the next number below `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.below(bound)
    }
}
