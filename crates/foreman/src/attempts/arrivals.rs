//! Tracks arriving results. A result is complete once all its files are downloaded. Complete
//! results are spooled in batches.

use std::collections::{BTreeMap, BTreeSet};

use muster_bookkeeping::{
    ArrivingResult, Cache, ChildRegistry, Linger, ResultFetchEnd, ResultFetches,
};
use muster_proto::limits::SITE_LINGER_MAX;
use muster_proto::machine::{Deadline, FetchResult, Urgency};
use muster_proto::task::FileRef;
use muster_proto::{AttemptId, AttemptNo, Digest, Epoch, LinkId, Span, TaskKey, Time};
use muster_sched::{ChildId, Counts};

use crate::Effect;
use crate::links::site_links::SiteLinks;

/// Once this many results are complete, they are spooled without waiting for more. In a batch of
/// this size, the fixed cost per result is negligible.
pub(crate) const SPOOL_BATCH: usize = 256;

/// Results whose files are being fetched, and complete results that are not spooled yet.
#[derive(Debug, Default)]
pub(crate) struct SiteArrivals {
    results: BTreeMap<AttemptId, ArrivingResult>,
    /// The attempts whose result files have all arrived, in order of completion. An entry is stale
    /// if its result has since been cancelled or reported again.
    complete: Vec<AttemptId>,
    /// Delays complete results while there is other work, so that they are spooled together.
    batch_delay: Linger,
    pub fetches: ResultFetches<AttemptId>,
}

impl SiteArrivals {
    /// Adds a result and starts to fetch its `files`, given as sizes in bytes by digest. If the
    /// attempt was reported before, returns the replaced result.
    pub fn insert(
        &mut self,
        attempt: AttemptId,
        result: ArrivingResult,
        files: BTreeMap<Digest, u64>,
        urgency: Urgency,
        out: &mut Vec<Effect>,
    ) -> Option<ArrivingResult> {
        let replaced = self.remove(attempt);
        if files.is_empty() {
            self.complete.push(attempt);
        }
        for (digest, bytes) in files {
            let file = FileRef { digest, bytes };
            self.fetches.start(result.link, file, urgency, Some(attempt), out);
        }
        self.results.insert(attempt, result);
        replaced
    }

    /// Fetches a file that belongs to no result.
    pub fn fetch(&mut self, link: LinkId, file: FileRef, out: &mut Vec<Effect>) {
        self.fetches.start(link, file, Urgency::of(0), None, out);
    }

    /// Handles the end of a fetch.
    pub fn finish_fetch(
        &mut self,
        link: LinkId,
        digest: Digest,
        result: FetchResult,
        out: &mut Vec<Effect>,
    ) -> ResultFetchEnd<AttemptId> {
        self.fetches.finish(link, digest, result, out)
    }

    /// Records that a file has arrived over `link`. Returns whether the result of `attempt` was
    /// missing that file.
    pub fn add_file(&mut self, link: LinkId, attempt: AttemptId, digest: Digest) -> bool {
        let result = self.results.get_mut(&attempt);
        let Some(result) = result.filter(|result| result.link == link) else {
            return false;
        };
        let was_missing = result.missing.remove(&digest);
        if was_missing && result.missing.is_empty() {
            self.complete.push(attempt);
        }
        was_missing
    }

    /// Returns whether any result is listed as complete. The entry may be stale.
    pub fn has_complete(&self) -> bool {
        !self.complete.is_empty()
    }

    /// Returns the attempts whose results are complete. Entries may be stale.
    pub fn complete(&self) -> impl Iterator<Item = &AttemptId> {
        self.complete.iter()
    }

    /// Returns whether the complete results fill a batch or have waited long enough. Starts the
    /// batching delay if it is not running.
    ///
    /// While tasks are queued at the site, delaying results leaves no slot idle. The delay is then
    /// extended to an eighth of the first result's run time, up to `SITE_LINGER_MAX`, provided that
    /// another result is expected within that time.
    pub fn is_batch_due(&mut self, now: Time, counts: Counts) -> bool {
        let first = self.complete.first().and_then(|attempt| self.results.get(attempt));
        let run_time = first.map_or(0, |result| result.ran.measured.wall.0);
        let delay = (run_time / 8).min(SITE_LINGER_MAX.0);
        // With `leased` tasks running, a result arrives about every `run_time / leased`.
        let is_delay_useful = counts.ready > 0 && counts.leased.saturating_mul(delay) > run_time;
        let min_delay = Span(if is_delay_useful { delay } else { 0 });
        self.batch_delay.is_over_after(now, self.complete.len(), min_delay)
            || self.complete.len() >= SPOOL_BATCH
    }

    /// Resets the batching delay.
    pub fn end_delay(&mut self) {
        self.batch_delay.end();
    }

    /// Returns up to `count` attempts for [`SiteArrivals::remove_complete`], oldest first.
    pub fn take_batch(&mut self, count: usize) -> Vec<AttemptId> {
        let rest = self.complete.split_off(count.min(self.complete.len()));
        std::mem::replace(&mut self.complete, rest)
    }

    /// Removes a result if it is still complete. It may have been cancelled, or reported again.
    pub fn remove_complete(&mut self, attempt: AttemptId) -> Option<ArrivingResult> {
        self.get(attempt).filter(|result| result.missing.is_empty())?;
        self.remove(attempt)
    }

    pub fn remove(&mut self, attempt: AttemptId) -> Option<ArrivingResult> {
        self.results.remove(&attempt).inspect(|result| self.fetches.cancel(attempt, result))
    }

    /// Handles a full disk: defers the downloads of all results but one, so that this result gets
    /// the space to complete.
    ///
    /// Returns the files that were already downloaded for the deferred results. The caller must
    /// unpin them, so that the cache can evict them. A file that several results share is listed
    /// once for each result.
    pub fn defer(&mut self) -> Vec<Digest> {
        let mut to_unpin = Vec::new();
        for attempt in self.fetches.defer() {
            if let Some(result) = self.results.get_mut(&attempt) {
                let files = result.ran.files().map(|file| file.digest);
                // Mark every file as missing again. `insert` is true for the files that had
                // arrived.
                to_unpin.extend(files.filter(|digest| result.missing.insert(*digest)));
            }
        }
        to_unpin
    }

    /// Restarts the deferred downloads that may now resume. Skips disconnected children, because
    /// they report their results again after reconnecting.
    pub fn resume(&mut self, is_connected: impl Fn(LinkId) -> bool, out: &mut Vec<Effect>) {
        while let resumed @ [_, ..] = &self.fetches.take_resumed()[..] {
            for attempt in resumed {
                if let Some(result) =
                    self.results.get(attempt).filter(|result| is_connected(result.link))
                {
                    for file in result.ran.files() {
                        self.fetches.start(
                            result.link,
                            file,
                            Urgency::default(),
                            Some(*attempt),
                            out,
                        );
                    }
                }
            }
        }
    }

    /// Forgets the fetches from a lost link.
    pub fn disconnect(&mut self, link: LinkId) {
        self.fetches.disconnect(link);
    }

    pub fn get(&self, attempt: AttemptId) -> Option<&ArrivingResult> {
        self.results.get(&attempt)
    }

    /// Returns whether a result for any attempt at the task is arriving from `child`.
    pub fn has_task_from(&self, key: TaskKey, child: ChildId) -> bool {
        // The lowest possible number, so that the range starts at the task's first attempt.
        let attempt_no = AttemptNo { epoch: Epoch(0), n: 0 };
        let results = self.results.range(AttemptId { key, attempt_no }..);
        results
            .take_while(|(attempt, _)| attempt.key == key)
            .any(|(_, result)| result.child == child)
    }

    pub fn contains(&self, attempt: AttemptId) -> bool {
        self.results.contains_key(&attempt)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&AttemptId, &ArrivingResult)> {
        self.results.iter()
    }

    pub fn len(&self) -> usize {
        self.results.len()
    }

    pub fn is_empty(&self) -> bool {
        self.results.is_empty()
    }

    /// Returns when the batching delay ends.
    pub fn deadline(&self) -> Option<Deadline> {
        self.batch_delay.deadline()
    }

    /// Records that `child` no longer holds the task, unless the result of another attempt at the
    /// task is still arriving from that child.
    pub fn end_arrival(&self, children: &mut ChildRegistry, child: ChildId, key: TaskKey) {
        if !self.has_task_from(key, child) {
            children.release_without_slot(child, key);
        }
    }

    /// Drops an arriving result, and cancels the attempt at the child that holds it.
    pub fn cancel(&mut self, cache: &mut Cache, links: &mut SiteLinks, attempt: AttemptId) {
        if let Some(result) = self.remove(attempt) {
            unpin_arrived(cache, &result);
            self.end_arrival(&mut links.children, result.child, attempt.key);
            if links.children.link_of(result.child) == Some(result.link) {
                links.outbox.cancel(result.link, attempt);
            }
        }
    }
}

/// Unpins the files of `result` that have already been downloaded.
pub(crate) fn unpin_arrived(cache: &mut Cache, result: &ArrivingResult) {
    let files: BTreeSet<Digest> = result.ran.files().map(|file| file.digest).collect();
    for digest in files.difference(&result.missing) {
        cache.unpin(*digest);
    }
}
