//! The indices of the scheduler's tables, and containers that accept only one type of index.
//!
//! The index of a class is its public [`ClassId`].

use std::marker::PhantomData;
use std::ops::{Index, IndexMut};

use super::ClassId;

/// A position in one of the scheduler's tables.
pub(super) trait TableIndex: Copy {
    fn from_usize(position: usize) -> Self;
    fn to_usize(self) -> usize;
}

macro_rules! define_index {
    ($(#[$attribute:meta])* $name:ident) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(transparent)]
        pub(super) struct $name(pub u32);

        impl_table_index!($name);
    };
}

macro_rules! impl_table_index {
    ($name:ident) => {
        impl TableIndex for $name {
            #[inline]
            fn from_usize(position: usize) -> Self {
                Self(position as u32)
            }

            #[inline]
            fn to_usize(self) -> usize {
                self.0 as usize
            }
        }
    };
}

impl_table_index!(ClassId);
define_index! {
    /// A task in the `TaskTable`. Unlike the task's key, it is reused after the task is removed.
    TaskIndex
}
define_index! {
    /// A child in the `ChildTable`. Unlike the child's id, it is reused after the child leaves.
    ChildIndex
}
define_index! {
    /// A site in `Estimates`.
    SiteIndex
}
define_index! {
    /// A category in `Categories`.
    CategoryIndex
}
define_index! {
    /// A project's share in `ClassTable::projects`.
    ProjectIndex
}
define_index! {
    /// A submitter's share in `ClassTable::submitters`.
    SubmitterIndex
}

/// A vector that is indexed by `I`.
#[derive(Debug)]
pub(super) struct IndexVec<I, T> {
    entries: Vec<T>,
    index_type: PhantomData<I>,
}

impl<I: TableIndex, T> IndexVec<I, T> {
    pub fn push(&mut self, entry: T) -> I {
        self.entries.push(entry);
        I::from_usize(self.entries.len() - 1)
    }

    pub fn iter(&self) -> impl Iterator<Item = (I, &T)> {
        self.entries.iter().enumerate().map(|(position, entry)| (I::from_usize(position), entry))
    }
}

impl<I, T> Default for IndexVec<I, T> {
    fn default() -> Self {
        Self { entries: Vec::new(), index_type: PhantomData }
    }
}

impl<I: TableIndex, T> Index<I> for IndexVec<I, T> {
    type Output = T;

    fn index(&self, index: I) -> &T {
        &self.entries[index.to_usize()]
    }
}

impl<I: TableIndex, T> IndexMut<I> for IndexVec<I, T> {
    fn index_mut(&mut self, index: I) -> &mut T {
        &mut self.entries[index.to_usize()]
    }
}

/// A table that reuses the indices of removed values, the most recently freed index first.
/// Indexing panics if the value has been removed.
#[derive(Debug)]
pub(super) struct Slab<I, T> {
    slots: IndexVec<I, Option<T>>,
    free: Vec<I>,
}

impl<I: TableIndex, T> Slab<I, T> {
    pub fn insert(&mut self, value: T) -> I {
        self.insert_with(|_| value)
    }

    /// Inserts a value that contains its own index.
    pub fn insert_with(&mut self, make: impl FnOnce(I) -> T) -> I {
        let index = self.free.pop().unwrap_or_else(|| self.slots.push(None));
        self.slots[index] = Some(make(index));
        index
    }

    pub fn remove(&mut self, index: I) -> Option<T> {
        let value = self.slots[index].take()?;
        self.free.push(index);
        Some(value)
    }

    pub fn get(&self, index: I) -> Option<&T> {
        self.slots[index].as_ref()
    }

    pub fn get_mut(&mut self, index: I) -> Option<&mut T> {
        self.slots[index].as_mut()
    }

    /// Returns the largest number of values that the table has held at once.
    pub fn peak_len(&self) -> usize {
        self.slots.entries.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = (I, &T)> {
        self.slots.iter().filter_map(|(index, slot)| Some((index, slot.as_ref()?)))
    }

    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.slots.entries.iter().flatten()
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.slots.entries.iter_mut().flatten()
    }
}

impl<I, T> Default for Slab<I, T> {
    fn default() -> Self {
        Self { slots: IndexVec::default(), free: Vec::new() }
    }
}

impl<I: TableIndex, T> Index<I> for Slab<I, T> {
    type Output = T;

    fn index(&self, index: I) -> &T {
        self.get(index).expect("the index refers to a value in the table")
    }
}

impl<I: TableIndex, T> IndexMut<I> for Slab<I, T> {
    fn index_mut(&mut self, index: I) -> &mut T {
        self.get_mut(index).expect("the index refers to a value in the table")
    }
}
