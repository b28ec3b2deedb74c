//! Splits outgoing items into frames that stay within the size limits.

use crate::limits::{BATCH_MAX, BODY_BYTES_MAX};

/// Splits `items`, in order, into batches of at most [`BATCH_MAX`] items and [`BODY_BYTES_MAX`]
/// bytes. `weight` returns an item's size in bytes.
///
/// An item larger than the limit gets a batch of its own. Runs in linear time.
pub fn cut<T>(items: impl IntoIterator<Item = T>, weight: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    split_into_batches(BATCH_MAX, items, weight).collect()
}

/// Like [`cut`], but makes smaller batches. Used for the high-volume frames that are sent for every
/// task.
///
/// Small batches let the receiver process the first frame while the others are in flight, and keep
/// a decoded frame within its CPU cache.
pub fn cut_small<T>(
    items: impl IntoIterator<Item = T>,
    weight: impl Fn(&T) -> usize,
) -> Vec<Vec<T>> {
    split_into_batches(SMALL_BATCH_MAX, items, weight).collect()
}

/// Like [`cut`], but builds each batch only when the caller asks for it.
pub fn cut_lazily<T>(
    items: impl IntoIterator<Item = T>,
    weight: impl Fn(&T) -> usize,
) -> impl Iterator<Item = Vec<T>> {
    split_into_batches(BATCH_MAX, items, weight)
}

fn split_into_batches<T>(
    items_max: usize,
    items: impl IntoIterator<Item = T>,
    weight: impl Fn(&T) -> usize,
) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter();
    let mut next_first = items.next();
    std::iter::from_fn(move || {
        let first = next_first.take()?;
        let mut bytes = weight(&first);
        let mut batch = Vec::with_capacity(items.size_hint().0.min(items_max - 1) + 1);
        batch.push(first);
        for item in items.by_ref() {
            bytes += weight(&item);
            if batch.len() == items_max || bytes > BODY_BYTES_MAX {
                next_first = Some(item);
                break;
            }
            batch.push(item);
        }
        Some(batch)
    })
}

/// Maximum number of items in a small batch. With 128 or 4096 items, `muster bench dispatch --null`
/// is about 10 % slower.
const SMALL_BATCH_MAX: usize = 256;
