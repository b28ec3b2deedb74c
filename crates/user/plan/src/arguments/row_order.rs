//! Selects and reorders rows without storing all of them.

use std::hash::{DefaultHasher, Hash, Hasher};

/// A selection or reordering of rows, which maps new positions to old positions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RowOrder {
    /// Only the rows at these positions, in this order.
    Listed(Vec<u64>),
    /// All rows except those in `skipped`, which is sorted. `kept` is the number of remaining rows.
    /// `appended` lists skipped rows that are added back at the end.
    Skipping { kept: u64, skipped: Vec<u64>, appended: Vec<u64> },
    /// A pseudorandom permutation of `count` rows.
    Shuffled { count: u64, seed: u64 },
}

impl RowOrder {
    /// Returns the number of rows after the change.
    pub fn len(&self) -> u64 {
        match self {
            RowOrder::Listed(positions) => positions.len() as u64,
            RowOrder::Skipping { kept, appended, .. } => kept + appended.len() as u64,
            RowOrder::Shuffled { count, .. } => *count,
        }
    }

    /// Returns the old position of the row at `index`; `None` past the end.
    pub fn old_position(&self, index: u64) -> Option<u64> {
        (index < self.len()).then(|| match self {
            RowOrder::Listed(positions) => positions[index as usize],
            RowOrder::Skipping { kept, appended, .. } if index >= *kept => {
                appended[(index - kept) as usize]
            }
            RowOrder::Skipping { skipped, .. } => {
                // The old position is `index` plus the number of skipped rows before it. For
                // example, with rows 0, 2 and 3 skipped, index 1 is old row 4, which follows three
                // skipped rows. Count them by binary search, using the fact that `skipped[i]` has
                // `skipped[i] - i` kept rows before it.
                let mut low = 0;
                let mut high = skipped.len();
                while low < high {
                    let middle = low.midpoint(high);
                    if skipped[middle] - middle as u64 <= index {
                        low = middle + 1;
                    } else {
                        high = middle;
                    }
                }
                index + low as u64
            }
            RowOrder::Shuffled { count, seed } => permute(index, *count, *seed, 0..ROUNDS),
        })
    }

    /// Returns the new position of the row that was at `index`; `None` if the row is left out.
    pub fn new_position(&self, index: u64) -> Option<u64> {
        let position = |positions: &[u64]| {
            Some(positions.iter().position(|candidate| *candidate == index)? as u64)
        };
        match self {
            RowOrder::Listed(positions) => position(positions),
            RowOrder::Skipping { kept, skipped, appended } => match skipped.binary_search(&index) {
                Ok(_) => Some(kept + position(appended)?),
                Err(skipped_before) => Some(index - skipped_before as u64),
            },
            RowOrder::Shuffled { count, seed } => {
                Some(permute(index, *count, *seed, (0..ROUNDS).rev()))
            }
        }
    }
}

/// Permutes `0..count` by the swap-or-not shuffle. Each round is its own inverse, so the rounds in
/// reverse order undo the permutation.
fn permute(index: u64, count: u64, seed: u64, rounds: impl Iterator<Item = u8>) -> u64 {
    rounds.fold(index, |index, round| {
        let pivot = hash((seed, round)) % count;
        // Pair each position with `(pivot - index) mod count`. Hashing the larger of the two gives
        // both the same coin flip, so they either swap or both stay.
        let partner = pivot.checked_sub(index).unwrap_or_else(|| count - index + pivot);
        if hash((seed, round, index.max(partner))) & 1 == 1 { partner } else { index }
    })
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Number of shuffle rounds. Each round doubles the number of positions that a row can reach, and
/// no master has 2^32 tasks.
const ROUNDS: u8 = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_rows_are_omitted_or_appended() {
        let order = RowOrder::Skipping { kept: 3, skipped: vec![0, 2, 3, 6], appended: vec![3, 0] };
        assert_eq!(old_positions(&order), [1, 4, 5, 3, 0]);
        assert_eq!(order.new_position(2), None);
    }

    #[test]
    fn shuffle_is_a_permutation() {
        for count in [0, 1, 2, 31, 1_000] {
            let mut positions = old_positions(&RowOrder::Shuffled { count, seed: 7 });
            assert!(count < 3 || !positions.is_sorted());
            positions.sort_unstable();
            assert!(positions.into_iter().eq(0..count));
        }
    }

    /// Returns the old positions in their new order, and checks the inverse mapping.
    fn old_positions(order: &RowOrder) -> Vec<u64> {
        let positions: Vec<u64> = (0..).map_while(|index| order.old_position(index)).collect();
        for (index, old_position) in (0..).zip(&positions) {
            assert_eq!(order.new_position(*old_position), Some(index));
        }
        positions
    }
}
