//! Aligns two reads without SIMD. This version keeps the whole score matrix. It is used for long
//! reads and for printing the matrix.

use super::{
    Alignment, AlignmentStep, Method, OUT_OF_BAND_SCORE, best_end, end_ranges, trace_back,
};

/// The full score matrix. Column `i` is a position in the first read, and row `j` in the second. A
/// cell holds the best score of an alignment that ends there. A match scores 2, and a mismatch or
/// gap costs 1.
#[derive(Debug)]
pub struct ScoreMatrix {
    /// `[width, height]`: the lengths of the reads. The matrix also has a border row and column.
    size: [usize; 2],
    /// Each cell's `(score, step that led to the cell)`, in row-major order. A step advances in
    /// the `First` read, the `Second` read, or `Both`.
    cells: Vec<(i32, AlignmentStep)>,
}

impl ScoreMatrix {
    /// Fills in the matrix for two reads.
    pub fn new(reads: [&[u8]; 2], method: Method) -> ScoreMatrix {
        let size = reads.map(<[u8]>::len);
        let [width, height] = size;
        let mut matrix = ScoreMatrix {
            size,
            cells: vec![(OUT_OF_BAND_SCORE, AlignmentStep::Start); (width + 1) * (height + 1)],
        };
        for i in 0..=width {
            matrix.set(i, 0, 0, AlignmentStep::First);
        }
        for j in 0..=height {
            matrix.set(0, j, 0, AlignmentStep::Second);
        }
        // `Band` computes only a diagonal strip of cells. Give the cells next to the strip a very
        // low score, so that no alignment leaves the strip.
        if let Method::Band { offset, width: band_radius } = method {
            for j in 0..=height {
                let middle = offset + j as i32;
                let band_edges = [
                    (middle + band_radius + 1, AlignmentStep::First),
                    (middle - band_radius - 1, AlignmentStep::Second),
                ];
                for (i, step) in band_edges {
                    if let Some(i) = usize::try_from(i).ok().filter(|i| *i <= width) {
                        matrix.set(i, j, OUT_OF_BAND_SCORE, step);
                    }
                }
            }
        }
        for j in 1..=height {
            let (from, to) = match method {
                Method::Parts | Method::Ends { .. } => (1, width as i32),
                Method::Band { offset, width: band_radius } => {
                    let middle = offset + j as i32;
                    ((middle - band_radius).max(1), (middle + band_radius).min(width as i32))
                }
            };
            for i in from..=to {
                matrix.compute_cell(reads, method, i as usize, j);
            }
        }
        matrix
    }

    fn compute_cell(&mut self, reads: [&[u8]; 2], method: Method, i: usize, j: usize) {
        let match_score = if reads[0][i - 1] == reads[1][j - 1] { 2 } else { -1 };
        // The cell can be reached diagonally, from the left or from above. Each candidate is a
        // `(score, step)` pair.
        let mut best = (self.get(i - 1, j - 1).0 + match_score, AlignmentStep::Both);
        for candidate in [
            (self.get(i - 1, j).0 - 1, AlignmentStep::First),
            (self.get(i, j - 1).0 - 1, AlignmentStep::Second),
        ] {
            if candidate.0 > best.0 {
                best = candidate;
            }
        }
        // A local alignment (`Parts`) starts afresh instead of continuing with a negative score.
        if method == Method::Parts && best.0 < 0 {
            best = (0, AlignmentStep::Start);
        }
        self.set(i, j, best.0, best.1);
    }

    /// Returns a cell's score and traceback step.
    pub fn get(&self, i: usize, j: usize) -> (i32, AlignmentStep) {
        self.cells[j * (self.size[0] + 1) + i]
    }

    fn set(&mut self, i: usize, j: usize, score: i32, step: AlignmentStep) {
        self.cells[j * (self.size[0] + 1) + i] = (score, step);
    }

    /// Returns the best alignment.
    pub fn best(&self, reads: [&[u8]; 2], method: Method) -> Alignment {
        let (end, score) = match method {
            Method::Parts => self.best_local_end(),
            // These methods look for an overlap: the end of one read matches the start of the
            // other. An overlap therefore ends in the last column or the last row.
            Method::Ends { .. } | Method::Band { .. } => {
                let last_column_score = |j| self.get(self.size[0], j).0;
                let last_row_score = |i| self.get(i, self.size[1]).0;
                let best = best_end(method, self.size, last_column_score, last_row_score);
                best.unwrap_or_else(|| {
                    // No overlap has a positive score, so use the first row and the first column in
                    // which an overlap may end.
                    let [[j, _], [i, _]] = end_ranges(method, self.size);
                    ([i, j], self.get(i, j).0)
                })
            }
        };
        trace_back(reads, end, score, |i, j| self.get(i, j).1)
    }

    /// Returns the highest-scoring cell. On a tie, the last in row-major order wins.
    fn best_local_end(&self) -> ([usize; 2], i32) {
        let [width, height] = self.size;
        let cells = (1..=height).flat_map(|j| (1..=width).map(move |i| [i, j]));
        let scores = cells.map(|[i, j]| ([i, j], self.get(i, j).0));
        scores.max_by_key(|(_, score)| *score).unwrap_or_default()
    }
}
