//! Schedules a wavefront computation: a table in which each cell depends on its left, lower and
//! lower-left neighbours. Row 0 is at the bottom, so cell `(x, y)` needs `(x - 1, y)`, `(x, y - 1)`
//! and `(x - 1, y - 1)`.

use std::collections::BTreeSet;

/// Tracks which cells are computed. Row 0 and column 0 are the borders, which are inputs.
#[derive(Clone, Debug)]
pub struct Wavefront {
    width: usize,
    rows: Vec<RowProgress>,
    /// Rows in which a cell may be ready.
    ready: BTreeSet<usize>,
}

/// How far a row has been computed. In an idle row, both numbers are equal.
#[derive(Clone, Copy, Debug)]
struct RowProgress {
    /// The columns `0..known` have values.
    known: usize,
    /// The columns `known..claimed` are being computed.
    claimed: usize,
}

/// A rectangle of cells that are computed together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WavefrontBlock {
    /// The first column.
    pub x: usize,
    /// The first row.
    pub y: usize,
    pub width: usize,
    pub height: usize,
}

impl Wavefront {
    /// Creates a table of `width` by `height` cells, not counting the borders.
    pub fn new(width: usize, height: usize, is_known: impl Fn(usize, usize) -> bool) -> Wavefront {
        let known = |y| {
            let known = (0..=width).take_while(|x| is_known(*x, y)).count();
            RowProgress { known, claimed: known }
        };
        Wavefront { width, rows: (0..=height).map(known).collect(), ready: (1..=height).collect() }
    }

    /// Returns the number of computed cells, not counting the borders.
    pub fn known(&self) -> usize {
        let rows = self.rows[1..].iter();
        rows.map(|row| row.known.saturating_sub(1)).sum()
    }

    /// Claims the next rectangle that can be computed, with at most `side` columns and rows.
    /// Returns `None` if no cell is ready.
    pub fn next_block(&mut self, side: usize) -> Option<WavefrontBlock> {
        while let Some(y) = self.ready.pop_first() {
            let RowProgress { known: x, claimed } = self.rows[y];
            // The block starts at `x`, the row's first unknown column. It cannot extend past the
            // known cells of the row below.
            let end = self.rows[y - 1].known.min(self.width + 1).min(x + side);
            // Skip the row if its border is unknown, if another block is running in it, or if its
            // next cell's lower neighbour is unknown.
            if x == 0 || claimed != x || end <= x {
                continue;
            }
            // Extend the block upwards over idle rows that have reached the same column.
            let rows = self.rows[y..].iter().take(side);
            let height = rows.take_while(|row| row.known == x && row.claimed == x).count();
            for row in &mut self.rows[y..y + height] {
                row.claimed = end;
            }
            return Some(WavefrontBlock { x, y, width: end - x, height });
        }
        None
    }

    /// Marks a block as computed.
    pub fn complete(&mut self, block: WavefrontBlock) {
        let rows = block.y..block.y + block.height;
        for row in rows.clone() {
            self.rows[row].known = block.x + block.width;
        }
        let height = self.rows.len();
        self.ready.extend(rows.start..(rows.end + 1).min(height));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{HashSet, VecDeque};

    use super::*;

    #[test]
    fn cells_are_scheduled_after_their_neighbours() {
        for (width, height, side) in [(9, 6, 1), (9, 6, 4), (3, 20, 7), (1, 1, 5)] {
            let is_given = |x: usize, y: usize| x == 0 || y == 0 || (x, y) == (1, 1);
            let mut table = Wavefront::new(width, height, is_given);
            let mut known: HashSet<(usize, usize)> = (0..=width)
                .flat_map(|x| (0..=height).map(move |y| (x, y)))
                .filter(|(x, y)| is_given(*x, *y))
                .collect();
            let mut running = VecDeque::new();
            loop {
                while let Some(block) = table.next_block(side) {
                    assert!(block.width.max(block.height) <= side);
                    running.push_back(block);
                }
                // Complete the blocks out of order.
                let rotation = known.len() % running.len().max(1);
                running.rotate_left(rotation);
                let Some(block) = running.pop_front() else {
                    break;
                };
                for y in block.y..block.y + block.height {
                    for x in block.x..block.x + block.width {
                        let needed = [(x - 1, y), (x, y - 1), (x - 1, y - 1)];
                        assert!(needed.iter().all(|cell| known.contains(cell)));
                        assert!(known.insert((x, y)));
                    }
                }
                table.complete(block);
            }
            assert_eq!(table.known(), width * height);
        }
    }

    #[test]
    fn cells_without_a_border_are_not_ready() {
        // Row 3 and column 3 lack their border cells, so only 2 by 2 cells can be computed.
        let mut table = Wavefront::new(3, 3, |x, y| (x == 0 || y == 0) && x.max(y) < 3);
        let mut computed = 0;
        while let Some(block) = table.next_block(5) {
            computed += block.width * block.height;
            table.complete(block);
        }
        assert_eq!(computed, 4);
    }
}
