//! All pairs of two sets: cells of a table, computed in blocks.

use std::ops::Range;

/// The cells that are not computed yet. Columns are members of the first set, rows are members of the second.
#[derive(Clone, Debug)]
pub struct Pairs {
    width: usize,
    height: usize,
    is_open: Vec<bool>,
    open: usize,
    /// All cells before this one are taken.
    next: usize,
}

/// Cells that are computed together, as rows with ranges of columns.
pub type PairBlock = Vec<(usize, Range<usize>)>;

impl Pairs {
    /// Creates all pairs of two sets with `width` and `height` members.
    pub fn new(width: usize, height: usize) -> Pairs {
        Pairs {
            width,
            height,
            is_open: vec![true; width * height],
            open: width * height,
            next: 0,
        }
    }

    /// Removes one cell from each pair of cells that compare the same files in opposite order.
    ///
    /// The argument gives, for each member, the first index of its file in the other set. If the
    /// sets are equal, the remaining cells have a column no greater than their row.
    pub fn take_mirrored(&mut self, [in_second, in_first]: &[Vec<Option<usize>>; 2]) {
        let first_places = Vec::from_iter(in_second.iter().map(|place| in_first[(*place)?]));
        for (row, mirrored) in in_first.iter().enumerate() {
            for (column, own) in first_places.iter().enumerate() {
                if mirrored.is_some() && own > mirrored {
                    self.take(column, row);
                }
            }
        }
    }

    /// The number of cells that are in no block yet.
    pub fn open(&self) -> usize {
        self.open
    }

    /// Removes a cell whose value is already known.
    pub fn take(&mut self, column: usize, row: usize) {
        let is_open = &mut self.is_open[row * self.width + column];
        self.open -= usize::from(*is_open);
        *is_open = false;
    }

    /// Takes the next cells that lie in a rectangle of at most this size. Returns none if all are taken.
    pub fn next_block(&mut self, width: usize, height: usize) -> Option<PairBlock> {
        while !*self.is_open.get(self.next)? {
            self.next += 1;
        }
        let (row, column) = (self.next / self.width, self.next % self.width);
        let columns = column..(column + width.max(1)).min(self.width);
        let mut block = PairBlock::new();
        for row in row..(row + height.max(1)).min(self.height) {
            for column in columns.clone() {
                if !self.is_open[row * self.width + column] {
                    continue;
                }
                self.take(column, row);
                match block.last_mut() {
                    Some((last, range)) if *last == row && range.end == column => range.end += 1,
                    Some(_) | None => block.push((row, column..column + 1)),
                }
            }
        }
        Some(block)
    }
}

/// Returns the cells of a block as columns and rows.
pub fn cells(block: &PairBlock) -> impl Iterator<Item = (usize, usize)> {
    let cells = |(row, columns): &(usize, Range<usize>)| {
        let row = *row;
        columns.clone().map(move |column| (column, row))
    };
    block.iter().flat_map(cells)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each cell is in one block, whatever is known before.
    #[test]
    fn blocks_have_each_open_cell_once() {
        for (symmetric, expected) in [(false, 7 * 5 - 2), (true, 15 + 2 * 5 - 2)] {
            let mut pairs = Pairs::new(7, 5);
            if symmetric {
                pairs.take_mirrored(
                    &[7, 5].map(|count| (0..count).map(|at| (at < 5).then_some(at)).collect()),
                );
            }
            pairs.take(1, 2);
            pairs.take(6, 0);
            assert_eq!(pairs.open(), expected);
            let mut seen = std::collections::BTreeSet::new();
            while let Some(block) = pairs.next_block(3, 2) {
                let found = cells(&block).count();
                assert!((1..=6).contains(&found));
                for (column, row) in cells(&block) {
                    assert!(
                        seen.insert((column, row)) && (!symmetric || column <= row || column >= 5)
                    );
                }
            }
            assert_eq!((seen.len(), pairs.open()), (expected, 0));
            assert!(!seen.contains(&(1, 2)));
        }
    }
}
