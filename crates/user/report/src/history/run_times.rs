//! A histogram of run times, in which each bucket is 5 % wider than the previous bucket.

use std::collections::BTreeMap;

/// A histogram of run times in seconds.
#[derive(Clone, Debug, Default)]
pub struct RunTimes {
    /// The count for each bucket. Bucket `i` ends at `GROWTH_FACTOR` to the power of `i` seconds.
    counts: BTreeMap<i32, u64>,
    pub count: u64,
    sum: f64,
    sum_of_squares: f64,
    pub longest: f64,
}

impl RunTimes {
    pub fn add(&mut self, seconds: f64) {
        *self.counts.entry(bucket_index(seconds)).or_default() += 1;
        self.count += 1;
        self.sum += seconds;
        self.sum_of_squares += seconds * seconds;
        self.longest = self.longest.max(seconds);
    }

    /// Adds all run times of `other`.
    pub fn merge(&mut self, other: &RunTimes) {
        for (bucket, count) in &other.counts {
            *self.counts.entry(*bucket).or_default() += count;
        }
        self.count += other.count;
        self.sum += other.sum;
        self.sum_of_squares += other.sum_of_squares;
        self.longest = self.longest.max(other.longest);
    }

    /// Returns the mean, or 0 if the histogram is empty.
    pub fn mean(&self) -> f64 {
        self.sum / self.count.max(1) as f64
    }

    /// The standard deviation.
    pub fn deviation(&self) -> f64 {
        let variance = self.sum_of_squares / self.count.max(1) as f64 - self.mean() * self.mean();
        variance.max(0.0).sqrt()
    }

    /// Returns the quantile for `share` (0 to 1), accurate to 5 %.
    pub fn percentile(&self, share: f64) -> f64 {
        let rank = (share * self.count as f64).ceil() as u64;
        let mut cumulative = 0;
        let bucket = self.counts.iter().find(|(_, count)| {
            cumulative += **count;
            cumulative >= rank
        });
        let upper = bucket.map_or(0.0, |(bucket, _)| GROWTH_FACTOR.powi(*bucket));
        upper.min(self.longest)
    }
}

fn bucket_index(seconds: f64) -> i32 {
    (seconds.max(MIN_SECONDS).ln() / GROWTH_FACTOR.ln()).ceil() as i32
}

const GROWTH_FACTOR: f64 = 1.05;
/// Shorter runs are counted as if they took this long.
const MIN_SECONDS: f64 = 1e-4;
