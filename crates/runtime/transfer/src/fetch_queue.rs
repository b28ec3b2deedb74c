//! The fetch queue, which decides which files to request next from each peer. It also tracks
//! forgotten files, which are no longer needed. The caller collects them with `take_forgotten` and
//! deletes them from the store.
//!
//! Files are requested in batches: either several small files, or one large file. A batch counts as
//! one stream on the link, although a large file may be transferred over several streams.
//!
//! Small and large files are queued separately, because a task that reads a few kilobytes should
//! not wait for another task's database. Neither size class may use all of a link's streams. Within
//! a class, more urgent files are fetched first. Background fetches of large files wait while a
//! large file of higher urgency is in progress.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_proto::machine::{FetchResult, Urgency};
use muster_proto::task::FileRef;
use muster_proto::{Digest, LinkId};

use crate::{PACK_BYTES, PACK_FILES, SMALL_BYTES, STRIPE_BYTES};

/// The fetches that a master, foreman or worker state machine has requested. The queue performs no
/// IO.
#[derive(Debug, Default)]
pub struct FetchQueue {
    queues: BTreeMap<LinkId, LinkQueue>,
    /// All digests that are being fetched, including fetches on links that have closed.
    in_progress: BTreeMap<Digest, InProgress>,
    /// Files to remove from the store, until `take_forgotten` collects them.
    forgotten: BTreeSet<Digest>,
    /// Links that may have fetches to start.
    dirty_links: BTreeSet<LinkId>,
}

/// The fetches of one link.
#[derive(Debug, Default)]
struct LinkQueue {
    small: SizeClass,
    large: SizeClass,
    /// How many unfinished fetches each file has on this link. Each fetch gets its own result.
    pending_results: BTreeMap<Digest, u32>,
}

/// The queue for either the small or the large files from one peer.
#[derive(Debug, Default)]
struct SizeClass {
    /// Queued files, ordered by urgency and then by request order.
    waiting: BTreeMap<(Reverse<Urgency>, u64), FileRef>,
    last_sequence: u64,
    /// The urgency of each open stream. Each stream carries one batch.
    stream_urgencies: Vec<Urgency>,
    /// The link's flow-control window when the last batch finished. A larger window allows more
    /// streams.
    window_bytes: u64,
}

/// A digest that is being fetched.
#[derive(Debug, Default)]
struct InProgress {
    /// The number of unfinished fetches of this file, on all links.
    count: u32,
    /// Whether to remove the file after it arrives.
    forget: bool,
}

/// Files to request on one stream.
#[derive(Debug, PartialEq, Eq)]
pub struct FetchBatch {
    /// The link to the peer that serves the files.
    pub link: LinkId,
    pub wanted: Vec<FileRef>,
    urgency: Urgency,
    is_large: bool,
    /// The link's flow-control window when the batch finished, or 0 until then.
    pub(crate) window_bytes: u64,
}

impl FetchQueue {
    /// Queues a fetch from the peer on `link`.
    pub fn push(&mut self, link: LinkId, wanted: FileRef, urgency: Urgency) {
        let in_progress = self.in_progress.entry(wanted.digest).or_default();
        in_progress.count += 1;
        in_progress.forget = false;
        self.forgotten.remove(&wanted.digest);
        let queue = self.queues.entry(link).or_default();
        *queue.pending_results.entry(wanted.digest).or_default() += 1;
        queue.class(wanted.bytes > SMALL_BYTES).push(wanted, urgency);
        self.dirty_links.insert(link);
    }

    /// Raises the urgency of a queued file.
    pub fn raise_urgency(&mut self, digest: Digest, urgency: Urgency) {
        for (link, queue) in &mut self.queues {
            if queue.small.raise_urgency(digest, urgency)
                || queue.large.raise_urgency(digest, urgency)
            {
                self.dirty_links.insert(*link);
            }
        }
    }

    /// Schedules the removal of a file that is no longer needed. A file that is being fetched is
    /// removed after it arrives.
    pub fn forget(&mut self, digest: Digest) {
        match self.in_progress.get_mut(&digest) {
            Some(in_progress) => in_progress.forget = true,
            None => {
                self.forgotten.insert(digest);
            }
        }
    }

    /// Cancels the removal of a file that is needed again.
    pub fn cancel_forget(&mut self, digest: Digest) {
        self.forgotten.remove(&digest);
        if let Some(in_progress) = self.in_progress.get_mut(&digest) {
            in_progress.forget = false;
        }
    }

    /// Returns whether a file is queued or being fetched on any link except `except`.
    pub fn is_in_progress(&self, digest: Digest, except: Option<LinkId>) -> bool {
        let queue = except.and_then(|link| self.queues.get(&link));
        let excluded_count = queue.and_then(|queue| queue.pending_results.get(&digest));
        let in_progress = self.in_progress.get(&digest);
        in_progress.is_some_and(|in_progress| in_progress.count > *excluded_count.unwrap_or(&0))
    }

    /// Returns the next batch to request. Call this until it returns `None`.
    pub fn next_batch(&mut self) -> Option<FetchBatch> {
        while let Some(link) = self.dirty_links.first().copied() {
            if let Some((wanted, urgency)) =
                self.queues.get_mut(&link).and_then(LinkQueue::take_batch)
            {
                return Some(FetchBatch {
                    window_bytes: 0,
                    is_large: wanted.iter().any(|file| file.bytes > SMALL_BYTES),
                    link,
                    wanted,
                    urgency,
                });
            }
            self.dirty_links.remove(&link);
        }
        None
    }

    /// Completes a batch. Returns the results to report to the state machine, or nothing if the
    /// link has closed.
    pub fn finish(
        &mut self,
        batch: &FetchBatch,
        results: Vec<FetchResult>,
    ) -> Vec<(Digest, FetchResult)> {
        let digests = batch.wanted.iter().map(|wanted| wanted.digest);
        let results: Vec<(Digest, FetchResult)> = digests.zip(results).collect();
        for (digest, _) in &results {
            self.end_fetch(*digest);
        }
        let Some(queue) = self.queues.get_mut(&batch.link) else {
            return Vec::new();
        };
        queue.class(batch.is_large).remove_stream(batch.urgency);
        queue.class(batch.is_large).window_bytes = batch.window_bytes;
        self.dirty_links.insert(batch.link);
        for (digest, _) in &results {
            queue.remove_pending_result(digest);
        }
        results
    }

    /// Completes the fetches of files that were taken out of their batch. Returns the files to
    /// report to the state machine: all of `digests`, or nothing if the link has closed.
    pub fn finish_apart(&mut self, link: LinkId, digests: Vec<Digest>) -> Vec<Digest> {
        digests.iter().for_each(|digest| self.end_fetch(*digest));
        let Some(queue) = self.queues.get_mut(&link) else {
            return Vec::new();
        };
        digests.iter().for_each(|digest| queue.remove_pending_result(digest));
        digests
    }

    /// Removes a link. Returns the digests of its unfinished fetches. A file that was requested
    /// twice is listed twice.
    pub fn remove_link(&mut self, link: LinkId) -> Vec<Digest> {
        let Some(queue) = self.queues.remove(&link) else {
            return Vec::new();
        };
        for wanted in queue.small.waiting.values().chain(queue.large.waiting.values()) {
            self.end_fetch(wanted.digest);
        }
        let repeat_digest = |(digest, count): (Digest, u32)| (0..count).map(move |_| digest);
        queue.pending_results.into_iter().flat_map(repeat_digest).collect()
    }

    /// Takes the digests of the files to remove.
    pub fn take_forgotten(&mut self) -> Vec<Digest> {
        std::mem::take(&mut self.forgotten).into_iter().collect()
    }

    /// Requeues files that could not be removed yet.
    pub fn restore_forgotten(&mut self, digests: Vec<Digest>) {
        self.forgotten.extend(digests);
    }

    /// Returns whether any files are waiting to be removed.
    pub fn has_forgotten(&self) -> bool {
        !self.forgotten.is_empty()
    }

    fn end_fetch(&mut self, digest: Digest) {
        let Some(in_progress) = self.in_progress.get_mut(&digest) else {
            return;
        };
        in_progress.count -= 1;
        if in_progress.count == 0 {
            if in_progress.forget {
                self.forgotten.insert(digest);
            }
            self.in_progress.remove(&digest);
        }
    }
}

impl FetchBatch {
    /// Takes the files that the peer could not read out of the batch and out of its `results`.
    pub fn take_unreadable(&mut self, results: &mut Vec<FetchResult>) -> Vec<Digest> {
        let mut is_unreadable = results.iter().map(|result| *result == FetchResult::Unreadable);
        let files = self.wanted.extract_if(.., |_| is_unreadable.next() == Some(true));
        let digests = files.map(|file| file.digest).collect();
        results.retain(|result| *result != FetchResult::Unreadable);
        digests
    }
}

impl LinkQueue {
    fn class(&mut self, is_large: bool) -> &mut SizeClass {
        if is_large { &mut self.large } else { &mut self.small }
    }

    /// Dequeues the files for one stream: several small files, or one large file.
    fn take_batch(&mut self) -> Option<(Vec<FileRef>, Urgency)> {
        let batch = self.small.take_batch();
        if batch.is_some() || self.large.is_postponed() {
            return batch;
        }
        self.large.take_batch()
    }

    fn remove_pending_result(&mut self, digest: &Digest) {
        if let Some(count) = self.pending_results.get_mut(digest) {
            *count -= 1;
            if *count == 0 {
                self.pending_results.remove(digest);
            }
        }
    }
}

impl SizeClass {
    fn push(&mut self, wanted: FileRef, urgency: Urgency) {
        self.last_sequence += 1;
        self.waiting.insert((Reverse(urgency), self.last_sequence), wanted);
    }

    /// Changes a queued file's urgency. Returns false if the file is not queued.
    fn raise_urgency(&mut self, digest: Digest, urgency: Urgency) -> bool {
        let is_wanted = |(_, wanted): &(_, &FileRef)| wanted.digest == digest;
        let key = self.waiting.iter().find(is_wanted).map(|(key, _)| *key);
        let wanted = key.and_then(|key| self.waiting.remove(&key));
        let (Some((_, sequence)), Some(wanted)) = (key, wanted) else {
            return false;
        };
        self.waiting.insert((Reverse(urgency), sequence), wanted);
        true
    }

    /// Returns the urgency of the first queued file.
    fn next_urgency(&self) -> Option<Urgency> {
        let ((Reverse(urgency), _), _) = self.waiting.first_key_value()?;
        Some(*urgency)
    }

    /// Returns whether the next file is a background fetch that must wait for more urgent
    /// transfers.
    fn is_postponed(&self) -> bool {
        let is_urgent = |other: &Urgency| *other > Urgency::Background;
        self.next_urgency() == Some(Urgency::Background)
            && self.stream_urgencies.iter().any(is_urgent)
    }

    /// Dequeues the files for one stream, unless too many streams are open.
    ///
    /// Two limits apply. `streams_max` limits the streams that are at least as urgent as the next
    /// file. The total may be higher by `URGENT_STREAMS_MAX`. For example, two urgent files can
    /// still start while background fetches use all four regular streams.
    fn take_batch(&mut self) -> Option<(Vec<FileRef>, Urgency)> {
        let urgency = self.next_urgency()?;
        let competing = self.stream_urgencies.iter().filter(|other| **other >= urgency);
        let streams_max = ((self.window_bytes / STRIPE_BYTES) as usize)
            .clamp(DEFAULT_STREAMS_MAX, LARGE_WINDOW_STREAMS_MAX);
        if competing.count() >= streams_max
            || self.stream_urgencies.len() >= streams_max + URGENT_STREAMS_MAX
        {
            return None;
        }
        self.stream_urgencies.push(urgency);
        let mut batch = Vec::new();
        let mut bytes = 0_u64;
        while let Some(next) = self.waiting.first_entry() {
            let is_first = batch.is_empty();
            bytes = bytes.saturating_add(next.get().bytes);
            let does_not_fit = bytes > PACK_BYTES || next.get().bytes > SMALL_BYTES;
            if !is_first && (does_not_fit || batch.len() == PACK_FILES) {
                break;
            }
            batch.push(next.remove());
        }
        Some((batch, urgency))
    }

    /// Removes a stream that has ended.
    fn remove_stream(&mut self, urgency: Urgency) {
        if let Some(index) = self.stream_urgencies.iter().position(|other| *other == urgency) {
            self.stream_urgencies.swap_remove(index);
        }
    }
}

/// The default maximum number of concurrent batches per peer and size class.
const DEFAULT_STREAMS_MAX: usize = 4;
/// The maximum number of concurrent batches on a link with a large window. It is limited because
/// each large file needs two file descriptors.
const LARGE_WINDOW_STREAMS_MAX: usize = 48;
/// Extra streams for files that are more urgent than some transfers in progress.
const URGENT_STREAMS_MAX: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;

    const LINK: LinkId = LinkId(7);

    fn file(n: u8, bytes: u64) -> FileRef {
        FileRef { digest: Digest([n; 32]), bytes }
    }

    fn batches(queue: &mut FetchQueue) -> Vec<FetchBatch> {
        std::iter::from_fn(|| queue.next_batch()).collect()
    }

    #[test]
    fn small_files_share_a_stream_and_go_ahead_of_large_ones() {
        let mut queue = FetchQueue::default();
        queue.push(LINK, file(3, SMALL_BYTES + 1), Urgency::Staging);
        queue.push(LINK, file(4, u64::MAX), Urgency::Staging);
        for n in 0..3 {
            queue.push(LINK, file(n, 10), Urgency::Staging);
        }
        for n in 5..11 {
            queue.push(LINK, file(n, SMALL_BYTES), Urgency::Staging);
        }
        let sizes: Vec<usize> =
            batches(&mut queue).iter().map(|batch| batch.wanted.len()).collect();
        // The nine small files are split into batches of 6 and 3. Each large file is a batch.
        assert_eq!(sizes, [6, 3, 1, 1], "packs of at most 4 MiB");
    }

    #[test]
    fn neither_small_files_nor_large_ones_take_all_streams() {
        let mut queue = FetchQueue::default();
        for n in 0..20 {
            queue.push(LINK, file(n, SMALL_BYTES + 1), Urgency::Staging);
        }
        let large = batches(&mut queue);
        assert_eq!(large.len(), DEFAULT_STREAMS_MAX);
        for n in 20..60 {
            queue.push(LINK, file(n, SMALL_BYTES), Urgency::Staging);
        }
        let small = batches(&mut queue);
        assert_eq!(small.len(), DEFAULT_STREAMS_MAX);
        // Finishing a batch frees a stream only for its own size class.
        for (batch, bytes) in [(&large[0], SMALL_BYTES + 1), (&small[0], SMALL_BYTES)] {
            let digest = batch.wanted[0].digest;
            let results = vec![FetchResult::Stored; batch.wanted.len()];
            assert_eq!(queue.finish(batch, results)[0], (digest, FetchResult::Stored));
            let next = batches(&mut queue);
            assert_eq!(next.len(), 1, "one new batch starts");
            assert_eq!(next[0].wanted[0].bytes, bytes);
        }
    }

    #[test]
    fn fetches_start_in_order_of_urgency() {
        let mut queue = FetchQueue::default();
        let large = |n| file(n, SMALL_BYTES + 1);
        // Returns the number `n` of each batch's file.
        let numbers = |batches: &[FetchBatch]| -> Vec<u8> {
            let first = |batch: &FetchBatch| batch.wanted[0].digest.0[0];
            batches.iter().map(first).collect()
        };
        (0..6).for_each(|n| queue.push(LINK, large(n), Urgency::Background));
        let background = batches(&mut queue);
        assert_eq!(numbers(&background), [0, 1, 2, 3], "background fetches use idle streams");
        (10..15).for_each(|n| queue.push(LINK, large(n), Urgency::Staging));
        let staged = batches(&mut queue);
        assert_eq!(numbers(&staged), [10, 11], "more urgent files get two extra streams");
        queue.finish(&background[0], vec![FetchResult::Stored]);
        queue.push(LINK, large(20), Urgency::Interactive);
        assert_eq!(numbers(&batches(&mut queue)), [20]);
        for batch in &background[1..] {
            queue.finish(batch, vec![FetchResult::Stored]);
        }
        let others = batches(&mut queue);
        assert_eq!(numbers(&others), [12], "at most four streams have `Staging` urgency or higher");
        for batch in staged.iter().chain(&others) {
            queue.finish(batch, vec![FetchResult::Stored]);
        }
        assert_eq!(numbers(&batches(&mut queue)), [13, 14], "background files still wait");
        queue.raise_urgency(large(5).digest, Urgency::Staging);
        assert_eq!(numbers(&batches(&mut queue)), [5], "a file with raised urgency starts");
    }

    #[test]
    fn a_lost_link_ends_each_fetch_once() {
        let mut queue = FetchQueue::default();
        let repeated_file = file(1, 10);
        queue.push(LINK, repeated_file, Urgency::Staging);
        let started = batches(&mut queue);
        queue.push(LINK, repeated_file, Urgency::Staging);
        queue.push(LINK, file(2, 10), Urgency::Staging);
        assert_eq!(
            queue.remove_link(LINK),
            [repeated_file.digest, repeated_file.digest, file(2, 10).digest]
        );
        assert_eq!(
            queue.finish(&started[0], vec![FetchResult::Stored]),
            [],
            "a fetch on a removed link is not reported again"
        );
        assert!(queue.in_progress.is_empty());
    }

    #[test]
    fn file_finished_ahead_of_its_batch_is_reported_once() {
        let mut queue = FetchQueue::default();
        let [early, late] = [file(1, 10), file(2, 10)];
        queue.push(LINK, early, Urgency::Staging);
        queue.push(LINK, late, Urgency::Staging);
        let mut batch = batches(&mut queue).remove(0);

        batch.wanted.remove(0);
        assert_eq!(queue.finish_apart(LINK, vec![early.digest]), [early.digest]);

        assert!(!queue.is_in_progress(early.digest, None));
        assert_eq!(queue.remove_link(LINK), [late.digest]);
        assert_eq!(queue.finish(&batch, vec![FetchResult::Failed]), []);
        assert!(queue.in_progress.is_empty());
    }

    #[test]
    fn forgetting_waits_for_a_running_fetch_and_is_cancelled_by_a_new_one() {
        let mut queue = FetchQueue::default();
        let wanted = file(1, 10);
        queue.push(LINK, wanted, Urgency::Staging);
        let started = batches(&mut queue);
        queue.forget(wanted.digest);
        assert!(!queue.has_forgotten());
        queue.finish(&started[0], vec![FetchResult::Stored]);
        assert!(queue.has_forgotten());
        queue.push(LINK, wanted, Urgency::Staging);
        assert!(!queue.has_forgotten(), "a new fetch cancels the removal");
        queue.forget(wanted.digest);
        queue.push(LINK, wanted, Urgency::Staging);
        let started = batches(&mut queue);
        queue.finish(&started[0], vec![FetchResult::Stored; 2]);
        assert!(!queue.has_forgotten());
    }

    #[test]
    fn fetch_from_the_requesting_peer_does_not_count_as_under_way() {
        let mut queue = FetchQueue::default();
        let digest = file(1, 10).digest;
        assert!(!queue.is_in_progress(digest, None));
        queue.push(LINK, file(1, 10), Urgency::Staging);
        assert!(queue.is_in_progress(digest, None));
        assert!(!queue.is_in_progress(digest, Some(LINK)));
        queue.push(LinkId(8), file(1, 10), Urgency::Staging);
        assert!(queue.is_in_progress(digest, Some(LINK)));
    }
}
