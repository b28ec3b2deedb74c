//! Aligns two reads with SIMD, sixteen score matrix cells at a time.
//!
//! The matrix has a column i for each base of the first read, and a row j for each base of the
//! second. A cell's score depends on its left, upper and upper-left neighbours, so the cells of a
//! row cannot be computed in parallel. Cells with the same sum i + j can, for example (1, 3),
//! (2, 2) and (3, 1). This file calls them *diagonal* i + j, and fills one diagonal at a time.
//! Within its diagonal, cell (i, j) is stored at index i.

use wide::{i8x16, i16x16};

use super::{
    Alignment, AlignmentStep, Method, OUT_OF_BAND_SCORE, ScoreMatrix, best_end, trace_back,
};

/// Aligns reads, reusing its buffers from one pair to the next.
#[derive(Debug, Default)]
pub struct Aligner {
    /// The scores of the current diagonal and the two before it.
    diagonals: [Vec<i16>; 3],
    /// The traceback steps of all diagonals, concatenated.
    steps: Vec<i8>,
    first_read: Vec<i16>,
    /// The second read, padded on both sides. It is reversed because j falls as i rises along a
    /// diagonal, and a SIMD load reads forwards.
    second_reversed: Vec<i16>,
    /// For local alignment (`Method::Parts`): `[0][i]` is the best score so far in column i, and
    /// `[1][i]` is the last diagonal on which that score occurred.
    column_best: [Vec<i16>; 2],
    /// `[0][j]` holds the scores of the last column, and `[1][i]` the scores of the last row.
    edge_scores: [Vec<i16>; 2],
}

impl Aligner {
    /// Returns the best alignment of two reads.
    pub fn align(&mut self, reads: [&[u8]; 2], method: Method) -> Alignment {
        let size = reads.map(<[u8]>::len);
        let [width, height] = size;
        // Fall back to scalar code for empty reads, and for reads so long that scores or diagonal
        // numbers would not fit in 16 bits.
        if width.max(height) > LENGTH_MAX || width.min(height) == 0 {
            return ScoreMatrix::new(reads, method).best(reads, method);
        }
        self.prepare(reads);
        for diagonal in 1..=width + height {
            self.compute_diagonal(diagonal, size, method);
        }
        let best = match method {
            Method::Parts => self.best_local_end(),
            Method::Ends { .. } | Method::Band { .. } => {
                let column = |j: usize| i32::from(self.edge_scores[0][j]);
                best_end(method, size, column, |i| i32::from(self.edge_scores[1][i]))
            }
        };
        let Some((end, score)) = best else {
            return ScoreMatrix::new(reads, method).best(reads, method);
        };
        let stride = width + LANES;
        trace_back(reads, end, score, |i, j| {
            AlignmentStep::from_code(self.steps[(i + j) * stride + i] as u8)
        })
    }

    fn prepare(&mut self, [first, second]: [&[u8]; 2]) {
        let width = first.len();
        let height = second.len();
        for diagonal in &mut self.diagonals {
            diagonal.clear();
            diagonal.resize(width + 2 * LANES, 0);
        }
        for best in &mut self.column_best {
            best.clear();
            best.resize(width + 2 * LANES, 0);
        }
        for (scores, length) in self.edge_scores.iter_mut().zip([height, width]) {
            scores.clear();
            scores.resize(length + 1, 0);
        }
        let steps = (width + height + 2) * (width + LANES) + LANES;
        if self.steps.len() < steps {
            self.steps.resize(steps, 0);
        }
        self.first_read.clear();
        self.first_read.extend(first.iter().map(|base| i16::from(*base)));
        self.first_read.resize(width + LANES, NO_BASE);
        self.second_reversed.clear();
        self.second_reversed.resize(width + LANES, NO_BASE);
        self.second_reversed.extend(second.iter().rev().map(|base| i16::from(*base)));
        self.second_reversed.resize(2 * width + height + 3 * LANES, NO_BASE);
    }

    fn compute_diagonal(&mut self, diagonal: usize, [width, height]: [usize; 2], method: Method) {
        // The first and last column in which this diagonal has a cell to compute.
        let mut first_column = diagonal.saturating_sub(height).max(1);
        let mut last_column = width.min(diagonal - 1);
        // Initialise the cells on the left and top borders.
        let [current, ..] = &mut self.diagonals;
        current[0] = 0;
        if diagonal <= width {
            current[diagonal] = 0;
        }
        if let Method::Band { offset, width: band } = method {
            // Only a strip of the matrix is computed: the cells with `|i - j - offset| <= band`.
            // Solve for i, with `j = diagonal - i`.
            let middle = diagonal as i32 + offset;
            let from = (middle - band + 1).div_euclid(2);
            let to = (middle + band).div_euclid(2);
            for band_edge in [from - 1, to + 1] {
                let index = usize::try_from(band_edge).ok().filter(|index| *index <= width);
                if let Some(index) = index {
                    current[index] = OUT_OF_BAND_SCORE as i16;
                }
            }
            first_column = first_column.max(from.max(0) as usize);
            last_column = last_column.min(to.max(0) as usize);
        }
        let steps_start = diagonal * (width + LANES);
        // Index in `second_reversed` of the base that this diagonal pairs with i = 0.
        let second_offset = width + LANES + height - diagonal;
        let mut index = first_column;
        while index <= last_column {
            self.compute_lanes(
                index,
                second_offset,
                steps_start + index,
                diagonal,
                last_column,
                method,
            );
            index += LANES;
        }
        let [current, ..] = &mut self.diagonals;
        // The loop writes 16 cells at a time, so it may have overwritten the cell after `last_column`.
        // Restore that cell if it is the edge of the band or part of the top border.
        if matches!(method, Method::Band { .. })
            && last_column < width
            && last_column >= first_column
        {
            current[last_column + 1] = OUT_OF_BAND_SCORE as i16;
        }
        if diagonal <= width && last_column + 1 == diagonal {
            current[diagonal] = top_border_score(diagonal as i32, method);
        }
        if let Some(j) = diagonal.checked_sub(width) {
            self.edge_scores[0][j] = current[width];
        }
        if let Some(i) = diagonal.checked_sub(height).filter(|i| *i <= width) {
            self.edge_scores[1][i] = current[i];
        }
        self.diagonals.rotate_right(1);
    }

    /// Computes `LANES` cells of the current diagonal, starting at column `index`.
    #[inline(always)]
    fn compute_lanes(
        &mut self,
        index: usize,
        second_offset: usize,
        steps_offset: usize,
        diagonal: usize,
        last_column: usize,
        method: Method,
    ) {
        let [current, previous, second_previous] = &mut self.diagonals;
        let is_equal = load(&self.first_read, index - 1)
            .simd_eq(load(&self.second_reversed, second_offset + index));
        // A match scores 2. A mismatch or a gap scores -1.
        let match_score = is_equal.select(i16x16::splat(2), i16x16::splat(-1));
        let from_upper_left = load(second_previous, index - 1) + match_score;
        let from_left = load(previous, index - 1) - i16x16::splat(1);
        let from_above = load(previous, index) - i16x16::splat(1);
        let is_left_better = from_left.simd_gt(from_upper_left);
        let mut score = is_left_better.select(from_left, from_upper_left);
        let mut step = is_left_better & i16x16::splat(AlignmentStep::First as i16);
        let is_above_better = from_above.simd_gt(score);
        score = is_above_better.select(from_above, score);
        step = is_above_better.select(i16x16::splat(AlignmentStep::Second as i16), step);
        if method == Method::Parts {
            let is_start = i16x16::splat(0).simd_gt(score);
            score = is_start.select(i16x16::splat(0), score);
            step = is_start.select(i16x16::splat(AlignmentStep::Start as i16), step);
            let columns = i16x16::splat(index as i16) + i16x16::from_array(LANE_INDICES);
            let best = load(&self.column_best[0], index);
            // Lanes beyond `last_column` are padding, and must not become the best.
            let is_worse = best.simd_gt(score) | columns.simd_gt(i16x16::splat(last_column as i16));
            store(&mut self.column_best[0], index, is_worse.select(best, score));
            let best_diagonal = load(&self.column_best[1], index);
            let best_diagonal = is_worse.select(best_diagonal, i16x16::splat(diagonal as i16));
            store(&mut self.column_best[1], index, best_diagonal);
        }
        store(current, index, score);
        let step = i8x16::from_i16x16_truncate(step);
        if let Some(destination) = self.steps[steps_offset..].first_chunk_mut::<LANES>() {
            *destination = step.to_array();
        }
    }

    /// Returns the highest-scoring cell. On a tie, the last in row-major order wins.
    fn best_local_end(&self) -> Option<([usize; 2], i32)> {
        let columns = self.column_best[0].iter().zip(&self.column_best[1]).enumerate().skip(1);
        let ends = columns.filter(|(_, (_, diagonal))| **diagonal > 0);
        let ends = ends.map(|(i, (score, diagonal))| (*score, *diagonal as usize - i, i));
        ends.max().map(|(score, j, i)| ([i, j], i32::from(score)))
    }
}

/// Returns the score in column `i` of the top border.
fn top_border_score(i: i32, method: Method) -> i16 {
    match method {
        Method::Band { offset, width } if i - offset == width + 1 => OUT_OF_BAND_SCORE as i16,
        Method::Band { .. } | Method::Parts | Method::Ends { .. } => 0,
    }
}

#[inline(always)]
fn load(values: &[i16], index: usize) -> i16x16 {
    let lanes = values[index..].first_chunk::<LANES>();
    lanes.map_or(i16x16::splat(0), |lanes| i16x16::from_array(*lanes))
}

#[inline(always)]
fn store(values: &mut [i16], index: usize, lanes: i16x16) {
    if let Some(destination) = values[index..].first_chunk_mut::<LANES>() {
        *destination = lanes.to_array();
    }
}

const LANES: usize = 16;
const LANE_INDICES: [i16; LANES] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15];
/// Padding beyond the end of a read.
const NO_BASE: i16 = -1;
/// Maximum read length for the SIMD code.
const LENGTH_MAX: usize = 16_000;
