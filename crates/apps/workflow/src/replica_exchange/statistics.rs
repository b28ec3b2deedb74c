//! Computes the mean and standard deviation of a stream of numbers in one pass (Welford,
//! Technometrics 4:419, 1962).

/// The statistics of the numbers added so far.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Statistics {
    count: u32,
    mean: f64,
    /// The sum of squared deviations from the mean.
    square_sum: f64,
}

impl Statistics {
    pub fn add(&mut self, number: f64) {
        self.count += 1;
        let delta = number - self.mean;
        self.mean += delta / f64::from(self.count);
        self.square_sum += delta * (number - self.mean);
    }

    /// Returns how many numbers were added.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Returns the mean, or 0 if no numbers were added.
    pub fn mean(&self) -> f64 {
        self.mean
    }

    /// Returns the sample standard deviation, or 0 for fewer than two numbers.
    pub fn standard_deviation(&self) -> f64 {
        if self.count < 2 { 0.0 } else { (self.square_sum / f64::from(self.count - 1)).sqrt() }
    }

    /// Returns the standard error of the mean, as if the numbers were independent, or 0 for fewer
    /// than two numbers.
    pub fn standard_error(&self) -> f64 {
        if self.count < 2 { 0.0 } else { self.standard_deviation() / f64::from(self.count).sqrt() }
    }
}
