//! A sorted map for a few keys, usually one. The first entry is stored inline, without an
//! allocation.
//!
//! The scheduler keeps several of these maps per worker, and so does the simulator. With a million
//! maps, each separate allocation would add a cache miss to every event.

use smallvec::SmallVec;

/// A map ordered by its keys. A look-up costs O(log n), an insertion or removal O(n).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SmallMap<K, V> {
    entries: SmallVec<(K, V), 1>,
}

impl<K: Ord + Copy, V> SmallMap<K, V> {
    /// Creates an empty map without allocating.
    pub const fn new() -> Self {
        Self { entries: SmallVec::new() }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The position of a key, or the position at which it would be inserted.
    fn find(&self, key: K) -> Result<usize, usize> {
        match &*self.entries {
            [(first, _), ..] if *first == key => Ok(0),
            entries => entries.binary_search_by_key(&key, |(key, _)| *key),
        }
    }

    pub fn get(&self, key: K) -> Option<&V> {
        let (_, value) = &self.entries[self.find(key).ok()?];
        Some(value)
    }

    pub fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let index = self.find(key).ok()?;
        let (_, value) = &mut self.entries[index];
        Some(value)
    }

    pub fn contains_key(&self, key: K) -> bool {
        self.find(key).is_ok()
    }

    /// Sets the value of a key; returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.find(key) {
            Ok(index) => {
                let (_, stored) = &mut self.entries[index];
                Some(std::mem::replace(stored, value))
            }
            Err(index) => {
                self.entries.insert(index, (key, value));
                None
            }
        }
    }

    /// Returns the value of a key, inserting the result of `make` if the key is missing.
    pub fn or_insert_with(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        let index = self.find(key).unwrap_or_else(|index| {
            self.entries.insert(index, (key, make()));
            index
        });
        let (_, value) = &mut self.entries[index];
        value
    }

    /// Removes a key; returns its value.
    pub fn remove(&mut self, key: K) -> Option<V> {
        let index = self.find(key).ok()?;
        let (_, value) = self.entries.remove(index);
        Some(value)
    }

    /// Removes the keys for which `keep` is false.
    pub fn retain(&mut self, mut keep: impl FnMut(K, &mut V) -> bool) {
        self.entries.retain_mut(|(key, value)| keep(*key, value));
    }

    /// Iterates over the entries in key order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (K, &V)> {
        self.entries.iter().map(|(key, value)| (*key, value))
    }

    /// Iterates over the keys and mutable values, in key order.
    pub fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = (K, &mut V)> {
        self.entries.iter_mut().map(|(key, value)| (*key, value))
    }

    pub fn keys(&self) -> impl Iterator<Item = K> {
        self.entries.iter().map(|(key, _)| *key)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.entries.iter().map(|(_, value)| value)
    }

    /// Turns the map into its values, in the order of the keys.
    pub fn into_values(self) -> impl Iterator<Item = V> {
        self.entries.into_iter().map(|(_, value)| value)
    }
}

impl<K: Ord + Copy, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::SmallMap;
    use muster_proto::rng::Rng;

    #[test]
    fn behaves_like_a_btree_map() {
        let mut rng = Rng::new(9);
        let mut map = SmallMap::new();
        let mut model = BTreeMap::new();
        for step in 0..5_000_u64 {
            let key = rng.below(8);
            match rng.below(5) {
                0 | 1 => assert_eq!(map.insert(key, step), model.insert(key, step)),
                2 | 3 => assert_eq!(map.remove(key), model.remove(&key)),
                _ => {
                    *map.or_insert_with(key, || 7) += 1;
                    *model.entry(key).or_insert(7) += 1;
                    assert_eq!(map.get(key), model.get(&key));
                }
            }
            let expected = model.iter().map(|(key, value)| (*key, value));
            assert!(map.iter().eq(expected) && map.len() == model.len());
        }
        map.retain(|key, _| key % 2 == 0);
        assert!(map.keys().all(|key| key % 2 == 0));
    }
}
