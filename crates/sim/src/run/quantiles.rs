//! A histogram of durations from which quantiles are computed without storing each value.

use muster_proto::Span;

/// A logarithmic histogram of durations, with 256 buckets per octave (doubling). A quantile is off
/// by at most 0.4%.
#[derive(Clone, Debug)]
pub(super) struct Quantiles {
    /// The buckets of each octave, allocated on first use.
    octaves: Vec<Option<Box<[u64; COUNTERS_PER_OCTAVE as usize]>>>,
    total: u64,
}

const COUNTERS_PER_OCTAVE: u64 = 256;
/// Durations of up to this many bits, in microseconds, have one bucket per value.
const EXACT_BITS: u32 = 9;

impl Quantiles {
    pub fn new() -> Self {
        Self {
            octaves: vec![None; counter_of(u64::MAX) / COUNTERS_PER_OCTAVE as usize + 1],
            total: 0,
        }
    }

    /// The buckets in use, with their counts.
    fn counts(&self) -> impl Iterator<Item = (usize, u64)> {
        let octaves = (0..).step_by(COUNTERS_PER_OCTAVE as usize);
        let octaves = octaves.zip(&self.octaves);
        let counts = octaves.flat_map(|(first, counts)| {
            let counts = counts.iter().flat_map(|counts| counts.iter());
            (first..).zip(counts.copied())
        });
        counts.filter(|(_, count)| *count > 0)
    }

    pub fn add(&mut self, span: Span) {
        let counter = counter_of(span.0);
        let octave = &mut self.octaves[counter / COUNTERS_PER_OCTAVE as usize];
        let counts = octave.get_or_insert_with(|| Box::new([0; COUNTERS_PER_OCTAVE as usize]));
        counts[counter % COUNTERS_PER_OCTAVE as usize] += 1;
        self.total += 1;
    }

    pub fn count(&self) -> u64 {
        self.total
    }

    /// Returns the quantile in seconds; 0 if there are no values.
    pub fn permille(&self, permille: u64) -> f64 {
        let wanted = (self.total * permille).div_ceil(1_000).max(1);
        let mut below = 0;
        for (at, count) in self.counts() {
            below += count;
            if below >= wanted {
                return longest_span(at) as f64 / 1e6;
            }
        }
        0.0
    }

    /// Returns a histogram of `bars` equal parts up to the 99.9 % quantile, as upper limits in seconds and counts.
    /// The last bar includes the rest.
    pub fn histogram(&self, bars: u64) -> Vec<(u64, u64)> {
        let width = ((self.permille(999) / bars as f64).ceil() as u64).max(1);
        let bar_of = |us: u64| (us / 1_000_000 / width).min(bars - 1) as usize;
        let mut counts = vec![0; bars as usize];
        for (at, count) in self.counts() {
            let lowest = at.checked_sub(1).map_or(0, |below| longest_span(below) + 1);
            // A bucket may be wider than a bar: its values are assumed to be evenly distributed.
            let (first, last) = (bar_of(lowest), bar_of(longest_span(at)));
            let over = (last - first + 1) as u64;
            for (bar, share) in (first..=last).zip(0..) {
                counts[bar] += count * (share + 1) / over - count * share / over;
            }
        }
        let ends = (1..=bars).map(|bar| bar * width);
        ends.zip(counts).collect()
    }
}

fn counter_of(us: u64) -> usize {
    let bits = 64 - us.leading_zeros();
    if bits <= EXACT_BITS {
        return us as usize;
    }
    let octave = u64::from(bits - EXACT_BITS);
    let step = (us >> (bits - EXACT_BITS)) - COUNTERS_PER_OCTAVE;
    (octave * COUNTERS_PER_OCTAVE + COUNTERS_PER_OCTAVE + step) as usize
}

/// Returns the longest duration of a bucket, in microseconds.
fn longest_span(counter: usize) -> u64 {
    let counter = counter as u64;
    if counter < 2 * COUNTERS_PER_OCTAVE {
        return counter;
    }
    let (octave, step) = (
        counter / COUNTERS_PER_OCTAVE - 1,
        counter % COUNTERS_PER_OCTAVE,
    );
    ((COUNTERS_PER_OCTAVE + step) << octave) + ((1 << octave) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_span_is_counted_near_its_length() {
        for us in (0..70).chain([1_000, 65_535, 65_536, 7_500_000_000, 1 << 50, u64::MAX]) {
            let at = longest_span(counter_of(us));
            assert!(
                at >= us && at - us <= us / 16 + 1,
                "{us} is counted as {at}"
            );
        }
    }

    #[test]
    fn quantiles_of_evenly_spaced_values() {
        let mut ladder = Quantiles::new();
        (1..=1_000).for_each(|n| ladder.add(Span::secs(n)));
        for (permille, wanted) in [(500, 500.0), (900, 900.0), (990, 990.0)] {
            let got = ladder.permille(permille);
            assert!(got >= wanted && got < wanted * 1.07, "{permille}: {got}");
        }
        let bars = ladder.histogram(10);
        assert_eq!(bars.iter().map(|(_, count)| count).sum::<u64>(), 1_000);
        assert_eq!(Quantiles::new().permille(500), 0.0);
    }
}
