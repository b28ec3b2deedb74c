//! Computes sixteen scores at a time.
//!
//! The scores on a diagonal from the lower left to the upper right depend on the two diagonals
//! before it, and not on each other. Cell (i, j) is on diagonal i + j; a diagonal is stored by i.

use wide::{i8x16, i16x16};

use super::{Alignment, AlignmentStep, Method, OUTSIDE, ScoreMatrix, best_end, trace};

/// Aligns reads, reusing its buffers from one pair to the next.
#[derive(Debug, Default)]
pub struct Aligner {
    /// The scores of this diagonal and the two before it.
    diagonals: [Vec<i16>; 3],
    /// The steps of all diagonals, one after the other.
    steps: Vec<i8>,
    first: Vec<i16>,
    /// The second read, reversed.
    second: Vec<i16>,
    /// For each i the best score, and the last diagonal that has it.
    best: [Vec<i16>; 2],
    /// Scores of the last column by j, and of the last row by i.
    ends: [Vec<i16>; 2],
}

impl Aligner {
    /// Returns the best alignment of two reads.
    pub fn align(&mut self, reads: [&[u8]; 2], method: Method) -> Alignment {
        let size = reads.map(<[u8]>::len);
        let [width, height] = size;
        // Scores and diagonals must fit into 16 bits.
        if width.max(height) > LENGTH_MAX || width.min(height) == 0 {
            return ScoreMatrix::new(reads, method).best(reads, method);
        }
        self.prepare(reads);
        for diagonal in 1..=width + height {
            self.compute(diagonal, size, method);
        }
        let best = match method {
            Method::Parts => self.best_part(),
            Method::Ends { .. } | Method::Band { .. } => {
                let column = |j: usize| i32::from(self.ends[0][j]);
                best_end(method, size, column, |i| i32::from(self.ends[1][i]))
            }
        };
        let Some((end, score)) = best else {
            return ScoreMatrix::new(reads, method).best(reads, method);
        };
        let stride = width + LANES;
        trace(reads, end, score, |i, j| {
            AlignmentStep::of(self.steps[(i + j) * stride + i] as u8)
        })
    }

    fn prepare(&mut self, [first, second]: [&[u8]; 2]) {
        let (width, height) = (first.len(), second.len());
        for diagonal in &mut self.diagonals {
            diagonal.clear();
            diagonal.resize(width + 2 * LANES, 0);
        }
        for best in &mut self.best {
            best.clear();
            best.resize(width + 2 * LANES, 0);
        }
        for (ends, length) in self.ends.iter_mut().zip([height, width]) {
            ends.clear();
            ends.resize(length + 1, 0);
        }
        let steps = (width + height + 2) * (width + LANES) + LANES;
        if self.steps.len() < steps {
            self.steps.resize(steps, 0);
        }
        self.first.clear();
        self.first.extend(first.iter().map(|base| i16::from(*base)));
        self.first.resize(width + LANES, NO_BASE);
        self.second.clear();
        self.second.resize(width + LANES, NO_BASE);
        self.second
            .extend(second.iter().rev().map(|base| i16::from(*base)));
        self.second.resize(2 * width + height + 3 * LANES, NO_BASE);
    }

    fn compute(&mut self, diagonal: usize, [width, height]: [usize; 2], method: Method) {
        let (mut low, mut high) = (
            diagonal.saturating_sub(height).max(1),
            width.min(diagonal - 1),
        );
        // The borders.
        let [current, ..] = &mut self.diagonals;
        current[0] = 0;
        if diagonal <= width {
            current[diagonal] = 0;
        }
        if let Method::Band {
            offset,
            width: band,
        } = method
        {
            let middle = diagonal as i32 + offset;
            let from = (middle - band + 1).div_euclid(2);
            let to = (middle + band).div_euclid(2);
            for beside in [from - 1, to + 1] {
                let place = usize::try_from(beside).ok().filter(|place| *place <= width);
                if let Some(place) = place {
                    current[place] = OUTSIDE as i16;
                }
            }
            low = low.max(from.max(0) as usize);
            high = high.min(to.max(0) as usize);
        }
        let start = diagonal * (width + LANES);
        // Where the base of the second read for i = 0 is.
        let second = width + LANES + height - diagonal;
        let mut place = low;
        while place <= high {
            self.compute_lanes(place, second, start + place, diagonal, high, method);
            place += LANES;
        }
        let [current, ..] = &mut self.diagonals;
        // Restore the boundary cell, which lanes beyond `high` may have overwritten.
        if matches!(method, Method::Band { .. }) && high < width && high >= low {
            current[high + 1] = OUTSIDE as i16;
        }
        if diagonal <= width && high + 1 == diagonal {
            current[diagonal] = border(diagonal as i32, method);
        }
        if let Some(j) = diagonal.checked_sub(width) {
            self.ends[0][j] = current[width];
        }
        if let Some(i) = diagonal.checked_sub(height).filter(|i| *i <= width) {
            self.ends[1][i] = current[i];
        }
        self.diagonals.rotate_right(1);
    }

    /// Computes the scores from `place` on.
    #[inline(always)]
    fn compute_lanes(
        &mut self,
        place: usize,
        second: usize,
        steps: usize,
        diagonal: usize,
        high: usize,
        method: Method,
    ) {
        let [current, before, earlier] = &mut self.diagonals;
        let is_equal = load(&self.first, place - 1).simd_eq(load(&self.second, second + place));
        let change = is_equal.select(i16x16::splat(2), i16x16::splat(-1));
        let both = load(earlier, place - 1) + change;
        let first = load(before, place - 1) - i16x16::splat(1);
        let other = load(before, place) - i16x16::splat(1);
        let is_first = first.simd_gt(both);
        let mut score = is_first.select(first, both);
        let mut step = is_first & i16x16::splat(AlignmentStep::First as i16);
        let is_second = other.simd_gt(score);
        score = is_second.select(other, score);
        step = is_second.select(i16x16::splat(AlignmentStep::Second as i16), step);
        if method == Method::Parts {
            let is_start = i16x16::splat(0).simd_gt(score);
            score = is_start.select(i16x16::splat(0), score);
            step = is_start.select(i16x16::splat(AlignmentStep::Start as i16), step);
            let lanes = i16x16::splat(place as i16) + i16x16::from_array(NUMBERS);
            let best = load(&self.best[0], place);
            let is_worse = best.simd_gt(score) | lanes.simd_gt(i16x16::splat(high as i16));
            store(&mut self.best[0], place, is_worse.select(best, score));
            let last = load(&self.best[1], place);
            let last = is_worse.select(last, i16x16::splat(diagonal as i16));
            store(&mut self.best[1], place, last);
        }
        store(current, place, score);
        let step = i8x16::from_i16x16_truncate(step);
        if let Some(place) = self.steps[steps..].first_chunk_mut::<LANES>() {
            *place = step.to_array();
        }
    }

    /// Returns the highest-scoring cell. On a tie, the last in row-major order wins.
    fn best_part(&self) -> Option<([usize; 2], i32)> {
        let places = self.best[0].iter().zip(&self.best[1]).enumerate().skip(1);
        let ends = places.filter(|(_, (_, diagonal))| **diagonal > 0);
        let ends = ends.map(|(i, (score, diagonal))| (*score, *diagonal as usize - i, i));
        ends.max().map(|(score, j, i)| ([i, j], i32::from(score)))
    }
}

/// The score of the border at the top.
fn border(i: i32, method: Method) -> i16 {
    match method {
        Method::Band { offset, width } if i - offset == width + 1 => OUTSIDE as i16,
        Method::Band { .. } | Method::Parts | Method::Ends { .. } => 0,
    }
}

#[inline(always)]
fn load(values: &[i16], place: usize) -> i16x16 {
    let lanes = values[place..].first_chunk::<LANES>();
    lanes.map_or(i16x16::splat(0), |lanes| i16x16::from_array(*lanes))
}

#[inline(always)]
fn store(values: &mut [i16], place: usize, lanes: i16x16) {
    if let Some(place) = values[place..].first_chunk_mut::<LANES>() {
        *place = lanes.to_array();
    }
}

const LANES: usize = 16;
const NUMBERS: [i16; LANES] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15];
/// Padding beyond the end of a read.
const NO_BASE: i16 = -1;
/// Longer reads are aligned one score at a time.
const LENGTH_MAX: usize = 16_000;
