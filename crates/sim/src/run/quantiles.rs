//! A histogram of durations from which quantiles are computed without storing each value.

use muster_proto::Span;

/// A logarithmic histogram of durations, with 256 buckets per octave (doubling). A quantile is off
/// by at most 0.4%.
#[derive(Clone, Debug)]
pub(super) struct Quantiles {
    /// The buckets of each octave, allocated on first use.
    octaves: Vec<Option<Box<[u64; BUCKETS_PER_OCTAVE as usize]>>>,
    total: u64,
}

const BUCKETS_PER_OCTAVE: u64 = 256;
/// Durations of up to this many bits, in microseconds, have one bucket per value.
const EXACT_BITS: u32 = 9;

impl Quantiles {
    pub fn new() -> Self {
        Self {
            octaves: vec![None; bucket_index(u64::MAX) / BUCKETS_PER_OCTAVE as usize + 1],
            total: 0,
        }
    }

    /// Returns the index and count of each non-empty bucket.
    fn counts(&self) -> impl Iterator<Item = (usize, u64)> {
        let octaves = (0..).step_by(BUCKETS_PER_OCTAVE as usize);
        let octaves = octaves.zip(&self.octaves);
        let counts = octaves.flat_map(|(first, counts)| {
            let counts = counts.iter().flat_map(|counts| counts.iter());
            (first..).zip(counts.copied())
        });
        counts.filter(|(_, count)| *count > 0)
    }

    pub fn add(&mut self, span: Span) {
        let bucket = bucket_index(span.0);
        let octave = &mut self.octaves[bucket / BUCKETS_PER_OCTAVE as usize];
        let counts = octave.get_or_insert_with(|| Box::new([0; BUCKETS_PER_OCTAVE as usize]));
        counts[bucket % BUCKETS_PER_OCTAVE as usize] += 1;
        self.total += 1;
    }

    pub fn count(&self) -> u64 {
        self.total
    }

    /// Returns the quantile `permille / 1000` in seconds, or 0 if there are no values.
    pub fn permille(&self, permille: u64) -> f64 {
        let rank = (self.total * permille).div_ceil(1_000).max(1);
        let mut cumulative = 0;
        for (bucket, count) in self.counts() {
            cumulative += count;
            if cumulative >= rank {
                return bucket_max_us(bucket) as f64 / 1e6;
            }
        }
        0.0
    }

    /// Returns `bars` equal-width bars up to the 99.9 % quantile, each as `(upper limit in seconds,
    /// count)`. The last bar also includes all larger values.
    pub fn histogram(&self, bars: u64) -> Vec<(u64, u64)> {
        let width = ((self.permille(999) / bars as f64).ceil() as u64).max(1);
        let bar_of = |us: u64| (us / 1_000_000 / width).min(bars - 1) as usize;
        let mut counts = vec![0; bars as usize];
        for (bucket, count) in self.counts() {
            let lowest = bucket.checked_sub(1).map_or(0, |previous| bucket_max_us(previous) + 1);
            // A bucket may span several bars, so spread its count evenly over them.
            let first = bar_of(lowest);
            let last = bar_of(bucket_max_us(bucket));
            let bars_spanned = (last - first + 1) as u64;
            for (bar, position) in (first..=last).zip(0..) {
                // Take the difference of two running totals, so that rounding loses nothing: a
                // count of 10 over 3 bars has the totals 3, 6 and 10, and gives 3, 3 and 4.
                counts[bar] +=
                    count * (position + 1) / bars_spanned - count * position / bars_spanned;
            }
        }
        let ends = (1..=bars).map(|bar| bar * width);
        ends.zip(counts).collect()
    }
}

/// Returns the bucket of a duration. Durations below 512 microseconds get a bucket each, 512 to
/// 1,023 share buckets of width 2, 1,024 to 2,047 share buckets of width 4, and so on.
fn bucket_index(us: u64) -> usize {
    let bits = 64 - us.leading_zeros();
    if bits <= EXACT_BITS {
        return us as usize;
    }
    let octave = u64::from(bits - EXACT_BITS);
    let step = (us >> (bits - EXACT_BITS)) - BUCKETS_PER_OCTAVE;
    (octave * BUCKETS_PER_OCTAVE + BUCKETS_PER_OCTAVE + step) as usize
}

/// Returns the longest duration of a bucket, in microseconds.
fn bucket_max_us(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    if bucket < 2 * BUCKETS_PER_OCTAVE {
        return bucket;
    }
    let octave = bucket / BUCKETS_PER_OCTAVE - 1;
    let step = bucket % BUCKETS_PER_OCTAVE;
    ((BUCKETS_PER_OCTAVE + step) << octave) + ((1 << octave) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_span_is_counted_near_its_length() {
        for us in (0..70).chain([1_000, 65_535, 65_536, 7_500_000_000, 1 << 50, u64::MAX]) {
            let rounded = bucket_max_us(bucket_index(us));
            assert!(rounded >= us && rounded - us <= us / 16 + 1, "{us} is counted as {rounded}");
        }
    }

    #[test]
    fn quantiles_of_evenly_spaced_values() {
        let mut quantiles = Quantiles::new();
        (1..=1_000).for_each(|n| quantiles.add(Span::secs(n)));
        for (permille, expected) in [(500, 500.0), (900, 900.0), (990, 990.0)] {
            let got = quantiles.permille(permille);
            assert!(got >= expected && got < expected * 1.07, "{permille}: {got}");
        }
        let bars = quantiles.histogram(10);
        assert_eq!(bars.iter().map(|(_, count)| count).sum::<u64>(), 1_000);
        assert_eq!(Quantiles::new().permille(500), 0.0);
    }
}
