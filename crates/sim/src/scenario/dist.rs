//! Random distributions of durations, such as task run times and times to eviction.

// Use `libm`, because the platform's math functions may differ in the last bit, which would make
// seeds irreproducible.
use libm::{exp, log as ln, tgamma as gamma};
use muster_proto::Span;
use muster_proto::rng::Rng;

use super::{Duration, MeasuredTimes};

/// A distribution of durations. The scenario parser ensures that the mean is positive, the standard
/// deviation is at most [`SPREAD_MAX`] times the mean, and the shape is between [`SHAPE_MIN`] and
/// [`SHAPE_MAX`].
#[derive(Clone, Debug, PartialEq)]
pub enum Dist {
    /// A constant.
    Fixed(Duration),
    Uniform {
        low: Duration,
        high: Duration,
    },
    /// Exponential (memoryless), for example for the time until a desktop's owner returns and
    /// evicts a worker.
    Exponential {
        mean: Duration,
    },
    /// Weibull: the hazard rate rises with time if the shape is above 1, and falls if it is below
    /// 1.
    Weibull {
        mean: Duration,
        shape: f64,
    },
    /// Gamma: a peak with a tail to the right.
    Gamma {
        mean: Duration,
        /// The standard deviation.
        sd: Duration,
    },
    /// Log-normal: a peak with a heavier tail to the right.
    Lognormal {
        mean: Duration,
        /// The standard deviation.
        sd: Duration,
    },
    /// One of several measured times, all equally likely.
    Measured(MeasuredTimes),
}

/// The minimum Weibull shape. The tail is already extreme at this value: the mean is 3.6 million
/// times the scale parameter.
pub const SHAPE_MIN: f64 = 0.1;
/// The maximum Weibull shape. At this value, the distribution is nearly constant.
pub const SHAPE_MAX: f64 = 100.0;
/// The maximum standard deviation, as a multiple of the mean.
pub const SPREAD_MAX: f64 = 100.0;

impl Dist {
    /// Draws a time.
    pub fn draw(&self, rng: &mut Rng) -> Span {
        match self {
            Dist::Fixed(duration) => duration.0,
            Dist::Uniform { low, high } => {
                to_span(low.secs() + draw_unit(rng) * (high.secs() - low.secs()))
            }
            Dist::Exponential { mean } => to_span(-ln(draw_unit(rng)) * mean.secs()),
            Dist::Weibull { mean, shape } => {
                // Choose the scale that gives this mean, and use inverse transform sampling.
                let scale = mean.secs() / gamma(1.0 + 1.0 / shape);
                to_span(scale * exp(ln(-ln(draw_unit(rng))) / shape))
            }
            Dist::Gamma { mean, sd } => match sd.0 {
                Span::ZERO => mean.0,
                _ => {
                    let ratio = mean.secs() / sd.secs();
                    let shape = ratio * ratio;
                    to_span(draw_standard_gamma(rng, shape) * mean.secs() / shape)
                }
            },
            Dist::Lognormal { mean, sd } => {
                let ratio = sd.secs() / mean.secs();
                // The variance of the underlying normal distribution. Subtracting half of it in the
                // exponent preserves the requested mean.
                let variance = ln(1.0 + ratio * ratio);
                to_span(mean.secs() * exp(variance.sqrt() * draw_normal(rng) - variance / 2.0))
            }
            Dist::Measured(measured) => *rng.pick(measured.values()),
        }
    }

    pub fn mean(&self) -> Span {
        match self {
            Dist::Fixed(duration) => duration.0,
            Dist::Uniform { low, high } => Span(low.0.0.midpoint(high.0.0)),
            Dist::Exponential { mean }
            | Dist::Weibull { mean, .. }
            | Dist::Gamma { mean, .. }
            | Dist::Lognormal { mean, .. } => mean.0,
            Dist::Measured(measured) => measured.mean(),
        }
    }
}

impl Duration {
    fn secs(self) -> f64 {
        self.0.as_secs_f64()
    }
}

fn to_span(seconds: f64) -> Span {
    // The cast saturates, so very large draws cannot wrap.
    Span((seconds * 1e6).round() as u64)
}

/// Draws a uniform number between 0 and 1. It is at least 2^-54, so its logarithm is finite, and an
/// exponential time is at most 38 times its mean.
fn draw_unit(rng: &mut Rng) -> f64 {
    ((rng.next() >> 11) as f64 + 0.5) / (1_u64 << 53) as f64
}

/// Draws a standard normal value by Marsaglia's polar method.
fn draw_normal(rng: &mut Rng) -> f64 {
    loop {
        let x = 2.0 * draw_unit(rng) - 1.0;
        let y = 2.0 * draw_unit(rng) - 1.0;
        let square = x * x + y * y;
        if square < 1.0 && square > 0.0 {
            return x * (-2.0 * ln(square) / square).sqrt();
        }
    }
}

/// Draws a gamma value of scale 1 by the method of Marsaglia and Tsang; shapes below 1 are derived from the shape
/// plus 1.
fn draw_standard_gamma(rng: &mut Rng, shape: f64) -> f64 {
    if shape < 1.0 {
        let boost = exp(ln(draw_unit(rng)) / shape);
        return boost * draw_standard_gamma(rng, shape + 1.0);
    }
    // The names `d`, `c`, `x` and `v` are the method's usual notation.
    let d = shape - 1.0 / 3.0;
    let c = 1.0 / (9.0 * d).sqrt();
    loop {
        let x = draw_normal(rng);
        let root = 1.0 + c * x;
        let v = root * root * root;
        if v > 0.0 && ln(draw_unit(rng)) < 0.5 * x * x + d - d * v + d * ln(v) {
            return d * v;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_moments_match_parameters() {
        for (dist, mean, sd) in cases() {
            let (drawn_mean, drawn_sd) = sample_mean_and_sd(&dist);
            assert!((drawn_mean - mean).abs() <= 0.02 * mean, "{dist:?}: mean {drawn_mean}");
            assert!((drawn_sd - sd).abs() <= 0.02 * sd + 1e-3, "{dist:?}: sd {drawn_sd}");
            assert!((dist.mean().as_secs_f64() - mean).abs() < 1e-6, "{dist:?}");
        }
    }

    #[test]
    fn draws_are_determined_by_seed() {
        let dist = Dist::Gamma { mean: Duration(Span::secs(100)), sd: Duration(Span::secs(150)) };
        let draw = |seed| {
            let mut rng = Rng::new(seed);
            (0..50).map(|_| dist.draw(&mut rng)).collect::<Vec<_>>()
        };
        assert_eq!(draw(3), draw(3));
        assert_ne!(draw(3), draw(4));
    }

    /// Distributions with their means and standard deviations in seconds.
    fn cases() -> Vec<(Dist, f64, f64)> {
        let [mean, long] = [600, 1_200].map(|seconds| Duration(Span::secs(seconds)));
        let zero = Duration::default();
        let (measured, _) = MeasuredTimes::read("60\n120\n180\n", None).unwrap();
        vec![
            (Dist::Fixed(mean), 600.0, 0.0),
            (Dist::Uniform { low: mean, high: long }, 900.0, 600.0 / 12_f64.sqrt()),
            (Dist::Exponential { mean }, 600.0, 600.0),
            // The factors are the ratios of standard deviation to mean for these shapes.
            (Dist::Weibull { mean, shape: 2.0 }, 600.0, 600.0 * 0.5227),
            (Dist::Weibull { mean, shape: 0.7 }, 600.0, 600.0 * 1.4624),
            (Dist::Gamma { mean: long, sd: mean }, 1_200.0, 600.0),
            (Dist::Gamma { mean, sd: long }, 600.0, 1_200.0),
            (Dist::Gamma { mean, sd: zero }, 600.0, 0.0),
            (Dist::Lognormal { mean: long, sd: mean }, 1_200.0, 600.0),
            (Dist::Lognormal { mean, sd: zero }, 600.0, 0.0),
            (Dist::Measured(measured), 120.0, 60.0 * (2.0_f64 / 3.0).sqrt()),
        ]
    }

    fn sample_mean_and_sd(dist: &Dist) -> (f64, f64) {
        let mut rng = Rng::new(1);
        let draws: Vec<f64> = (0..100_000).map(|_| dist.draw(&mut rng).as_secs_f64()).collect();
        let count = draws.len() as f64;
        let mean = draws.iter().sum::<f64>() / count;
        let variance = draws.iter().map(|x| (x - mean) * (x - mean)).sum::<f64>() / count;
        (mean, variance.sqrt())
    }
}
