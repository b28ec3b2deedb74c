//! The scale of an axis, and its ticks at round numbers.

/// The range of numbers that an axis shows.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Scale {
    pub low: f64,
    /// The number at the high end, greater than `low`.
    pub high: f64,
}

/// Ticks at round numbers along an axis.
#[derive(Clone, Debug, PartialEq)]
pub struct Ticks {
    /// The tick positions, in ascending order.
    pub positions: Vec<f64>,
    decimals: usize,
    /// Whether the positions are base-10 logarithms of the labelled values.
    is_logarithmic: bool,
}

impl Scale {
    /// Makes a scale from `low` to `high`. An empty or invalid range is widened.
    pub fn new(low: f64, high: f64) -> Scale {
        let is_finite = low.is_finite() && high.is_finite();
        let (low, high) = if is_finite { (low, high) } else { (0.0, 1.0) };
        let high = if high > low { high } else { low + 1.0 };
        Scale { low, high }
    }

    /// Creates a scale that covers all `numbers` and starts and ends at round values.
    pub fn around(numbers: impl IntoIterator<Item = f64>) -> Scale {
        let (low, high) = numbers
            .into_iter()
            .filter(|number| number.is_finite())
            .fold((f64::INFINITY, f64::NEG_INFINITY), |(low, high), number| {
                (low.min(number), high.max(number))
            });
        let tight = Scale::new(low, high);
        let step = tight.step(DEFAULT_TICKS);
        Scale::new((tight.low / step).floor() * step, (tight.high / step).ceil() * step)
    }

    /// Returns the position of `number`: 0 at the low end, 1 at the high end.
    pub fn fraction_of(&self, number: f64) -> f64 {
        (number - self.low) / (self.high - self.low)
    }

    /// Returns about `count` ticks at multiples of 1, 2 or 5 times a power of ten.
    pub fn ticks(&self, count: u32) -> Ticks {
        let step = self.step(count);
        let first = (self.low / step - TOLERANCE).ceil();
        let last = (self.high / step + TOLERANCE).floor();
        let steps = (last - first).max(0.0) as u32;
        Ticks {
            positions: (0..=steps).map(|n| (first + f64::from(n)) * step).collect(),
            is_logarithmic: false,
            decimals: (-step.log10()).ceil().max(0.0) as usize,
        }
    }

    /// Returns ticks at whole numbers only, for counts.
    pub fn ticks_whole(&self, count: u32) -> Ticks {
        let ticks = self.ticks(count);
        if ticks.decimals == 0 {
            return ticks;
        }
        let whole = (self.low.ceil() as i64)..=(self.high.floor() as i64);
        Ticks {
            positions: whole.map(|number| number as f64).collect(),
            decimals: 0,
            is_logarithmic: false,
        }
    }

    /// Returns ticks at the powers of ten, for a scale of decimal logarithms.
    pub fn ticks_of_logarithms(&self) -> Ticks {
        Ticks { is_logarithmic: true, ..self.ticks_whole(8) }
    }

    /// Returns the smallest round tick spacing that yields at most `count` intervals.
    fn step(&self, count: u32) -> f64 {
        let exact_step = (self.high - self.low) / f64::from(count.max(1));
        let power = 10_f64.powf(exact_step.log10().floor());
        let factor = [1.0, 2.0, 5.0]
            .into_iter()
            .find(|factor| factor * power >= exact_step * (1.0 - TOLERANCE));
        factor.unwrap_or(10.0) * power
    }
}

impl Ticks {
    /// Formats a tick value with enough decimals to distinguish neighbouring ticks.
    pub fn label(&self, number: f64) -> String {
        if self.is_logarithmic {
            return if number.abs() > 5.0 {
                format!("1e{number}")
            } else {
                format!("{:.*}", (-number).max(0.0) as usize, 10_f64.powf(number))
            };
        }
        let decimals = self.decimals;
        // Adding zero turns -0.0 into 0.0.
        let formatted = format!("{:.decimals$}", number + 0.0);
        formatted.replace('-', "\u{2212}")
    }
}

/// Default number of ticks, suitable for an axis of a few hundred pixels.
const DEFAULT_TICKS: u32 = 5;

/// Tolerance, in steps, for the rounding errors of decimal fractions.
const TOLERANCE: f64 = 1e-9;

#[cfg(test)]
mod tests {
    use super::*;

    fn check(scale: Scale, expected: &str) {
        let ticks = scale.ticks(5);
        let labels: Vec<_> = ticks.positions.iter().map(|at| ticks.label(*at)).collect();
        assert_eq!(labels.join(" "), expected, "{scale:?}");
    }

    #[test]
    fn ticks_are_at_round_numbers() {
        check(Scale::new(0.0, 1.0), "0.0 0.2 0.4 0.6 0.8 1.0");
        check(Scale::new(0.0, 240.0), "0 50 100 150 200");
        check(Scale::new(-90.0, -10.0), "\u{2212}80 \u{2212}60 \u{2212}40 \u{2212}20");
        check(Scale::new(0.52, 0.93), "0.6 0.7 0.8 0.9");
        check(Scale::new(0.0, 0.03), "0.00 0.01 0.02 0.03");
    }

    #[test]
    fn counts_have_no_fractions() {
        let ticks = Scale::new(0.0, 2.0).ticks_whole(5);
        assert_eq!(ticks.positions, [0.0, 1.0, 2.0]);
        assert_eq!(ticks.label(1.0), "1");
    }

    #[test]
    fn scale_is_never_empty() {
        for scale in [
            Scale::new(3.0, 3.0),
            Scale::new(2.0, 1.0),
            Scale::new(f64::NAN, 1.0),
            Scale::around([]),
            Scale::around([7.0]),
        ] {
            assert!(scale.high > scale.low && !scale.ticks(5).positions.is_empty(), "{scale:?}");
        }
        assert_eq!(Scale::around([-83.0, -12.0]), Scale::new(-100.0, 0.0));
        // The scale is rounded up to 250, so 125 is in the middle.
        assert_eq!(Scale::around([0.0, 240.0]).fraction_of(125.0), 0.5);
    }
}
