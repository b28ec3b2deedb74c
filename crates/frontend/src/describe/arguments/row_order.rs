//! The selection and order of an ensemble's rows. Neither needs a list of all rows.

use std::hash::{DefaultHasher, Hash, Hasher};

/// A selection or reordering of rows, which maps new positions to old positions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RowOrder {
    /// Only the rows at these positions, in this order.
    Listed(Vec<u64>),
    /// The `kept` positions that are not in the sorted list `skipped`, followed by `appended`.
    Skipping {
        kept: u64,
        skipped: Vec<u64>,
        appended: Vec<u64>,
    },
    /// A pseudorandom permutation of `count` rows.
    Shuffled { count: u64, seed: u64 },
}

impl RowOrder {
    /// Returns the number of rows after the change.
    pub fn len(&self) -> u64 {
        match self {
            RowOrder::Listed(places) => places.len() as u64,
            RowOrder::Skipping { kept, appended, .. } => kept + appended.len() as u64,
            RowOrder::Shuffled { count, .. } => *count,
        }
    }

    /// Returns the old position of the row at `at`; `None` past the end.
    pub fn place_before(&self, at: u64) -> Option<u64> {
        (at < self.len()).then(|| match self {
            RowOrder::Listed(places) => places[at as usize],
            RowOrder::Skipping { kept, appended, .. } if at >= *kept => {
                appended[(at - kept) as usize]
            }
            RowOrder::Skipping { skipped, .. } => {
                // Binary search: `skipped[i] - i` places are kept before `skipped[i]`.
                let (mut low, mut high) = (0, skipped.len());
                while low < high {
                    let middle = low.midpoint(high);
                    if skipped[middle] - middle as u64 <= at {
                        low = middle + 1;
                    } else {
                        high = middle;
                    }
                }
                at + low as u64
            }
            RowOrder::Shuffled { count, seed } => permute(at, *count, *seed, 0..ROUNDS),
        })
    }

    /// Returns the new position of the row that was at `at`; `None` if the row is left out.
    pub fn place_after(&self, at: u64) -> Option<u64> {
        let position = |places: &[u64]| Some(places.iter().position(|place| *place == at)? as u64);
        match self {
            RowOrder::Listed(places) => position(places),
            RowOrder::Skipping {
                kept,
                skipped,
                appended,
            } => match skipped.binary_search(&at) {
                Ok(_) => Some(kept + position(appended)?),
                Err(before) => Some(at - before as u64),
            },
            RowOrder::Shuffled { count, seed } => {
                Some(permute(at, *count, *seed, (0..ROUNDS).rev()))
            }
        }
    }
}

/// Permutes `0..count` by the swap-or-not shuffle. Each round is its own inverse, so the rounds in
/// reverse order undo the permutation.
fn permute(at: u64, count: u64, seed: u64, rounds: impl Iterator<Item = u8>) -> u64 {
    rounds.fold(at, |at, round| {
        let pivot = hash((seed, round)) % count;
        let partner = pivot.checked_sub(at).unwrap_or_else(|| count - at + pivot);
        if hash((seed, round, at.max(partner))) & 1 == 1 {
            partner
        } else {
            at
        }
    })
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Each round doubles the places that a row can reach; 2^32 is above any master's task numbers.
const ROUNDS: u8 = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_places_are_left_out_or_come_last() {
        let order = RowOrder::Skipping {
            kept: 3,
            skipped: vec![0, 2, 3, 6],
            appended: vec![3, 0],
        };
        assert_eq!(places(&order), [1, 4, 5, 3, 0]);
        assert_eq!(order.place_after(2), None);
    }

    #[test]
    fn a_shuffle_has_each_place_once() {
        for count in [0, 1, 2, 31, 1_000] {
            let mut places = places(&RowOrder::Shuffled { count, seed: 7 });
            assert!(count < 3 || !places.is_sorted());
            places.sort_unstable();
            assert!(places.into_iter().eq(0..count));
        }
    }

    /// Returns the former places in their new order, and checks the inverse.
    fn places(order: &RowOrder) -> Vec<u64> {
        let places: Vec<u64> = (0..).map_while(|at| order.place_before(at)).collect();
        for (at, before) in (0..).zip(&places) {
            assert_eq!(order.place_after(*before), Some(at));
        }
        places
    }
}
