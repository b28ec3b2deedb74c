//! Splits outgoing items into frames that stay within the size limits.

use crate::limits::{BATCH_MAX, BODY_BYTES_MAX};

/// Cuts `items` into batches of at most [`BATCH_MAX`] items and [`BODY_BYTES_MAX`] bytes by `weight`, in order.
///
/// An item heavier than the limit gets a batch of its own. Linear in the number of items.
pub fn cut<T>(items: impl IntoIterator<Item = T>, weight: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    cut_after(BATCH_MAX, items, weight)
}

/// Like [`cut`], but into smaller batches, for the frames that every task passes through.
///
/// The receiver can work on the first frame while the others are under way, and the decoded items of
/// one frame fit its CPU's cache.
pub fn cut_small<T>(
    items: impl IntoIterator<Item = T>,
    weight: impl Fn(&T) -> usize,
) -> Vec<Vec<T>> {
    cut_after(SMALL_BATCH_MAX, items, weight)
}

fn cut_after<T>(
    most: usize,
    items: impl IntoIterator<Item = T>,
    weight: impl Fn(&T) -> usize,
) -> Vec<Vec<T>> {
    let mut batches: Vec<Vec<T>> = Vec::new();
    let mut bytes = 0;
    let mut items = items.into_iter();
    while let Some(item) = items.next() {
        let more = weight(&item);
        match batches.last_mut() {
            Some(batch) if batch.len() < most && bytes + more <= BODY_BYTES_MAX => {
                batch.push(item);
                bytes += more;
            }
            Some(_) | None => {
                let mut batch = Vec::with_capacity(items.size_hint().0.min(most - 1) + 1);
                batch.push(item);
                batches.push(batch);
                bytes = more;
            }
        }
    }
    batches
}

/// With 128 or 4 096 items, `muster bench dispatch --null` is about a tenth slower.
const SMALL_BATCH_MAX: usize = 256;
