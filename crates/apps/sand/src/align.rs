//! Aligns two reads by dynamic programming. In the score matrix, column `i` is a position in the
//! first read, and row `j` is a position in the second read.
//!
//! A match scores 2, and a mismatch or gap costs 1. Ties prefer the diagonal step, and then the
//! step to the left.
//!
//! The results match the original SAND genome assembly tools, except for local alignment. With
//! that method, SAND wraps from the end of one matrix row to the start of the next, and so joins
//! regions that are not adjacent. Muster does not wrap.

mod scalar;
mod vector;

pub use scalar::ScoreMatrix;
pub use vector::Aligner;

/// The kind of alignment to search for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// Local alignment (Smith-Waterman): the best matching parts, anywhere in the reads.
    Parts,
    /// Overlap alignment of the reads' ends: a suffix of one read against a prefix of the other.
    Ends {
        /// The minimum overlap in bases.
        min: usize,
    },
    /// Overlap alignment within a band around a k-mer that both reads contain.
    Band {
        /// The band's central diagonal: the k-mer's position in the first read minus its position
        /// in the second.
        offset: i32,
        /// The maximum distance from the central diagonal.
        width: i32,
    },
}

/// A traceback step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum AlignmentStep {
    /// Consumes a base of each read: a match or mismatch.
    Both = 0,
    /// Consumes a base of the first read only.
    First = 1,
    /// Consumes a base of the second read only.
    Second = 2,
    /// The alignment begins here.
    Start = 3,
}

/// An alignment of two reads. Positions are counted in bases from 0.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Alignment {
    /// The lengths of the reads.
    pub lengths: [i32; 2],
    /// The first aligned position in each read.
    pub starts: [i32; 2],
    /// The last aligned position in each read.
    pub ends: [i32; 2],
    pub score: i32,
    /// The error rate: gaps and mismatches per base of the overlap.
    pub error_rate: f64,
    /// The steps in forward order.
    pub steps: Vec<AlignmentStep>,
}

impl AlignmentStep {
    fn from_code(code: u8) -> AlignmentStep {
        match code {
            0 => AlignmentStep::Both,
            1 => AlignmentStep::First,
            2 => AlignmentStep::Second,
            _ => AlignmentStep::Start,
        }
    }
}

/// Traces an alignment back from the cell `end`.
fn trace_back(
    [first, second]: [&[u8]; 2],
    end: [usize; 2],
    score: i32,
    step_at: impl Fn(usize, usize) -> AlignmentStep,
) -> Alignment {
    let [mut i, mut j] = end;
    let mut steps = Vec::new();
    let mut errors = 0;
    while i > 0 && j > 0 {
        let next = step_at(i, j);
        match next {
            AlignmentStep::Both => {
                errors += i32::from(first[i - 1] != second[j - 1]);
                (i, j) = (i - 1, j - 1);
            }
            AlignmentStep::First => {
                errors += 1;
                i -= 1;
            }
            AlignmentStep::Second => {
                errors += 1;
                j -= 1;
            }
            AlignmentStep::Start => break,
        }
        steps.push(next);
    }
    steps.reverse();
    let starts = [i as i32, j as i32];
    let ends = end.map(|end| end as i32 - 1);
    let overlap = (ends[0] - starts[0]).min(ends[1] - starts[1]);
    Alignment {
        lengths: [first.len() as i32, second.len() as i32],
        starts,
        ends,
        score,
        error_rate: f64::from(errors) / f64::from(overlap),
        steps,
    }
}

/// Returns the cells in which an overlap may end. An overlap extends to the end of one of the
/// reads, so it ends in the last column or the last row.
///
/// The result holds two inclusive ranges: `[j_min, j_max]` in the last column, and `[i_min, i_max]`
/// in the last row.
fn end_ranges(method: Method, [width, height]: [usize; 2]) -> [[usize; 2]; 2] {
    match method {
        Method::Parts => [[0, height], [0, width]],
        Method::Ends { min } => {
            let min = min.min(width).min(height);
            [[min, height], [min, width]]
        }
        Method::Band { offset, width: band } => {
            let range = |middle: i32, max: usize| {
                [middle - band, middle + band]
                    .map(|position| position.clamp(0, max as i32) as usize)
            };
            let w = width as i32;
            let h = height as i32;
            [range(w - offset, height), range(h + offset, width)]
        }
    }
}

/// Returns the end cell `[i, j]` and score of the best overlap, or `None` if no score is positive.
/// `last_column_score` and `last_row_score` look up scores in the last column and the last row.
fn best_end(
    method: Method,
    size: [usize; 2],
    last_column_score: impl Fn(usize) -> i32,
    last_row_score: impl Fn(usize) -> i32,
) -> Option<([usize; 2], i32)> {
    let [width, height] = size;
    let [[j_min, j_max], [i_min, i_max]] = end_ranges(method, size);
    // A range with a single cell is treated as empty.
    let in_column = (j_min..=j_max).filter(|_| j_min != j_max);
    let in_row = (i_min..=i_max).filter(|_| i_min != i_max);
    let ends = in_column.map(|j| ([width, j], last_column_score(j)));
    let ends = ends.chain(in_row.map(|i| ([i, height], last_row_score(i))));
    // On a tie, the first cell wins.
    let best = ends.fold(None, |best: Option<([usize; 2], i32)>, end| match best {
        Some(best) if best.1 >= end.1 => Some(best),
        Some(_) | None => Some(end),
    });
    best.filter(|(_, score)| *score > 0)
}

/// The score of cells outside the band, low enough that no good alignment passes through them.
const OUT_OF_BAND_SCORE: i32 = -32_668;

#[cfg(test)]
mod tests;
