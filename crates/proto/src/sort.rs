//! Stable sorts that share one copy of the sorting algorithm.
//!
//! The standard library compiles its stable sort, about 6 kB of machine code, again for every
//! element type and every closure. These methods sort indices through one function instead, and
//! then move the elements. They give the same order, more slowly: use the standard methods on hot
//! paths.

use std::cmp::Ordering;

/// The stable sorts of slices, with little code for each call.
pub trait IndexSort<T> {
    /// Sorts like [`slice::sort_by`].
    fn index_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering);

    /// Sorts like [`slice::sort_by_key`].
    fn index_sort_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        self.index_sort_by(|left, right| key(left).cmp(&key(right)));
    }

    /// Sorts like [`slice::sort`].
    fn index_sort(&mut self)
    where
        T: Ord,
    {
        self.index_sort_by(T::cmp);
    }
}

impl<T> IndexSort<T> for [T] {
    fn index_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        let order = sort_indices(self.len(), &|left, right| {
            compare(&self[left], &self[right])
        });
        permute(order, &mut |left, right| self.swap(left, right));
    }
}

fn sort_indices(count: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order = Vec::from_iter(0..count);
    order.sort_by(|left, right| compare(*left, *right));
    order
}

/// Moves the element at `order[index]` to `index`, by following each cycle of the permutation.
fn permute(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut index = start;
        loop {
            let source = std::mem::replace(&mut order[index], index);
            if source == start {
                break;
            }
            swap(index, source);
            index = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn the_order_is_that_of_the_standard_stable_sort() {
        let mut rng = Rng::new(1);
        for length in 0..200 {
            let mut sorted = Vec::from_iter((0..length).map(|index| (rng.below(20), index)));
            let mut expected = sorted.clone();

            sorted.index_sort_by_key(|(key, _)| *key);

            expected.sort_by_key(|(key, _)| *key);
            assert_eq!(sorted, expected);
        }
    }
}
