//! A moving mean and variance in log space, for run times and their ratios.
//!
//! Logarithms keep a few very long tasks from dominating the mean. They are base 2 and fixed-point,
//! with a scale of 1024, so that every machine computes the same schedule.

/// The moving mean and variance of logarithms.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LogMean {
    /// The number of samples, up to [`WINDOW`].
    pub count: i64,
    pub mean: i64,
    pub variance: i64,
}

impl LogMean {
    pub fn add(&mut self, sample: i64) {
        self.count = (self.count + 1).min(WINDOW);
        let delta = sample - self.mean;
        self.mean += delta / self.count;
        self.variance += (delta * (sample - self.mean) - self.variance) / self.count;
    }
}

/// Returns the fixed-point base-2 logarithm, interpolated linearly between powers of two. The error
/// is below 7 %.
pub(super) fn log_of(value: u64) -> i64 {
    let value = u128::from(value.max(1));
    let integer_part = value.ilog2();
    i64::from(integer_part) * DOUBLING + ((value * DOUBLING as u128) >> integer_part) as i64
        - DOUBLING
}

/// Converts a logarithm to a ratio in percent, clamped to between 100 and 6400.
pub(super) fn percent_of(log: i64) -> u64 {
    let log = log.clamp(0, 6 * DOUBLING);
    // Invert `log_of`: the fraction gives a percentage from 100 to 200, and the integer part says
    // how often to double it.
    ((100 * (DOUBLING + log % DOUBLING) / DOUBLING) << (log / DOUBLING)) as u64
}

/// The fixed-point logarithm of a factor of two.
pub(super) const DOUBLING: i64 = 1_024;
/// The approximate number of recent samples that the mean covers.
const WINDOW: i64 = 64;
