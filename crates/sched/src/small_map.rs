//! A sorted map for a few keys, usually one. The first entry is stored inline, without an
//! allocation.
//!
//! Each child of a foreman has several such maps, and so has each worker and host of a simulated
//! world. With a million of them, every separate allocation is another cache miss for each event.

use smallvec::SmallVec;

/// A map ordered by its keys. A look-up costs O(log n), an insertion or removal O(n).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SmallMap<K, V> {
    entries: SmallVec<[(K, V); 1]>,
}

impl<K: Ord + Copy, V> SmallMap<K, V> {
    /// An empty map; allocates nothing.
    pub const fn new() -> Self {
        Self {
            entries: SmallVec::new_const(),
        }
    }

    /// Returns the number of keys.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The position of a key, or the position at which it would be inserted.
    fn find(&self, key: K) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&key, |(key, _)| *key)
    }

    /// The value of a key.
    pub fn get(&self, key: K) -> Option<&V> {
        self.find(key).ok().map(|at| &self.entries[at].1)
    }

    /// Returns a mutable reference to the value of a key.
    pub fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let at = self.find(key).ok()?;
        Some(&mut self.entries[at].1)
    }

    /// Whether there is such a key.
    pub fn contains_key(&self, key: K) -> bool {
        self.find(key).is_ok()
    }

    /// Sets the value of a key; returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.find(key) {
            Ok(at) => Some(std::mem::replace(&mut self.entries[at].1, value)),
            Err(at) => {
                self.entries.insert(at, (key, value));
                None
            }
        }
    }

    /// Returns the value of a key, inserting the result of `make` if the key is missing.
    pub fn or_insert_with(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        let at = self.find(key).unwrap_or_else(|at| {
            self.entries.insert(at, (key, make()));
            at
        });
        &mut self.entries[at].1
    }

    /// Removes a key; returns its value.
    pub fn remove(&mut self, key: K) -> Option<V> {
        let at = self.find(key).ok()?;
        Some(self.entries.remove(at).1)
    }

    /// Removes the keys for which `stays` is false.
    pub fn retain(&mut self, mut stays: impl FnMut(K, &mut V) -> bool) {
        self.entries.retain(|(key, value)| stays(*key, value));
    }

    /// Every key and its value, in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (K, &V)> {
        self.entries.iter().map(|(key, value)| (*key, value))
    }

    /// Iterates over the keys and mutable values, in key order.
    pub fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = (K, &mut V)> {
        self.entries.iter_mut().map(|(key, value)| (*key, value))
    }

    /// Every key, in order.
    pub fn keys(&self) -> impl Iterator<Item = K> {
        self.entries.iter().map(|(key, _)| *key)
    }

    /// Every value, in the order of the keys.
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
        let (mut map, mut model) = (SmallMap::new(), BTreeMap::new());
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
            let wanted = model.iter().map(|(key, value)| (*key, value));
            assert!(map.iter().eq(wanted) && map.len() == model.len());
        }
        map.retain(|key, _| key % 2 == 0);
        assert!(map.keys().all(|key| key % 2 == 0));
    }
}
