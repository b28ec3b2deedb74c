//! Means and confidence intervals over simulation runs with different seeds.

/// A mean with its 95 % confidence interval, based on Student's t-distribution.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Estimate {
    pub mean: f64,
    /// Half the width of the interval, or `None` for a single value.
    pub half_width: Option<f64>,
    /// The square of the mean's standard error, and its degrees of freedom.
    error: Option<(f64, f64)>,
}

impl Estimate {
    /// Estimates the mean of `values`. Returns `None` if there are none or the mean is not finite.
    pub fn of(values: &[f64]) -> Option<Estimate> {
        let count = values.len() as f64;
        let mean = values.iter().sum::<f64>() / count;
        if values.is_empty() || !mean.is_finite() {
            return None;
        }
        let error = (values.len() > 1).then(|| {
            let squares = values.iter().map(|value| (value - mean).powi(2));
            let variance = squares.sum::<f64>() / (count - 1.0);
            (variance / count, count - 1.0)
        });
        Some(Estimate {
            mean,
            half_width: error.map(|(squared_error, degrees_of_freedom)| {
                quantile(degrees_of_freedom) * squared_error.sqrt()
            }),
            error,
        })
    }

    /// Returns whether two means differ at the 5 % significance level (Welch's t-test), or `None`
    /// if either has a single value.
    pub fn differs_from(&self, other: &Estimate) -> Option<bool> {
        let (own_variance, own_freedom) = self.error?;
        let (other_variance, other_freedom) = other.error?;
        let combined_variance = own_variance + other_variance;
        let distance = (self.mean - other.mean).abs();
        if combined_variance == 0.0 {
            return Some(distance > 0.0);
        }
        let degrees_of_freedom = combined_variance.powi(2)
            / (own_variance.powi(2) / own_freedom + other_variance.powi(2) / other_freedom);
        Some(distance > quantile(degrees_of_freedom) * combined_variance.sqrt())
    }
}

/// Returns the 97.5 % quantile of Student's distribution.
fn quantile(degrees_of_freedom: f64) -> f64 {
    let row = QUANTILES.iter().rev().find(|(from, _)| *from <= degrees_of_freedom);
    // Rounding the degrees of freedom down gives a larger, conservative quantile.
    let (_, quantile) = row.copied().unwrap_or(QUANTILES[0]);
    quantile
}

/// The 97.5 % quantiles of Student's distribution, by degrees of freedom.
const QUANTILES: [(f64, f64); 26] = [
    (1.0, 12.706),
    (2.0, 4.303),
    (3.0, 3.182),
    (4.0, 2.776),
    (5.0, 2.571),
    (6.0, 2.447),
    (7.0, 2.365),
    (8.0, 2.306),
    (9.0, 2.262),
    (10.0, 2.228),
    (11.0, 2.201),
    (12.0, 2.179),
    (13.0, 2.160),
    (14.0, 2.145),
    (15.0, 2.131),
    (16.0, 2.120),
    (17.0, 2.110),
    (18.0, 2.101),
    (19.0, 2.093),
    (20.0, 2.086),
    (25.0, 2.060),
    (30.0, 2.042),
    (40.0, 2.021),
    (60.0, 2.000),
    (120.0, 1.980),
    (1_000.0, 1.962),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_matches_t_table() {
        let five = Estimate::of(&[8.0, 9.0, 10.0, 11.0, 12.0]).expect("the sample is not empty");
        // The half width is 2.776 * 1.581 / sqrt(5), where 1.581 is the standard deviation.
        assert_eq!(five.mean, 10.0);
        assert!((five.half_width.expect("five values give an interval") - 1.963).abs() < 0.001);
        let one = Estimate::of(&[3.0]).expect("the sample is not empty");
        assert_eq!((one.mean, one.half_width), (3.0, None));
        assert_eq!(Estimate::of(&[]), None);
    }

    #[test]
    fn differs_from_requires_statistical_significance() {
        let estimate = |values: &[f64]| Estimate::of(values).expect("the sample is not empty");
        let base = estimate(&[10.0, 11.0, 12.0]);
        assert_eq!(base.differs_from(&estimate(&[11.0, 12.0, 13.0])), Some(false));
        assert_eq!(base.differs_from(&estimate(&[20.0, 21.0, 22.0])), Some(true));
        assert_eq!(base.differs_from(&estimate(&[20.0])), None);
        assert_eq!(estimate(&[1.0, 1.0]).differs_from(&estimate(&[1.0, 1.0])), Some(false));
        assert_eq!(estimate(&[1.0, 1.0]).differs_from(&estimate(&[2.0, 2.0])), Some(true));
    }
}
