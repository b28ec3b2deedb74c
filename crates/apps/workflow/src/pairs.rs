//! Splits an all-pairs comparison of two sets of files into blocks of work.
//!
//! Each pair is a cell in a table. A cell is *open* while it still has to be assigned to a block.
//! To *take* a cell is to close it, because it has been assigned or its result is not needed.

use std::ops::Range;

/// Tracks the open cells. Columns are members of the first set, and rows are members of the second.
#[derive(Clone, Debug)]
pub struct Pairs {
    width: usize,
    height: usize,
    is_open: Vec<bool>,
    open_count: usize,
    /// The row-major index at which to search for the next open cell.
    next: usize,
}

/// Cells that are computed together, as `(row, column range)` entries.
pub type PairBlock = Vec<(usize, Range<usize>)>;

impl Pairs {
    /// Creates all pairs of two sets with `width` and `height` members.
    pub fn new(width: usize, height: usize) -> Pairs {
        Pairs {
            width,
            height,
            is_open: vec![true; width * height],
            open_count: width * height,
            next: 0,
        }
    }

    /// Takes the redundant cells of a symmetric comparison. If both `(a, b)` and `(b, a)` are in
    /// the table, only one of the two stays open.
    ///
    /// `in_second[i]` is the position at which file `i` of the first set first appears in the
    /// second set, if any. `in_first` is the reverse mapping. If the sets are equal, the cells
    /// with `column <= row` remain.
    pub fn take_mirrored(&mut self, [in_second, in_first]: &[Vec<Option<usize>>; 2]) {
        // For each column whose file is in both sets, the first column that has the same file.
        let first_occurrences = Vec::from_iter(in_second.iter().map(|index| in_first[(*index)?]));
        for (row, row_file_column) in in_first.iter().enumerate() {
            for (column, first_occurrence) in first_occurrences.iter().enumerate() {
                // This cell compares file A (the column) with file B (the row). If both files are
                // in both sets, another cell compares B with A. Take this cell if A comes after B
                // in the first set.
                if row_file_column.is_some() && first_occurrence > row_file_column {
                    self.take(column, row);
                }
            }
        }
    }

    /// Returns the number of open cells.
    pub fn open(&self) -> usize {
        self.open_count
    }

    /// Takes a cell, so that it is not assigned to any later block.
    pub fn take(&mut self, column: usize, row: usize) {
        let is_open = &mut self.is_open[row * self.width + column];
        self.open_count -= usize::from(*is_open);
        *is_open = false;
    }

    /// Takes the open cells in the next rectangle of at most `width` by `height`. Returns `None` if
    /// no cell is open.
    pub fn next_block(&mut self, width: usize, height: usize) -> Option<PairBlock> {
        while !*self.is_open.get(self.next)? {
            self.next += 1;
        }
        let row = self.next / self.width;
        let column = self.next % self.width;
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

/// Returns the cells of a block as `(column, row)` pairs.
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

    #[test]
    fn each_open_cell_is_in_exactly_one_block() {
        // The table has 7 columns and 5 rows, and 2 cells are taken in advance. In the symmetric
        // case, the first 5 files are in both sets, which leaves a triangle of 15 cells and 2 full
        // columns.
        for (symmetric, expected) in [(false, 7 * 5 - 2), (true, 15 + 2 * 5 - 2)] {
            let mut pairs = Pairs::new(7, 5);
            if symmetric {
                pairs.take_mirrored(
                    &[7, 5].map(|count| {
                        (0..count).map(|index| (index < 5).then_some(index)).collect()
                    }),
                );
            }
            pairs.take(1, 2);
            pairs.take(6, 0);
            assert_eq!(pairs.open(), expected);
            let mut seen = std::collections::BTreeSet::new();
            while let Some(block) = pairs.next_block(3, 2) {
                let cell_count = cells(&block).count();
                assert!((1..=6).contains(&cell_count));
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
