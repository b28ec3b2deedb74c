//! An ordered map for sequentially assigned keys, such as task, child and link ids.
//!
//! The map assumes that its keys are close together. It is a vector of pages with 64 slots each, so
//! a lookup takes two steps where a B-tree with a million keys needs five. Empty pages are freed,
//! so memory use depends only on the remaining entries, plus eight bytes for each page between the
//! first and the last.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{Bound, Range, RangeBounds, RangeInclusive};

use std::collections::VecDeque;

use muster_proto::{LinkId, TaskId};

use crate::ChildId;

/// A key that is a sequentially assigned number.
pub trait Numbered: Copy {
    /// Converts the key to its sequence number.
    fn number(self) -> u64;
    /// The key with this number; the inverse of [`Numbered::number`].
    fn of(number: u64) -> Self;
}

/// An ordered map. Look-ups, insertions and removals cost O(1) where keys are dense; an insertion
/// far from all other keys costs O(distance / 64).
pub struct SeqMap<K, V> {
    /// The pages from the smallest key to the largest. The first and last pages are never `None`.
    pages: VecDeque<Option<Box<Page<V>>>>,
    /// The number of the first page.
    base: u64,
    len: usize,
    keys: PhantomData<K>,
}

/// The number of slots in a page.
const PAGE_SLOTS: u64 = 64;

struct Page<V> {
    slots: [Option<V>; PAGE_SLOTS as usize],
    used: u32,
}

impl<V> Page<V> {
    fn empty() -> Box<Self> {
        Box::new(Self { slots: [const { None }; PAGE_SLOTS as usize], used: 0 })
    }
}

impl<K: Numbered, V> SeqMap<K, V> {
    /// Creates an empty map without allocating.
    pub const fn new() -> Self {
        Self { pages: VecDeque::new(), base: 0, len: 0, keys: PhantomData }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        let (page, slot) = self.locate(*key)?;
        self.pages.get(page)?.as_ref()?.slots[slot].as_ref()
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (page, slot) = self.locate(*key)?;
        self.pages.get_mut(page)?.as_mut()?.slots[slot].as_mut()
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Sets the value of a key; returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let page = self.page(key);
        let previous = page.slots[slot_of(key)].replace(value);
        page.used += u32::from(previous.is_none());
        self.len += usize::from(previous.is_none());
        previous
    }

    /// Returns the value for `key`, inserting the default if it is missing.
    pub fn or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        if !self.contains_key(&key) {
            self.insert(key, V::default());
        }
        let page = self.page(key);
        page.slots[slot_of(key)].get_or_insert_default()
    }

    /// Removes a key; returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (index, slot) = self.locate(*key)?;
        let page_entry = self.pages.get_mut(index)?;
        let page = page_entry.as_mut()?;
        let value = page.slots[slot].take()?;
        page.used -= 1;
        self.len -= 1;
        if page.used == 0 {
            *page_entry = None;
            self.trim();
        }
        Some(value)
    }

    /// Iterates over the entries in key order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (K, &V)> {
        self.entries_in_pages(0..self.pages.len())
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = K> {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Iterates mutably over the values, in key order.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        let pages = self.pages.iter_mut().flatten();
        pages.flat_map(|page| page.slots.iter_mut().flatten())
    }

    /// Iterates over the entries in `range`, in key order. Costs O(entries + range width / 64).
    pub fn range(&self, range: impl RangeBounds<K>) -> impl Iterator<Item = (K, &V)> {
        let numbers = numbers(range);
        self.entries_in_pages(self.pages_of(&numbers))
            .filter(move |(key, _)| numbers.contains(&key.number()))
    }

    /// Returns the number of keys in `range`. Costs O(width / 64), because pages that lie entirely
    /// in the range are not scanned.
    pub fn count(&self, range: impl RangeBounds<K>) -> usize {
        let numbers = numbers(range);
        let count = |index: usize| {
            let first = (self.base + index as u64) * PAGE_SLOTS;
            let is_whole = numbers.contains(&first) && numbers.contains(&(first + PAGE_SLOTS - 1));
            match &self.pages[index] {
                Some(page) if is_whole => page.used as usize,
                Some(_) => {
                    let keys = self.entries_in_pages(index..index + 1);
                    keys.filter(|(key, _)| numbers.contains(&key.number())).count()
                }
                None => 0,
            }
        };
        self.pages_of(&numbers).map(count).sum()
    }

    /// Returns the indices in `pages` that cover this range of key numbers.
    fn pages_of(&self, numbers: &RangeInclusive<u64>) -> Range<usize> {
        let clamp = |number: u64| {
            let page = (number / PAGE_SLOTS).saturating_sub(self.base);
            usize::try_from(page).map_or(self.pages.len(), |page| page.min(self.pages.len()))
        };
        clamp(*numbers.start())..clamp(*numbers.end()).saturating_add(1).min(self.pages.len())
    }

    fn entries_in_pages(&self, pages: Range<usize>) -> impl DoubleEndedIterator<Item = (K, &V)> {
        let base = self.base;
        let allocated_pages = pages
            .filter_map(move |index| Some((base + index as u64, self.pages.get(index)?.as_ref()?)));
        allocated_pages.flat_map(|(number, page)| {
            let slots = page.slots.iter().enumerate();
            slots.filter_map(move |(index, value)| {
                Some((K::of(number * PAGE_SLOTS + index as u64), value.as_ref()?))
            })
        })
    }

    /// Returns a key's page index and slot, or `None` if the key lies before the first page.
    fn locate(&self, key: K) -> Option<(usize, usize)> {
        let page = (key.number() / PAGE_SLOTS).checked_sub(self.base)?;
        Some((usize::try_from(page).ok()?, slot_of(key)))
    }

    /// Returns the page of a key, creating it if necessary.
    fn page(&mut self, key: K) -> &mut Page<V> {
        let number = key.number() / PAGE_SLOTS;
        if self.pages.is_empty() {
            self.base = number;
        }
        while number < self.base {
            self.pages.push_front(None);
            self.base -= 1;
        }
        let index = (number - self.base) as usize;
        if index >= self.pages.len() {
            self.pages.resize_with(index + 1, || None);
        }
        self.pages[index].get_or_insert_with(Page::empty)
    }

    /// Removes empty pages at both ends.
    fn trim(&mut self) {
        while let Some(None) = self.pages.front() {
            self.pages.pop_front();
            self.base += 1;
        }
        while let Some(None) = self.pages.back() {
            self.pages.pop_back();
        }
    }
}

fn numbers<K: Numbered>(range: impl RangeBounds<K>) -> RangeInclusive<u64> {
    let first = match range.start_bound() {
        Bound::Included(key) => key.number(),
        Bound::Excluded(key) => key.number().saturating_add(1),
        Bound::Unbounded => 0,
    };
    let last = match range.end_bound() {
        Bound::Included(key) => key.number(),
        Bound::Excluded(key) => key.number().saturating_sub(1),
        Bound::Unbounded => u64::MAX,
    };
    first..=last
}

fn slot_of(key: impl Numbered) -> usize {
    (key.number() % PAGE_SLOTS) as usize
}

impl<K: Numbered, V> Default for SeqMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Numbered + fmt::Debug, V: fmt::Debug> fmt::Debug for SeqMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Numbered, V: PartialEq> PartialEq for SeqMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        let numbered = |(key, value)| (K::number(key), value);
        self.len == other.len && self.iter().map(numbered).eq(other.iter().map(numbered))
    }
}

impl<K: Numbered, V: Eq> Eq for SeqMap<K, V> {}

impl Numbered for TaskId {
    #[inline]
    fn number(self) -> u64 {
        self.0
    }

    #[inline]
    fn of(number: u64) -> Self {
        TaskId(number)
    }
}

impl Numbered for ChildId {
    #[inline]
    fn number(self) -> u64 {
        u64::from(self.0)
    }

    #[inline]
    fn of(number: u64) -> Self {
        ChildId(number as u32)
    }
}

impl Numbered for LinkId {
    #[inline]
    fn number(self) -> u64 {
        u64::from(self.0)
    }

    #[inline]
    fn of(number: u64) -> Self {
        LinkId(number as u32)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use muster_proto::rng::Rng;

    fn assert_matches_model(map: &SeqMap<TaskId, u64>, model: &BTreeMap<TaskId, u64>) {
        assert_eq!(map.len(), model.len());
        assert!(map.iter().eq(model.iter().map(|(key, value)| (*key, value))));
        assert!(map.keys().rev().eq(model.keys().rev().copied()));
    }

    #[test]
    fn behaves_like_a_btree_map() {
        let mut rng = Rng::new(3);
        let mut map = SeqMap::new();
        let mut model = BTreeMap::new();
        for step in 0..20_000_u64 {
            let key = TaskId(1 + step / 4 + rng.below(400));
            match rng.below(5) {
                0 | 1 => assert_eq!(map.insert(key, step), model.insert(key, step)),
                2 | 3 => {
                    let old = TaskId(step / 4 + rng.below(100));
                    assert_eq!(map.remove(&old), model.remove(&old));
                }
                _ => {
                    *map.or_default(key) += 1;
                    *model.entry(key).or_default() += 1;
                    assert_eq!(map.get(&key), model.get(&key));
                }
            }
            if step % 997 == 0 {
                assert_matches_model(&map, &model);
                let first = TaskId(step / 4);
                let last = TaskId(step / 4 + 200);
                let in_range = map.range(first..=last);
                assert!(in_range.eq(model.range(first..=last).map(|(key, value)| (*key, value))));
                assert_eq!(map.count(first..=last), model.range(first..=last).count());
                assert_eq!(map.count(first..), model.range(first..).count());
            }
        }
        assert_matches_model(&map, &model);
        map.values_mut().for_each(|value| *value += 1);
        assert_eq!(map.values().sum::<u64>(), model.values().sum::<u64>() + model.len() as u64);
        let all: Vec<TaskId> = model.keys().copied().collect();
        for key in all {
            assert!(map.remove(&key).is_some());
        }
        assert!(map.is_empty() && map.pages.is_empty(), "an empty map has no pages");
    }

    #[test]
    fn look_ups_of_far_keys_allocate_nothing() {
        let mut map: SeqMap<TaskId, ()> = SeqMap::new();
        assert!(!map.contains_key(&TaskId(u64::MAX)));
        map.insert(TaskId(1_000), ());
        assert!(!map.contains_key(&TaskId(u64::MAX)) && !map.contains_key(&TaskId(0)));
        assert_eq!(map.remove(&TaskId(u64::MAX)), None);
        assert_eq!(map.range(TaskId(0)..=TaskId(u64::MAX)).count(), 1);
        assert_eq!(map.range(TaskId(2_000)..=TaskId(u64::MAX)).count(), 0);
        assert_eq!(map.range(TaskId(0)..=TaskId(999)).count(), 0);
        assert_eq!(map.count(TaskId(0)..=TaskId(u64::MAX)), 1);
        assert_eq!(map.count(TaskId(2_000)..=TaskId(u64::MAX)), 0);
    }
}
